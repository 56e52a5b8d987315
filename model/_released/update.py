"""`Passes` as 0.9 took it: with SVD's denoiser and loss."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

import numpy as np

from model.data.buckets import Bucket
from model.data.sample import TrainingSample
from model.diffusion.loss import DiffusionLoss
from model.diffusion.preconditioning import Denoiser
from model.families.svd.cost import Shape, shape_of
from model.families.svd.encode import EncodedBatch, Encoder
from model.families.svd.family import batch_losses
from model.training.step import passes
from model.training.step.gradients import Gradients
from model.training.step.passes import RankResult


@dataclass
class Passes:
    encoder: Encoder
    denoiser: Denoiser
    loss: DiffusionLoss
    gradients: Gradients
    global_batch: int
    places: Sequence[np.ndarray]
    flops_of: Callable[[Shape], float] | None

    def run(self, batches: Iterator[list[TrainingSample]]) -> RankResult:
        return self._of_engine().run(batches)

    def blank_batch(self, bucket: Bucket | None = None) -> list[TrainingSample]:
        return self._of_engine().blank_batch(bucket)

    def _of_engine(self) -> passes.Passes:
        losses_of = partial(batch_losses, self.loss, self.denoiser)
        return passes.Passes(self.encoder, losses_of, self.gradients, self.global_batch, self.places, self._flops)

    def _flops(self, batch: EncodedBatch) -> float:
        return self.flops_of(shape_of(batch.x0, batch.conditioning.context)) if self.flops_of else 0.0
