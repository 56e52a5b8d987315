"""The messages that a scoring stage handles together. Their segments may be of several videos."""

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from typing import Any, NamedTuple

import pyarrow as pa

from curation.dataset.extra_columns import merged_schema
from curation.dataset.segment import Segment
from curation.dataset.tracing import span
from curation.scoring.finished_clip import FinishedClip
from workers.wire import Kind, message, messages, pack, unpack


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

    def blocks(self, fields: Sequence[pa.Field], *, key_frames: bool, small_frames: bool) -> list[pa.Table]:
        """One block for each message.

        Args:
            fields: those that the stage fills in, where `schema.CLIPS` may lack them.
            key_frames, small_frames: whether a later stage needs these; else they are dropped here.
        """
        for *_, segment in self._segments:
            segment.schema = merged_schema([segment.schema, pa.schema(fields)])
        for clip in self.clips:
            clip.keep_frames(key_frames=key_frames, small_frames=small_frames)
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

    def __enter__(self) -> "_Warnings":
        logging.getLogger("curation").addHandler(self)
        return self

    def __exit__(self, *_: object) -> None:
        logging.getLogger("curation").removeHandler(self)
