"""How an actor scores the segments of a block: the loop that all scoring stages share."""

import logging
import time
from collections.abc import Callable, Mapping, Sequence

import pyarrow as pa

from curation.dataset.extra_columns import merged_schema
from curation.dataset.tracing import span
from curation.scoring.finished_clip import FinishedClip
from workers.wire import message, messages, pack, unpack


def score_block(
    batch: pa.Table,
    score: Callable[[Sequence[FinishedClip]], None],
    clock: str,
    *,
    key_frames: bool,
    small_frames: bool,
    spent: Callable[[], Mapping[str, float]] = dict,
    fields: Sequence[pa.Field] = (),
) -> pa.Table:
    """The messages of a block, the clips in them scored; other messages pass.

    Args:
        score: fills in the columns of a segment's clips, and never raises.
        clock: the column of `schema.SOURCES` that the stage's processor seconds count for.
        key_frames, small_frames: whether a later stage needs these; else they are dropped here.
        spent: what a segment has cost besides, by column of `schema.SOURCES`.
        fields: those that the stage fills in, where `schema.CLIPS` may lack them.
    """
    answers = []
    for kind, uri, note, clips in messages(batch):
        if kind == "segment" and clips is not None:
            segment = unpack(note["source_id"], note["index"], clips)
            segment.schema = merged_schema([segment.schema, pa.schema(fields)])
            began = time.process_time()
            name = clock.removesuffix("_s")
            with _Warnings() as said, span(name, uri, segment=note["index"], clips=len(segment.clips)):
                score(segment.clips)
            note.setdefault("timings", {})[clock] = time.process_time() - began
            note["timings"] |= {key: note["timings"].get(key, 0.0) + more for key, more in spent().items()}
            if said.messages:
                note.setdefault("warnings", []).extend(said.messages)
            for clip in segment.clips:
                clip.keep_frames(key_frames=key_frames, small_frames=small_frames)
            clips = pack(segment)
        answers.append(message(kind, uri, note, clips))
    return pa.concat_tables(answers)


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
