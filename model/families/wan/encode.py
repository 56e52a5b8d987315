"""From loaded samples to what Wan's loss takes. Like Wan's own code, it uses the mean of the latents' posterior."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np
import torch
from torch import Tensor

from model._device import to_device
from model.data.buckets import Bucket
from model.data.latents import latent_mask
from model.data.randomness import Purpose, Streams
from model.data.sample import TrainingSample, signed
from model.families.wan.autoencoder import WanAutoencoder
from model.families.wan.directory import FRAMES_PER_LATENT
from model.families.wan.model import WanModel, dtype_of
from model.training.run_file.config import StageConfig
from model.training.step.encoding import frozen, noise_levels, tensors_of


@dataclass
class WanBatch:
    """B samples ready for the loss."""

    x0: Tensor  # (B, T, C, h, w), normalized latents
    noise: Tensor  # the same shape, unit variance
    sigma: Tensor  # (B,)
    context: Tensor  # (B, tokens, D)
    mask: Tensor  # (B, T, h, w) bool, true for the latents that the loss leaves out


class WanEncoder:
    """`encoder(samples)` returns a WanBatch. `precision`: in which the frozen networks compute."""

    def __init__(
        self, model: WanModel, stage: StageConfig, streams: Streams, device: torch.device, precision: str
    ) -> None:
        self.stage, self.device = stage, device
        self._autoencoder, self._prompts = model.autoencoder.to(device), model.prompts
        self._streams, self._precision = streams, precision

    def arrays(self, sample: TrainingSample) -> dict[str, np.ndarray]:
        """Return a sample's frames or latents, its mask and its noise. This runs in a decoding process."""
        if sample.mean is not None:
            found, shape = {"mean": sample.mean}, sample.mean.shape
        else:
            assert sample.frames is not None
            found, shape = {"frames": sample.frames}, latent_shape(self._autoencoder, Bucket(*sample.frames.shape[:3]))
        found["noise"] = self._streams.draws(Purpose.NOISE, sample.ordinal).standard_normal(shape, dtype=np.float32)
        found["mask"] = latent_mask(sample, torch.empty(shape, device="meta")).numpy()
        return found

    def most_bytes(self, bucket: Bucket) -> int:
        """Return an upper limit of the size of `arrays`."""
        latents = math.prod(latent_shape(self._autoencoder, bucket))
        return bucket.frames * bucket.height * bucket.width * 3 + 4 * 3 * latents  # mean, noise and mask

    def __call__(self, samples: Sequence[TrainingSample]) -> WanBatch:
        tensors = [tensors_of(sample, self) for sample in samples]
        context = self._prompts(list(map(self._caption, samples)), self.device, dtype_of(self._precision))
        means = [each["mean"] if "mean" in each else self._mean(each["frames"]) for each in tensors]
        return WanBatch(
            x0=self._autoencoder.normalized(torch.stack(means)),
            noise=torch.stack([each["noise"] for each in tensors]),
            sigma=to_device(noise_levels(samples, self.stage, self._streams), self.device),
            context=context,
            mask=torch.stack([each["mask"] for each in tensors]),
        )

    def as_latents(self, sample: TrainingSample) -> TrainingSample:
        """Return the sample with its latents in place of its frames."""
        if sample.frames is None:
            return sample
        mean = self._mean(torch.from_numpy(sample.frames).to(self.device)).cpu()
        mask = latent_mask(sample, mean).numpy()
        return replace(sample, frames=None, mean=mean.numpy(), ends=sample.frames[[0, -1]], mask=mask)

    def _mean(self, frames: Tensor) -> Tensor:
        with frozen(self.device, self._precision):
            return self._autoencoder.posterior(signed(frames))[0]

    def _caption(self, sample: TrainingSample) -> str:
        """Some are left out, for guidance."""
        is_dropped = self._streams.draws(Purpose.DROPOUT, sample.ordinal).random() < self.stage.drop_context
        return "" if is_dropped else sample.caption


def latent_shape(autoencoder: WanAutoencoder, bucket: Bucket) -> tuple[int, ...]:
    """Return (T, C, h, w) of a clip's latents."""
    frames = 1 + (bucket.frames - 1) // FRAMES_PER_LATENT
    return frames, autoencoder.channels, bucket.height // autoencoder.factor, bucket.width // autoencoder.factor
