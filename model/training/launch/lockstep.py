"""What ranks tell each other in a step, so that all of them finish it or none does.

A rank that cannot get its data does not leave at once: the others would be stuck in their passes, and nobody could
save. It repeats its last micro-batch until the ranks next agree, and then all abandon the step together.
"""

import json
import math
import time
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
import torch
import torch.distributed as dist

from model.data.sample import TrainingSample
from model.data.shards import DataError
from model.training._groups import Ranks, gather_rows, on_any_rank, share_rows, warn_on_first_rank
from model.training.launch.failures import RankLost, is_permanent
from model.training.launch.stalls import LOADING, StallWatch
from model.training.stage_data.feed import WaitAbandoned
from model.training.stage_data.run_data import DataWatch
from model.training.step.passes import RankResult

# ----------------------------------------------------------------------------------------------------------------------
# How the first rank learns which clips the ranks have trained on in a step.


class BatchClip(NamedTuple):
    """The clip of one sample. `start_s` is the time of the sample's first frame in it."""

    ordinal: int
    key: str
    shard: str
    start_s: float


def packed_clips(samples: Sequence[TrainingSample]) -> bytes:
    """Return the clips of a rank's samples as JSON."""
    clips = [BatchClip(int(sample.ordinal), sample.key, sample.shard, float(sample.first_s)) for sample in samples]
    return json.dumps(clips).encode()


def gather_clips(packed: bytes, longest: int, group: dist.ProcessGroup) -> list[BatchClip]:
    """Return the global batch's clips in order, on the first rank. All ranks of the gloo group call this together.

    Args:
        longest: the most bytes that any of them has packed.
    """
    rows = gather_rows(torch.frombuffer(bytearray(packed.ljust(longest)), dtype=torch.uint8), group)
    if group.rank() != 0:
        return []
    return sorted(BatchClip(*clip) for row in rows.numpy() for clip in json.loads(row.tobytes()))


# ----------------------------------------------------------------------------------------------------------------------


class ClipsRemoved(Exception):
    """`clipmill remove` has changed the stage's data. It has saved, and resumes once the data is opened again."""


class StepAbandoned(Exception):
    """Raised on all ranks together; the weights are those of the step before.

    Attributes:
        error: what to raise after saving, or None if the run was asked to stop.
    """

    def __init__(self, error: Exception | None = None) -> None:
        super().__init__(error)
        self.error = error


@dataclass
class StepResult:
    """Numbers of one update, the same on every rank."""

    losses: np.ndarray  # (global batch,), in order
    sigmas: np.ndarray
    waited_s: float
    flops: float  # of one rank; 0 where the peak of the device is not known
    stop: bool
    replaced: int
    is_save_due: bool = False
    is_skipped: bool = False
    clips: Sequence[BatchClip] = ()  # in order, and only on the first rank


class Lockstep:
    """All ranks call `micro_batches` and then `gather`, once a step.

    They agree before the first pass and after the last, and between these only once in `finish_within_s`. A step that
    is asked to stop is abandoned if it would take longer than that.

    Attributes:
        data_watch, stalls: those of the run, once there is one.
    """

    def __init__(self, ranks: Ranks, stop_asked: Callable[[], bool], *, per_step: int, finish_within_s: float) -> None:
        self.data_watch: DataWatch | None = None
        self.stalls = StallWatch(ranks)
        self._ranks, self._stop_asked = ranks, stop_asked
        self._per_step, self._finish_within_s = per_step, finish_within_s
        self._agree_every = 1  # micro-steps; a stage's first step has no measure yet
        self._trouble: StepAbandoned | None = None
        self._began = self._last_step_s = 0.0

    def micro_batches(self, loader: Iterator[list[TrainingSample]], kind: Hashable) -> Iterator[list[TrainingSample]]:
        """Yield those of one step, whose duration depends on `kind`. Raises StepAbandoned."""
        self._trouble, self._began = None, time.perf_counter()
        loaded: list[TrainingSample] = []
        for done in range(self._per_step):
            self.stalls.mark(LOADING)
            if self._trouble is None:
                loaded = self._load(loader, polls=self._ranks.first and not done) or loaded
            self.stalls.mark("in the forward or backward pass", kind)
            if done % self._agree_every == 0:
                if self._stop_asked() and self._left_s(done) > self._finish_within_s:
                    self._trouble = self._trouble or StepAbandoned()
                if on_any_rank(self._trouble is not None, self._ranks.control):
                    raise self._agreed_trouble()
            yield loaded

    def gather(self, mine: RankResult, samples: list[TrainingSample], size: int, *, is_save_due: bool) -> StepResult:
        """Return every rank's losses, in the order of the global batch of this size. Raises StepAbandoned."""
        packed = packed_clips(samples)
        facts = {
            "waited_s": mine.waited_s,
            "step_s": time.perf_counter() - self._began,
            "stop": self._stop_asked(),
            "replaced": sum(len(sample.replaced) for sample in samples),
            "trouble": self._trouble is not None,
            "is_save_due": is_save_due,
            "packed_bytes": len(packed),
        }
        row = torch.cat([mine.losses.double(), mine.sigmas.double(), torch.tensor(list(facts.values())).double()])
        rows = share_rows(row, self._ranks.control).numpy()
        places = len(mine.losses)
        losses, sigmas, columns = np.split(rows, [places, 2 * places], axis=1)
        told = dict(zip(facts, columns.T, strict=True))
        if told["trouble"].any():
            raise self._agreed_trouble()
        if told["replaced"].any():
            warn_on_first_rank([f"replaced: {each}" for sample in samples for each in sample.replaced], self._ranks)
        clips = gather_clips(packed, int(told["packed_bytes"].max()), self._ranks.control)
        self._last_step_s = float(told["step_s"].max())
        if self._ranks.world > 1:
            micro_step_s = self._last_step_s / self._per_step
            self._agree_every = max(1, math.ceil(self._finish_within_s / micro_step_s))

        def ordered(by_rank: np.ndarray) -> np.ndarray:  # rank, micro-step, place -> micro-step, rank, place
            return by_rank.reshape(self._ranks.world, self._per_step, -1).transpose(1, 0, 2).reshape(-1)[:size]

        return StepResult(
            losses=ordered(losses), sigmas=ordered(sigmas), waited_s=float(told["waited_s"].max()), flops=mine.flops,
            stop=bool(told["stop"].any()), replaced=int(told["replaced"].sum()),
            is_save_due=bool(told["is_save_due"][0]), clips=clips,
        )  # fmt: skip

    def _left_s(self, done: int) -> float:
        if not done:
            return self._last_step_s
        return (time.perf_counter() - self._began) / done * (self._per_step - done)

    def _load(self, loader: Iterator[list[TrainingSample]], *, polls: bool) -> list[TrainingSample]:
        """Return the next micro-batch, or note the trouble and return none."""
        try:
            return self._load_unless_removed(loader, polls=polls)
        except WaitAbandoned:
            self._trouble = StepAbandoned()
        except Exception as error:  # raised again after all ranks have saved
            self._trouble = StepAbandoned(error)
        return []

    def _load_unless_removed(self, loader: Iterator[list[TrainingSample]], *, polls: bool) -> list[TrainingSample]:
        try:
            loaded = list(next(loader))
        except DataError:
            if self.data_watch is not None and self.data_watch.has_lost_clips():
                raise ClipsRemoved from None
            raise
        if polls and self.data_watch is not None and self.data_watch.poll():
            raise ClipsRemoved
        return loaded

    def _agreed_trouble(self) -> StepAbandoned:
        """A removal explains any error, and an error counts for more than a request to stop."""
        own = self._trouble.error if self._trouble else None
        is_for_all = own is None or isinstance(own, ClipsRemoved) or is_permanent(own)
        everyone: list[Any] = [None] * self._ranks.world
        dist.all_gather_object(everyone, own if is_for_all else RankLost(""), group=self._ranks.control)
        errors = [each for each in everyone if each is not None]
        if any(isinstance(each, ClipsRemoved) for each in errors):
            return StepAbandoned(ClipsRemoved())
        permanent = [each for each in errors if not isinstance(each, RankLost)]
        if permanent:
            return StepAbandoned(own if own is not None and is_for_all else permanent[0])
        return StepAbandoned(own or next(iter(errors), None))
