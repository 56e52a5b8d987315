"""Compare a real micro-batch's gradients with those of plain kernels: no compiler, and no cuDNN in attention.

A wrong kernel raises no error.
"""

import math
from dataclasses import replace
from typing import NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.attention import SDPBackend

from model.data.sample import TrainingSample
from model.training.stage import StageTrainer
from model.training.step.attention_kernels import WITHOUT_CUDNN
from model.training.step.optimizers import local

_TOLERANCE = 0.3  # for wrong kernels, not for the rounding of bfloat16, which test_training_device.py prints


class GradientDifference(NamedTuple):
    """Relative differences of the tensors' gradients. They are None if a gradient is not finite."""

    agrees: bool
    worst_tensor: str
    worst: float | None = None
    median: float | None = None


def compare_gradients(trainer: StageTrainer, batch: list[TrainingSample]) -> GradientDifference:
    """Run the micro-batch both ways. All ranks call this together, and it changes no weight."""
    fast = _gradients(trainer, batch, trainer.passes.kernels)
    compiled = {name: gradient.to("cpu", copy=True) for name, gradient in fast.items()}
    del fast
    with torch.compiler.set_stance("force_eager"):
        plain = _gradients(trainer, batch, WITHOUT_CUDNN)
    squares = torch.zeros(2, len(plain), dtype=torch.float64)
    for place, (name, gradient) in enumerate(plain.items()):
        expected = gradient.cpu().double()
        squares[0, place] = (compiled[name] - expected).square().sum()
        squares[1, place] = expected.square().sum()
    dist.all_reduce(squares, group=trainer.ranks.control)
    errors, norms = squares.sqrt()
    return _judge(list(plain), errors, norms)


def _gradients(trainer: StageTrainer, batch: list[TrainingSample], kernels: list[SDPBackend]) -> dict[str, Tensor]:
    """Return this rank's part of each gradient. A parameter that the pass has not used gets a zero."""
    replace(trainer.passes, places=trainer.passes.places[:1], flops_of=None, kernels=kernels).run(iter([batch]))
    trainer.gradients.clip(math.inf)  # which hands the replicated parameters their sums
    return {name: torch.zeros(()) if p.grad is None else local(p.grad) for name, p in trainer.trained.items()}


def _judge(names: list[str], errors: Tensor, norms: Tensor) -> GradientDifference:
    for name, error in zip(names, errors, strict=True):
        if not error.isfinite():
            return GradientDifference(False, name)
    # Where a gradient's terms cancel, only rounding is left of it. So a small one is measured against a typical one.
    typical = float(norms[norms > 0].median()) if norms.any() else 1.0
    differences = errors / norms.clamp(min=typical)
    worst = float(differences.max())
    return GradientDifference(worst <= _TOLERANCE, names[int(differences.argmax())], worst, float(differences.median()))
