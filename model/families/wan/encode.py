"""From loaded samples to what Wan's loss takes. Like Wan's own code, it uses the mean of the latents' posterior."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np
import torch
from torch import Tensor

from model._device import to_device
from model.data.buckets import Bucket
from model.data.latents import latent_mask
from model.data.order import Purpose, Streams
from model.data.sample import TrainingSample, signed
from model.families.wan._first_frame import condition_channels, condition_latents
from model.families.wan.autoencoder import WanAutoencoder
from model.families.wan.directory import FRAMES_PER_LATENT
from model.families.wan.model import WanModel
from model.training.run_file.config import StageConfig
from model.training.step.encoding import dtype_of, frozen, noise_levels, tensors_of


@dataclass
class WanBatch:
    """B samples ready for the loss."""

    x0: Tensor  # (B, T, C, h, w), normalized latents
    noise: Tensor  # the same shape, unit variance
    sigma: Tensor  # (B,)
    context: Tensor  # (B, tokens, D)
    mask: Tensor  # (B, T, h, w) bool, true for the latents that the loss leaves out
    condition: Tensor | None = None  # (B, T, 4 + C, h, w), for a model with such channels
    image_tokens: Tensor | None = None  # (B, tokens, D), for a model with an image encoder
    is_first_clean: bool = False  # the first latent is given without noise, as to 5 B


class WanEncoder:
    """`encoder(samples)` returns a WanBatch. `precision`: in which the frozen networks compute."""

    def __init__(
        self, model: WanModel, stage: StageConfig, streams: Streams, device: torch.device, precision: str
    ) -> None:
        self.stage, self.device = stage, device
        model.move_encoders(device)
        self._autoencoder, self._prompts, self._image_encoder = model.autoencoder, model.prompts, model.image_encoder
        self._streams, self._precision = streams, precision
        self._has_channels = model.has_condition_channels
        self._sigma_range = model.experts.sigma_range if model.experts else None

    def arrays(self, sample: TrainingSample) -> dict[str, np.ndarray]:
        """Return a sample's frames or latents, its mask and its noise. This runs in a decoding process."""
        if sample.mean is not None:
            found, shape = {"mean": sample.mean}, sample.mean.shape
        else:
            assert sample.frames is not None
            found, shape = {"frames": sample.frames}, latent_shape(self._autoencoder, Bucket(*sample.frames.shape[:3]))
        if self._has_channels and sample.ends is not None:
            found["ends"] = sample.ends
        if self._has_channels and sample.condition is not None:
            found["condition"] = sample.condition
        found["noise"] = self._streams.draws(Purpose.NOISE, sample.ordinal).standard_normal(shape, dtype=np.float32)
        found["mask"] = latent_mask(sample, torch.empty(shape, device="meta")).numpy()
        return found

    def most_bytes(self, bucket: Bucket) -> int:
        """Return an upper limit of the size of `arrays`."""
        latents = math.prod(latent_shape(self._autoencoder, bucket))
        frames = max(2, bucket.frames)  # beside latents, the first and the last
        return frames * bucket.height * bucket.width * 3 + 4 * 4 * latents  # mean, condition, noise and mask

    def __call__(self, samples: Sequence[TrainingSample]) -> WanBatch:
        tensors = [tensors_of(sample, self) for sample in samples]
        context = self._prompts(list(map(self._caption, samples)), self.device, dtype_of(self._precision))
        means = [each["mean"] if "mean" in each else self._mean(each["frames"]) for each in tensors]
        sigma = noise_levels(samples, self.stage, self._streams, self._sigma_range)
        batch = WanBatch(
            x0=self._autoencoder.normalized(torch.stack(means)),
            noise=torch.stack([each["noise"] for each in tensors]),
            sigma=to_device(sigma, self.device),
            context=context,
            mask=torch.stack([each["mask"] for each in tensors]),
        )
        return self._with_first_frames(batch, tensors) if self.stage.task == "image_to_video" else batch

    def as_latents(self, sample: TrainingSample) -> TrainingSample:
        """Return the sample with its latents in place of its frames."""
        if sample.frames is None:
            return sample
        frames = torch.from_numpy(sample.frames).to(self.device)
        mean = self._mean(frames).cpu()
        condition = self._condition(frames[0], len(frames)).cpu().numpy() if self._has_channels else None
        mask, ends = latent_mask(sample, mean).numpy(), sample.frames[[0, -1]]
        return replace(sample, frames=None, mean=mean.numpy(), ends=ends, mask=mask, condition=condition)

    def _with_first_frames(self, batch: WanBatch, tensors: list[dict[str, Tensor]]) -> WanBatch:
        frames = 1 + FRAMES_PER_LATENT * (batch.x0.shape[1] - 1)
        if not self._has_channels:
            if frames > 1:
                batch.mask[:, 0] = True
            return replace(batch, is_first_clean=frames > 1)
        conditions, tokens = [], []
        for each in tensors:
            first = (each["frames"] if "frames" in each else each["ends"])[0]
            conditions.append(each["condition"] if "condition" in each else self._condition(first, frames))
            if self._image_encoder is not None:
                with frozen(self.device, self._precision):
                    tokens.append(self._image_encoder.tokens(first, is_given=frames > 1))
        condition = condition_channels(self._autoencoder, torch.stack(conditions))
        return replace(batch, condition=condition, image_tokens=torch.stack(tokens) if tokens else None)

    def _mean(self, frames: Tensor) -> Tensor:
        with frozen(self.device, self._precision):
            return self._autoencoder.posterior(signed(frames))[0]

    def _condition(self, first: Tensor, frames: int) -> Tensor:
        with frozen(self.device, self._precision):
            return condition_latents(self._autoencoder, signed(first[None])[0], frames)

    def _caption(self, sample: TrainingSample) -> str:
        """Some are left out, for guidance."""
        is_dropped = self._streams.draws(Purpose.DROPOUT, sample.ordinal).random() < self.stage.drop_context
        return "" if is_dropped else sample.caption


def latent_shape(autoencoder: WanAutoencoder, bucket: Bucket) -> tuple[int, ...]:
    """Return (T, C, h, w) of a clip's latents."""
    frames = 1 + (bucket.frames - 1) // FRAMES_PER_LATENT
    return frames, autoencoder.channels, bucket.height // autoencoder.factor, bucket.width // autoencoder.factor
