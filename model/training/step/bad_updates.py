"""Which updates are not applied: those that are not finite, and those whose gradient is far above the recent ones."""

import json
import logging
import math
import statistics
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch.distributed as dist

from model.data.sample import TrainingSample
from model.training._output import Folder, write_file
from model.training.run_file.config import RecoveryConfig

log = logging.getLogger("clipmill.train")
_NAMED = 5  # samples in a message
_RECENT = 100
_FEWEST = 20  # updates that a spike can be told from


class BadUpdates:
    """Every rank has one, and gives it the same numbers. A checkpoint holds its state, so a resumed run chooses alike.

    Attributes:
        in_a_row: how many of the last updates were bad: of all, or of the last one's bucket if those are more.
    """

    def __init__(self, recovery: RecoveryConfig) -> None:
        self._spike_factor = recovery.spike_factor if recovery.bad_update == "skip" else math.inf
        self._norms: dict[str, list[float]] = {}  # by bucket: images and videos have gradients of other sizes
        self._skipped = 0
        self._skipped_by_bucket: dict[str, int] = {}
        self.in_a_row = 0

    def judge(self, *, is_loss_finite: bool, norm: float, bucket: int = 0) -> str | None:
        """Return what is wrong with an update, if anything. Only good ones count as recent."""
        flaw, recent = None, self._norms.get(str(bucket), [])
        if not is_loss_finite:
            flaw = "the loss is NaN or infinite"
        elif not math.isfinite(norm):
            flaw = "the gradient is NaN or infinite"
        elif len(recent) >= _FEWEST:
            usual = statistics.median(recent)
            if usual and norm > self._spike_factor * usual:
                flaw = f"the gradient's norm is {norm:.3g}, {norm / usual:.0f} times the recent median"
        if flaw is None:
            self._norms[str(bucket)] = [*recent, norm][-_RECENT:]
            self._skipped = self._skipped_by_bucket[str(bucket)] = 0
        else:
            self._skipped += 1
            self._skipped_by_bucket[str(bucket)] = self._skipped_by_bucket.get(str(bucket), 0) + 1
        self.in_a_row = max(self._skipped, self._skipped_by_bucket[str(bucket)])
        return flaw

    def state(self) -> dict[str, Any]:
        return {
            "gradient_norms": dict(self._norms),
            "skipped_in_a_row": self._skipped,
            "skipped_by_bucket": dict(self._skipped_by_bucket),
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint's notes. Those of earlier releases have none."""
        self._norms = dict(state.get("gradient_norms", {}))
        self._skipped_by_bucket = dict(state.get("skipped_by_bucket", {}))
        self.in_a_row = self._skipped = state.get("skipped_in_a_row", 0)


def suspect_samples(
    mine: Sequence[TrainingSample], losses: np.ndarray, sigmas: np.ndarray, group: dist.ProcessGroup
) -> list[dict[str, Any]]:
    """Return the samples of a step whose loss is not finite, or else all of them. All ranks call this together."""
    everyone: list[Any] = [None] * group.size()
    dist.all_gather_object(everyone, [(sample.ordinal, sample.key, sample.shard) for sample in mine], group=group)
    in_order = sorted(entry for part in everyone for entry in part)
    are_finite = np.isfinite(losses)
    suspects = []
    for place, (ordinal, key, shard) in enumerate(in_order):
        if are_finite.all() or not are_finite[place]:
            sigma, loss = float(sigmas[place]), str(losses[place])
            suspects.append({"sample": key, "shard": shard, "ordinal": ordinal, "sigma": sigma, "loss": loss})
    return suspects


def name_suspects(suspects: Sequence[dict[str, Any]]) -> str:
    """List those with the highest losses."""
    worst = sorted(suspects, key=lambda each: float(each["loss"]), reverse=True)[:_NAMED]
    listed = ", ".join(f"{each['sample']} (sigma {each['sigma']:.3g})" for each in worst)
    return listed + (f" and {len(suspects) - _NAMED} more" if len(suspects) > _NAMED else "")


def write_suspects(path: Folder, suspects: Sequence[dict[str, Any]]) -> None:
    """A full disk does not end the run through this record."""
    try:
        write_file(path, (json.dumps(suspects, indent=1) + "\n").encode())
    except OSError as error:
        log.warning("%s could not be written: %s", path, error)
