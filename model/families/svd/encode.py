"""From loaded samples to what the loss takes: latents, noise, noise level, conditioning, all keyed by sample ordinal.

The frozen networks run here, on the training device, without gradients. Every random number of a sample comes from its
own streams (data/randomness.py), so a sample is trained on the same way wherever and whenever it comes up.

All that costs CPU time is in `Encoder.arrays`, which the decoding processes run. Frames reach the device as uint8.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np
import torch
from torch import Tensor, nn

from model._device import to_device
from model.conditioning.conditioning import Conditioning, drop
from model.conditioning.latents import KLAutoencoder
from model.conditioning.motion import DEFAULT, MotionBuckets
from model.data.buckets import Bucket
from model.data.latents import latent_mask, posterior
from model.data.order import Purpose, Streams
from model.data.sample import UNSCORED_BUCKET, TrainingSample, signed
from model.diffusion.noise import LogNormal
from model.tasks import image_to_video, interpolation, text_to_video
from model.tasks.image_to_video import FPS, MOTION_BUCKET
from model.tasks.video_model import VideoModel
from model.training.run_file.config import StageConfig
from model.training.stage_data.samples import StageData
from model.training.step.encoding import frozen, tensors_of


@dataclass
class EncodedBatch:
    """B samples ready for the loss."""

    x0: Tensor  # (B, T, C, h, w), scaled latents
    noise: Tensor  # the same shape, unit variance
    sigma: Tensor  # (B,)
    conditioning: Conditioning
    image_only: Tensor | bool | None  # (B, T) bool, or True in a stage of images
    mask: Tensor | None = None  # (B, T, h, w) bool, true for the latents that the loss leaves out


def frozen_parts(model: VideoModel, stage: StageConfig) -> list[nn.Module]:
    """The networks that encode a stage's samples. One that other stages read with stays where it is."""
    encoder = model.text_encoder if stage.task == "text_to_video" else model.image_encoder
    return [part for part in (model.autoencoder, encoder) if isinstance(part, nn.Module)]


def compile_autoencoder(model: VideoModel, *, is_wanted: bool) -> None:
    """Compile the encoding half of a learned autoencoder, in place. Fused, its norms and activations cost little."""
    if not isinstance(model.autoencoder, KLAutoencoder):
        return
    encoder = model.autoencoder.model.encoder
    if is_wanted:
        encoder.compile(dynamic=False)
    else:  # it may be that of a try whose compilation failed, and torch has no public way back
        encoder._compiled_call_impl = None


class Encoder:
    """`encoder(samples)` -> EncodedBatch. `precision`: in which the frozen networks compute."""

    def __init__(
        self,
        model: VideoModel,
        stage: StageConfig,
        streams: Streams,
        device: torch.device,
        *,
        chunk: int = 16,
        precision: str = "fp32",
    ) -> None:
        self.model, self.stage, self.streams, self.device = model, stage, streams, device
        self._chunk, self._precision = chunk, precision
        self._motion: MotionBuckets = model.description.motion or DEFAULT
        self._sigma = LogNormal(stage.p_mean, stage.p_std)
        self._augmentation = LogNormal(stage.augmentation_mean, stage.augmentation_std)
        for part in frozen_parts(model, stage):
            part.to(device)

    def arrays(self, sample: TrainingSample) -> dict[str, np.ndarray]:
        """What a step needs of a sample, on the CPU: its frames or latents, its mask and its noise."""
        if sample.frames is not None:
            found, bucket = {"frames": sample.frames}, Bucket(*sample.frames.shape[:3])
        else:
            assert sample.mean is not None
            assert sample.std is not None
            assert sample.ends is not None
            found = {"mean": sample.mean, "std": sample.std, "ends": sample.ends}
            bucket = Bucket(len(sample.mean), *sample.ends.shape[1:3])
        shapes = self._noise_shapes(bucket)
        found |= {purpose.name: self._normal(purpose, sample, shape) for purpose, shape in shapes.items()}
        if sample.mask is not None:
            found["mask"] = latent_mask(sample, torch.empty(shapes[Purpose.NOISE], device="meta")).numpy()
        return found

    def most_bytes(self, bucket: Bucket) -> int:
        """An upper limit of the size of `arrays`."""
        shapes = self._noise_shapes(bucket)
        latents = math.prod(shapes[Purpose.NOISE])
        pixels = max(bucket.frames, 2) * bucket.height * bucket.width * 3
        return pixels + 4 * (3 * latents + sum(map(math.prod, shapes.values())))  # 3: mean, deviation and mask

    def _noise_shapes(self, bucket: Bucket) -> dict[Purpose, tuple[int, ...]]:
        autoencoder = self.model.autoencoder
        latent = (autoencoder.channels, bucket.height // autoencoder.factor, bucket.width // autoencoder.factor)
        shapes: dict[Purpose, tuple[int, ...]]
        shapes = dict.fromkeys((Purpose.POSTERIOR, Purpose.NOISE), (bucket.frames, *latent))
        if self.stage.task == "interpolation":
            shapes[Purpose.FIRST_FRAME] = (2, *latent)
        elif self.stage.task != "text_to_video":
            shapes[Purpose.FIRST_FRAME] = (3, bucket.height, bucket.width)
        return shapes

    def __call__(self, samples: Sequence[TrainingSample]) -> EncodedBatch:
        """Encode B samples of one shape."""
        tensors = [tensors_of(sample, self) for sample in samples]
        with torch.no_grad():
            mean, std = self._posterior(tensors)
            x0 = (mean + std * _stacked(tensors, Purpose.POSTERIOR)) * self.model.autoencoder.scaling_factor
            sigma = to_device(self._sigma.from_normal(self._scalars(Purpose.SIGMA, samples)), self.device)
        conditioning = self._dropped(self._conditioning(samples, tensors, x0.shape[1]), samples)
        image_only: Tensor | bool | None = None
        if self.stage.frames == 1:
            image_only = True
        elif x0.shape[1] == 1:  # joint training: AdamW moves the temporal layers also by a gradient of zero
            image_only = torch.ones(x0.shape[:2], dtype=torch.bool, device=self.device)
        mask = None
        if any("mask" in each for each in tensors):
            none = torch.zeros_like(x0[0, :, 0], dtype=torch.bool)
            mask = torch.stack([each.get("mask", none) for each in tensors])
        return EncodedBatch(x0, _stacked(tensors, Purpose.NOISE), sigma, conditioning, image_only, mask)

    def as_latents(self, sample: TrainingSample) -> TrainingSample:
        """The sample with the posterior of its latents in place of its frames, for one that is used many times."""
        if sample.frames is None:
            return sample
        mean, std = self._posterior([{"frames": torch.from_numpy(sample.frames).to(self.device)}])
        ends = sample.frames[[0, -1]]
        return replace(sample, frames=None, mean=mean[0].cpu().numpy(), std=std[0].cpu().numpy(), ends=ends)

    def micro_conditions(self, samples: Sequence[TrainingSample], *, image: bool) -> tuple[Tensor, Tensor]:
        """The frame rate and the motion bucket that the network is told, (B,) each."""
        fps = torch.tensor([1.0 if image else s.fps for s in samples])
        bucket = torch.tensor([0.0 if image else self._bucket(s.motion) for s in samples])
        if self.stage.task == "orbit":
            return torch.full_like(fps, FPS), torch.full_like(bucket, MOTION_BUCKET)
        return fps, bucket

    def _bucket(self, score: float) -> float:
        return float(self._motion.bucket(score) if np.isfinite(score) else UNSCORED_BUCKET)

    def _posterior(self, tensors: Sequence[dict[str, Tensor]]) -> tuple[Tensor, Tensor]:
        """Mean and standard deviation, (B, T, C, h, w) each, of samples that may have them already."""
        found = {place: (each["mean"], each["std"]) for place, each in enumerate(tensors) if "mean" in each}
        clips = [place for place in range(len(tensors)) if place not in found]
        if clips:
            frames = torch.stack([signed(tensors[place]["frames"]) for place in clips])
            with frozen(self.device, self._precision):
                parts = posterior(self.model.autoencoder, frames.flatten(0, 1), chunk=self._chunk)
            mean, logvar = (p.unflatten(0, frames.shape[:2]) for p in parts)
            std = (0.5 * logvar).exp()
            if not found:
                return mean, std
            found |= {place: (mean[at], std[at]) for at, place in enumerate(clips)}
        means, deviations = zip(*(found[place] for place in range(len(tensors))), strict=True)
        return torch.stack(means), torch.stack(deviations)

    def _conditioning(
        self, samples: Sequence[TrainingSample], tensors: Sequence[dict[str, Tensor]], frames: int
    ) -> Conditioning:
        task, model = self.stage.task, self.model
        fps, bucket = self.micro_conditions(samples, image=frames == 1)
        if task == "text_to_video":
            assert model.text_encoder is not None
            with frozen(self.device, self._precision):
                tokens = model.text_encoder([s.caption for s in samples]).float()
            return text_to_video.conditioning(tokens, fps=fps, motion_bucket=bucket)
        assert model.image_encoder is not None
        strength = self._augmentation.from_normal(self._scalars(Purpose.AUGMENTATION, samples))
        strength_there = to_device(strength, self.device)
        ends = torch.stack([_ends(each) for each in tensors])  # (B, 2, 3, H, W)
        noise = _stacked(tensors, Purpose.FIRST_FRAME)
        with frozen(self.device, self._precision):
            if task == "interpolation":
                assert model.mask_embedding is not None
                both = ends.flatten(0, 1)
                tokens = model.image_encoder(both).float().unflatten(0, ends.shape[:2])
                latents = model.autoencoder.encode(both).float().unflatten(0, ends.shape[:2])
                latents = interpolation.augment_latents(
                    latents, strength_there, noise, model.autoencoder.scaling_factor
                )
            else:
                first = ends[:, 0]
                tokens = model.image_encoder(first).float()
                latents = model.autoencoder.encode(image_to_video.augment(first, strength_there, noise)).float()
        if task == "interpolation":  # outside no_grad: the mask embedding is learned
            assert model.mask_embedding is not None
            return interpolation.conditioning(
                model.mask_embedding, tokens, latents, frames, fps=fps, motion_bucket=bucket, augmentation=strength
            )
        elevation = torch.tensor([s.elevation_deg for s in samples]) if task == "orbit" else None
        return image_to_video.conditioning(
            tokens, latents, frames, fps=fps, motion_bucket=bucket, augmentation=strength, elevation=elevation
        )

    def _dropped(self, conditioning: Conditioning, samples: Sequence[TrainingSample]) -> Conditioning:
        """Leave out tokens and conditioning latents at random, for guidance."""
        draws = np.array([self.streams.draws(Purpose.DROPOUT, s.ordinal).random() for s in samples])
        context, concat = map(torch.from_numpy, left_out(draws, self.stage.drop_context, self.stage.drop_concat))
        return drop(conditioning, context=context, concat=concat if conditioning.concat is not None else None)

    def _normal(self, purpose: Purpose, sample: TrainingSample, shape: Sequence[int]) -> np.ndarray:
        return self.streams.draws(purpose, sample.ordinal).standard_normal(tuple(shape), dtype=np.float32)

    def _scalars(self, purpose: Purpose, samples: Sequence[TrainingSample]) -> Tensor:
        return torch.stack([torch.as_tensor(self._normal(purpose, sample, ())) for sample in samples])


def left_out(draws: np.ndarray, context: float, concat: float) -> tuple[np.ndarray, np.ndarray]:
    """Whether each sample goes without its tokens, and without its conditioning latent: (B,) bool each.

    The unconditional side of guidance has neither, so half of those that lose one lose the other too. Drawn apart, of
    100 samples (at 0.1 each) one would show the network what half of every sampling step asks of it.

    Args:
        draws: uniform on [0, 1), (B,).
        context, concat: the probability of either.
    """
    both = min(context, concat) / 2
    return draws < context, (draws - context + both) % 1 < concat


def _ends(tensors: dict[str, Tensor]) -> Tensor:
    """First and last frame, (2, 3, H, W) on [-1, 1]."""
    frames = tensors["ends"] if "ends" in tensors else tensors["frames"]
    return signed(torch.stack([frames[0], frames[-1]]))


def _stacked(tensors: Sequence[dict[str, Tensor]], noise: Purpose) -> Tensor:
    return torch.stack([each[noise.name] for each in tensors])


def motion_map(data: StageData, known: MotionBuckets | None) -> MotionBuckets:
    """The map of the model that is started from, else one fitted to the shards (the default one where all scores are
    equal). It is stored with the model, so that a bucket means when sampling what it meant here."""
    if known is not None:
        return known
    try:
        return MotionBuckets.of_quantiles(*data.table.motion_quantiles())
    except ValueError:
        return DEFAULT
