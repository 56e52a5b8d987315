"""Batches for a model: as large as asked for, halved when the GPU's memory does not hold them."""

import logging
import sys
from collections.abc import Callable, Mapping, Sequence

from curation.scoring.column import failure

_GPU_CAPTIONS = 64
"""Captions that a model on a GPU writes at once. The host bounds each token's time, so more cost hardly any longer."""
_REGROW_AFTER = 8  # batches that fitted

logger = logging.getLogger(__name__)


class Batches:
    """Runs a model over items. Out of GPU memory halves the batch, says so, and goes on with the smaller one.

    The memory may have been another process's, so the batch is doubled again after a while. Each time that fails, the
    next try comes twice as late.

    Attributes:
        size: items per call now.
        halved: how often it was halved.
    """

    def __init__(self, size: int, model: str) -> None:
        if size < 1:
            raise ValueError(f"a batch holds at least one item, got {size}")
        self.size = size
        self.halved = 0
        self._model, self._asked = model, size
        self._fitted, self._regrow_after, self._is_trial = 0, _REGROW_AFTER, False

    def map[T, R](
        self, run: Callable[[Sequence[T]], Sequence[R]], items: Sequence[T], most: int | None = None
    ) -> list[R]:
        """`run` over consecutive batches of `items`; results in order. `most`: a smaller size for this call.

        Raises:
            torch.cuda.OutOfMemoryError: one item alone does not fit.
            CannotScore: `run` does not give one result per item.
        """
        results: list[R] = []
        while len(results) < len(items):
            batch = items[len(results) : len(results) + min(self.size, most or self.size)]
            try:
                answers = run(batch)
            except _out_of_memory():
                if len(batch) == 1:
                    raise
            else:
                if isinstance(answers, str | Mapping) or not hasattr(answers, "__len__") or len(answers) != len(batch):
                    raise failure("wrong_type", f"expected a list with one result per clip, got {answers!r:.40}")
                results.extend(answers)
                self._count(len(batch))
                continue
            self._halve(len(batch))  # out here, because the exception holds on to what the model had on the GPU
        return results

    def _count(self, fitted: int) -> None:
        if fitted > self.size // 2:
            if self._is_trial:
                self._regrow_after = _REGROW_AFTER
            self._is_trial = False
            self._fitted += 1
        if self._fitted >= self._regrow_after and self.size < self._asked:
            self.size, self._fitted, self._is_trial = min(2 * self.size, self._asked), 0, True

    def _halve(self, tried: int) -> None:
        import torch

        self.size = max(1, tried // 2)
        self.halved += 1
        self._regrow_after = 2 * self._regrow_after if self._is_trial else self._regrow_after
        self._fitted, self._is_trial = 0, False
        logger.warning("%s: out of GPU memory with a batch of %d, continuing with %d", self._model, tried, self.size)
        if torch.cuda.is_available():
            torch.cuda.empty_cache()


def caption_batch(asked: int | None, device: str, *, on_cpu: int) -> int:
    """Return the batch of a model that writes captions: the one asked for, or the default of its device."""
    if asked is not None:
        return asked
    return _GPU_CAPTIONS if str(device).startswith("cuda") else on_cpu


def _out_of_memory() -> tuple[type[Exception], ...]:
    """What torch raises when a GPU is full. It takes seconds to import, and who has not done so has no model on one."""
    torch = sys.modules.get("torch")
    return (torch.cuda.OutOfMemoryError,) if torch else ()
