"""The actor of every scoring stage."""

import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import pyarrow as pa

from curation import gpu as _gpu
from curation.dataset.segment import FinishedClip
from curation.dataset.timings import clock_of
from curation.decisions.gates import apply_gates
from curation.decisions.rules import Rule
from curation.scoring.column import all_fields
from curation.scoring.plan import Task
from curation.scoring.runner import Runner, in_this_process
from curation.scoring.scorer import ClipInput, Context
from workers import watchdog
from workers._blocks import score_block
from workers._isolated import Isolated
from workers.child import CannotStart
from workers.threads import limit_threads


class ScorerActor:
    """Segment messages in, the same with the columns of its tasks out; others pass."""

    def __init__(
        self,
        tasks: Sequence[Task],
        gates: Sequence[Rule] = (),
        key_frames: bool = False,
        small_frames: bool = False,
        device: str = "cpu",
        threads: int = 1,
    ) -> None:
        """Load the models. Raises CannotStart.

        Args:
            key_frames, small_frames: a later stage needs these.
            device: `cpu`, `cuda`, or `auto` for a GPU that the user did not ask for, and which may be unusable.
        """
        stage = tasks[0].stage if tasks else "images"
        problem = None if device == "cpu" else _gpu.device_problem(0)
        if problem and device == "cuda":
            raise CannotStart(f"stage {stage} asks for a GPU, but {problem}")
        self._warning = problem and f"the GPU stays idle: {problem}"
        if stage != "text" and any(task.choices for task in tasks):  # text detection does not import torch on a CPU
            limit_threads(threads)
        self._clock, self._gates, self._keep = clock_of(stage), gates, (key_frames, small_frames)
        self._fields = [field for task in tasks for column in task.columns for field in all_fields(column)]
        context = Context("cpu" if problem or device == "cpu" else "cuda", threads)
        loaded: dict[str, Any] = {}
        self._runners = [self._runner(task, context, loaded) for task in tasks]
        self.models = {column: model for each in self._runners for column, model in each.models.items()}

    def __call__(self, batch: pa.Table) -> pa.Table:
        """The messages of a block."""
        key, small = self._keep
        return score_block(
            batch, self.apply, self._clock, key_frames=key, small_frames=small, spent=self._spent, fields=self._fields
        )

    def apply(self, clips: Sequence[FinishedClip]) -> None:
        """Score the clips, then apply the gates."""
        if self._warning:
            logging.getLogger("curation").warning(self._warning)
            self._warning = None
        for runner in self._runners:
            runner.run(clips)
        for clip in clips:
            apply_gates(clip, self._gates)

    def _runner(self, task: Task, context: Context, loaded: dict[str, Any]) -> Runner:
        if task.scorer.timeout_s is None:
            return _timed_by_batch(in_this_process(task, context, loaded))
        isolated = Isolated(task, context, self._clock)
        return Runner(task.scorer, isolated, task.models(), context.threads, isolated.spent, task.frames)

    def _spent(self) -> dict[str, float]:
        spent: Counter[str] = Counter()
        for runner in self._runners:
            spent.update(runner.take_usage())
        return dict(spent)


def _timed_by_batch(runner: Runner) -> Runner:
    """Each batch gets the watchdog's whole time limit: a slow model may need more for a segment, without hanging."""

    def score(clips: Sequence[ClipInput]) -> Sequence[Mapping[str, Any]]:
        watchdog.allow()
        return runner.score(clips)

    return replace(runner, score=score)
