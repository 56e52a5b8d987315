"""One rank's part of an update: a forward and a backward pass for each micro-batch, with the gradients added up."""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.nn.attention import SDPBackend, sdpa_kernel

from model.data.buckets import Bucket
from model.data.sample import TrainingSample
from model.training.run_file.config_file import ConfigError
from model.training.step.encoding import BatchEncoder
from model.training.step.gradients import Gradients


@dataclass
class RankResult:
    """What one rank found in a step. Losses, sigmas and samples follow its places, with those that are padding."""

    losses: Tensor
    sigmas: Tensor
    samples: list[TrainingSample]
    waited_s: float
    flops: float


@dataclass
class Passes:
    """The passes of one rank. All ranks run as many, with micro-batches of one size."""

    encoder: BatchEncoder
    losses_of: Callable[[Any], Tensor]
    """Returns the loss of each sample of an encoded batch."""
    gradients: Gradients
    global_batch: int
    places: Sequence[np.ndarray]
    """Of each micro-batch, from `micro_batches`. A place beyond the global batch is padding, and has no weight."""
    flops_of: Callable[[Any], float] | None
    """Of an encoded batch. None where the device's peak is not known: counting takes seconds, and serves only MFU."""
    kernels: list[SDPBackend]
    """For attention, in the order of preference."""

    def run(self, batches: Iterator[list[TrainingSample]]) -> RankResult:
        """Leave the gradient of the global batch's mean loss in `gradients`. Takes one of `batches` for each pass."""
        self.gradients.begin_step()
        losses, sigmas, samples, waited_s, flops = [], [], [], 0.0, 0.0
        for number, places in enumerate(self.places, start=1):
            asked = time.perf_counter()
            loaded = next(batches)
            waited_s += time.perf_counter() - asked
            batch = self.encoder(loaded)
            self.gradients.begin_micro_step(is_last=number == len(self.places))
            counted = int((places < self.global_batch).sum())  # padding comes last
            with sdpa_kernel(self.kernels, set_priority=True):  # the backward pass computes blocks again
                each = self.losses_of(batch)
                if each.shape != (len(loaded),):
                    raise ConfigError(f"model.family: `losses` gave {tuple(each.shape)}, not one loss for each sample")
                (each[:counted].sum() / self.global_batch).backward()
            self.gradients.end_micro_step()
            losses.append(each.detach())
            sigmas.append(batch.sigma)
            samples += [replace(sample, tensors=None) for sample in loaded]
            if self.flops_of is not None:
                flops += self.flops_of(batch) * counted / len(places)
        all_losses = torch.cat(losses).cpu()  # waits for the GPU
        return RankResult(all_losses, torch.cat(sigmas).cpu(), samples, waited_s, flops)

    def blank_batch(self, bucket: Bucket | None = None) -> list[TrainingSample]:
        """Return a micro-batch of black frames, for a pass whose result is discarded. Default: of the base size."""
        shape = bucket or self.encoder.stage
        frames = np.zeros((shape.frames, shape.height, shape.width, 3), np.uint8)
        return [TrainingSample(0, "", "", 1.0, float("nan"), "", 0.0, frames)] * len(self.places[0])
