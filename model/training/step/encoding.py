"""From loaded samples to what a family's loss takes. Every random number comes from the sample's own streams."""

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from statistics import NormalDist
from typing import Any, Protocol

import numpy as np
import torch
from torch import Tensor

from model._device import to_device
from model.data.buckets import Bucket
from model.data.order import Purpose, Streams
from model.data.sample import TrainingSample, signed
from model.data.transfer import Preparation
from model.training.run_file.config import StageConfig

SigmaRange = tuple[float, float]
"""The lowest and the highest noise level."""
_EDGE = 1e-12  # of the distribution, whose ends have no finite sigma


class BatchEncoder(Preparation, Protocol):
    """What the engine needs of a family's encoder."""

    stage: StageConfig

    def __call__(self, samples: Sequence[TrainingSample]) -> Any:
        """Return the batch for the loss: a dataclass with the noise levels as `sigma`, (B,).

        The held-out loss replaces these, so no other field may depend on them.
        """

    def as_latents(self, sample: TrainingSample) -> TrainingSample:
        """Return a sample that is used many times, in the form that is cheapest to encode."""


@dataclass
class Batch:
    """B samples of one shape, on the training device."""

    samples: Sequence[TrainingSample]
    frames: Tensor  # (B, T, 3, H, W) on [-1, 1]
    sigma: Tensor  # (B,), noise over signal
    mask: Tensor  # (B, T, H, W) bool, true for the pixels that are not to be learned from


class PixelEncoder:
    """The encoder of a family that has none of its own: it brings the frames to the device.

    It also seeds torch's generators from the micro-batch, so dropout and a loss's own noise repeat on resuming.
    """

    def __init__(self, stage: StageConfig, streams: Streams, device: torch.device) -> None:
        self.stage, self.streams, self.device = stage, streams, device

    def arrays(self, sample: TrainingSample) -> dict[str, np.ndarray]:
        """Return what a step needs of a sample. This runs in a decoding process."""
        assert sample.frames is not None
        mask = np.zeros(sample.frames.shape[:3], bool) if sample.mask is None else sample.mask
        return {"frames": sample.frames, "mask": mask}

    def most_bytes(self, bucket: Bucket) -> int:
        """Return an upper limit of the size of `arrays`."""
        return bucket.frames * bucket.height * bucket.width * 4  # three colors and the mask

    def __call__(self, samples: Sequence[TrainingSample]) -> Batch:
        torch.manual_seed(int(self.streams.draws(Purpose.NOISE, samples[0].ordinal).integers(2**63)))
        tensors = [tensors_of(sample, self) for sample in samples]
        frames = torch.stack([signed(each["frames"]) for each in tensors])
        mask = torch.stack([each["mask"] for each in tensors])
        return Batch(samples, frames, to_device(noise_levels(samples, self.stage, self.streams), self.device), mask)

    def as_latents(self, sample: TrainingSample) -> TrainingSample:
        """Return the sample as it is."""
        return sample


def tensors_of(sample: TrainingSample, encoder: Preparation) -> dict[str, Tensor]:
    """Return a sample's `arrays` on the device. The loader has brought them there if it has decoding processes."""
    if sample.tensors:
        return sample.tensors
    return {name: torch.from_numpy(array).to(encoder.device) for name, array in encoder.arrays(sample).items()}


def noise_levels(
    samples: Sequence[TrainingSample], stage: StageConfig, streams: Streams, within: SigmaRange | None = None
) -> Tensor:
    """Return each sample's sigma, (B,), from the stage's log-normal distribution or from its part `within`."""
    normal = [streams.draws(Purpose.SIGMA, sample.ordinal).standard_normal() for sample in samples]
    if within is not None:
        return torch.tensor([sigma_at(NormalDist().cdf(each), stage, within) for each in normal])
    return (stage.p_mean + stage.p_std * torch.tensor(normal, dtype=torch.float32)).exp()


def sigma_at(quantile: float, stage: StageConfig, within: SigmaRange | None = None) -> float:
    """Return the sigma at a quantile of the stage's distribution, or of its part `within`."""
    if within is None:
        return math.exp(stage.p_mean + stage.p_std * NormalDist().inv_cdf(quantile))
    sigma = math.exp(stage.p_mean)
    if stage.p_std:
        of_logs = NormalDist(stage.p_mean, stage.p_std)
        low, high = (of_logs.cdf(math.log(end)) if end else 0.0 for end in within)
        sigma = math.exp(of_logs.inv_cdf(min(max(low + quantile * (high - low), _EDGE), 1 - _EDGE)))
    return min(max(sigma, within[0]), within[1])


def dtype_of(precision: str) -> torch.dtype:
    """Return the dtype of a run file's `bf16` or `fp32`."""
    return torch.bfloat16 if precision == "bf16" else torch.float32


@contextmanager
def frozen(device: torch.device, precision: str) -> Iterator[None]:
    """Run frozen networks in `fp32` or `bf16`. Their weights are not cast, since they are exported with the model."""
    with torch.no_grad(), torch.autocast(device.type, torch.bfloat16) if precision == "bf16" else nullcontext():
        yield
