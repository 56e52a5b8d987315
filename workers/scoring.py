"""The actor of every scoring stage."""

import logging
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from typing import Any, NamedTuple

import cv2
import pyarrow as pa

from curation import gpu as _gpu
from curation import watchdog
from curation.dataset.schema import clock_of, merged_schema
from curation.dataset.segment import Segment
from curation.dataset.telemetry import span
from curation.rules.matching import apply_gates
from curation.rules.rules import Rule
from curation.scoring.column import all_fields
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task
from curation.scoring.prefetch import Prefetch
from curation.scoring.runner import Runner, in_this_process, inspect
from curation.scoring.scorer import INSPECT, Context
from workers._isolated import Isolated
from workers.child import CannotStart
from workers.wire import Kind, message, messages, pack, unpack

# ----------------------------------------------------------------------------------------------------------------------
# The messages that a scoring stage handles together. Their segments may be of several videos.


class _Message(NamedTuple):
    kind: Kind
    uri: str
    note: dict[str, Any]
    segment: Segment | None


class Batch:
    """The messages of a block, unpacked.

    Attributes:
        clips: those of all its segments, in order.
    """

    def __init__(self, block: pa.Table) -> None:
        self._messages = [
            _Message(kind, uri, note, None if clips is None else unpack(note["source_id"], note["index"], clips))
            for kind, uri, note, clips in messages(block)
        ]
        self._segments = [(uri, note, segment) for _, uri, note, segment in self._messages if segment is not None]
        self.clips = [clip for *_, segment in self._segments for clip in segment.clips]
        self._to_score = [sum(clip.row.get("gate") is None for clip in each.clips) for *_, each in self._segments]

    def score(self, work: Callable[[Sequence[FinishedClip]], None], stage: str) -> None:
        """Give all clips to `work`, which fills in their columns and never raises."""
        if not self._segments:
            return
        with _Warnings() as said, ExitStack() as spans:
            for uri, note, segment in self._segments:
                spans.enter_context(span(stage, uri, segment=note["index"], clips=len(segment.clips)))
            work(self.clips)
        if said.messages:
            _, note, _ = self._segments[0]
            note.setdefault("warnings", []).extend(said.messages)

    def charge(self, costs: Mapping[str, float]) -> None:
        """Divide costs, by column of `schema.SOURCES`, among the segments by the clips that each had to score."""
        weights = self._to_score if any(self._to_score) else [1] * len(self._segments)
        total = sum(weights)
        for (_, note, _), weight in zip(self._segments, weights, strict=True):
            timings = note.setdefault("timings", {})
            for column, cost in costs.items():
                timings[column] = timings.get(column, 0.0) + cost * weight / total

    def blocks(self, fields: Sequence[pa.Field]) -> list[pa.Table]:
        """One block for each message. `fields`: those that the stage fills in, where `schema.CLIPS` may lack them."""
        for *_, segment in self._segments:
            segment.schema = merged_schema([segment.schema, pa.schema(fields)])
        return [
            message(kind, uri, note, None if segment is None else pack(segment))
            for kind, uri, note, segment in self._messages
        ]


class _Warnings(logging.Handler):
    """What the models say meanwhile (a batch that was halved), so that the driver can show it."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.messages: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.messages.append(record.getMessage())

    def __enter__(self) -> _Warnings:
        logging.getLogger("curation").addHandler(self)
        return self

    def __exit__(self, *_: object) -> None:
        logging.getLogger("curation").removeHandler(self)


# ----------------------------------------------------------------------------------------------------------------------


class Inspector(NamedTuple):
    """The arguments of the `ScorerActor` in a reader. Also without tasks, it makes thumbnails and applies gates."""

    tasks: Sequence[Task] = ()
    gates: Sequence[Rule] = ()
    crop_limit: float | None = None


class ScorerActor:
    """Segment messages in, the same with the columns of its tasks out; others pass.

    A call is `unpack`, `score` and `pack`. A worker with `prefetch` does the first and the last beside another batch's
    `score`.

    Attributes:
        tokens: those that chat servers have written for it so far.
    """

    tokens = 0.0

    def __init__(
        self,
        tasks: Sequence[Task],
        gates: Sequence[Rule] = (),
        crop_limit: float | None = None,
        device: str = "cpu",
        threads: int = 1,
    ) -> None:
        """Load the models. Raises CannotStart.

        Args:
            crop_limit: of the decision whose crops and trims the scorers see, as for `plan_delivery`.
            device: `cpu`, `cuda`, or `auto` for a GPU that the user did not ask for, and which may be unusable.
        """
        stage = tasks[0].stage if tasks else INSPECT
        problem = None if device == "cpu" else _gpu.device_problem(0)
        if problem and device == "cuda":
            raise CannotStart(f"stage {stage} asks for a GPU, but {problem}")
        self._warning = problem and f"the GPU stays idle: {problem}"
        if stage == INSPECT:
            cv2.setNumThreads(threads)
        elif stage != "text" and any(task.choices for task in tasks):  # text detection does not import torch on a CPU
            limit_threads(threads)
        self._clock, self._gates, self._inspects = clock_of(stage), gates, stage == INSPECT
        self._fields = [field for task in tasks for column in task.columns for field in all_fields(column)]
        context = Context("cpu" if problem or device == "cpu" else "cuda", threads)
        loaded: dict[str, Any] = {}
        self._runners = [replace(self._runner(task, context, loaded), crop_limit=crop_limit) for task in tasks]
        self._served = [runner for task, runner in zip(tasks, self._runners, strict=True) if task.asks_server]
        self.models = {column: model for each in self._runners for column, model in each.models.items()}
        self._charged_s = time.process_time()

    def __call__(self, batch: pa.Table) -> pa.Table:
        """The messages of a block. The clips of all its segments are scored together."""
        self._charged_s = time.process_time()  # other stages may have run in this process
        unpacked = self.unpack(batch)
        self.score(unpacked)
        return pa.concat_tables(self.pack(unpacked))

    def prefetch_with(self, prefetch: Prefetch) -> None:
        """Have these threads prepare the inputs of its scorers. Those of `inspect` wait for each other's results."""
        for runner in () if self._inspects else self._runners:
            runner.prefetch = prefetch

    def unpack(self, block: pa.Table) -> Batch:
        """Open a block, and begin to prepare its clips.

        It waits here for a server's answers, so that one slow answer holds up no other batch on the model's thread.
        """
        batch = Batch(block)
        for runner in self._runners:
            runner.expect(batch.clips)
        for runner in self._served:
            runner.await_answers(batch.clips)
        return batch

    def score(self, batch: Batch) -> float:
        """Score a batch. Returns the CPU time since the last one, which its segments are charged."""
        batch.score(self.apply, self._clock.removesuffix("_s"))
        before, self._charged_s = self._charged_s, time.process_time()
        costs = self._spent()
        self.tokens += costs.get("caption_tokens_out", 0.0)
        costs[self._clock] = costs.get(self._clock, 0.0) + self._charged_s - before
        batch.charge(costs)
        return costs[self._clock]

    def pack(self, batch: Batch) -> list[pa.Table]:
        """One block for each message of a scored batch."""
        return batch.blocks(self._fields)

    def apply(self, clips: Sequence[FinishedClip]) -> None:
        """Score the clips, then apply the gates."""
        if self._warning:
            logging.getLogger("curation").warning(self._warning)
            self._warning = None
        if self._inspects:
            inspect(clips, self._runners, before_batch=watchdog.allow)
        else:
            for runner in self._runners:
                # Each batch gets the whole time limit: a slow model may need more for a segment, without hanging.
                runner.run(clips, before_batch=watchdog.allow)
        for clip in clips:
            apply_gates(clip, self._gates)

    def _runner(self, task: Task, context: Context, loaded: dict[str, Any]) -> Runner:
        if task.scorer.timeout_s is None:
            return in_this_process(task, context, loaded)
        isolated = Isolated(task, context, self._clock)
        return Runner(task.scorer, isolated, dict, task.models(), context.threads, isolated.spent, task.frames)

    def _spent(self) -> dict[str, float]:
        spent: Counter[str] = Counter()
        for runner in self._runners:
            spent.update(runner.take_usage())
        return dict(spent)


# ----------------------------------------------------------------------------------------------------------------------
# How many threads the libraries of a worker process use: as many as it has CPUs.


def limit_threads(count: int) -> None:
    """Set it for PyTorch and OpenCV, in this process."""
    if torch := sys.modules.get("torch"):
        torch.set_num_threads(count)
    else:  # it takes seconds to import, and the default job's CLIP does without it on a CPU
        os.environ["OMP_NUM_THREADS"] = os.environ["MKL_NUM_THREADS"] = str(count)
    cv2.setNumThreads(count)
