"""What travels between the actors: one row of a block is one message.

A segment's clips travel as one Arrow IPC stream in a large_binary column, so that an actor reads the bytes of a clip
from shared memory without copying them. A source's report and every receipt are small JSON.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from itertools import product
from typing import Any, Literal, NamedTuple

import numpy as np
import pyarrow as pa

from curation.dataset.segment import Segment
from curation.scorers.captions.caption_flaws import BAD_ANSWERS
from curation.scoring.finished_clip import FinishedClip

Kind = Literal["segment", "report", "receipt", "abort", "progress", "handover"]

MESSAGE = pa.schema(
    [
        pa.field("kind", pa.string()),
        pa.field("uri", pa.string()),
        pa.field("note", pa.string()),  # JSON
        pa.field("clips", pa.large_binary()),  # Arrow IPC stream of the clips' rows with _MEDIA
    ]
)
_NODE_ERRORS = ("internal_error", "scorer_error", "crashed", "out_of_memory", "timeout", "server_unreachable")
_SERVER_DOWN = ("server_unreachable", "server_refused", "server_timeout", "server_error", "server_busy")
_MEDIA = pa.schema(dict.fromkeys(("data", "thumbnail", "evidence"), pa.large_binary()))


class Size(NamedTuple):
    """Of a segment: the clips that no gate has stopped, and its bytes.

    `failure`: an error of one of its scores that the worker's node or GPU could have caused.
    """

    clips: int
    bytes: int
    failure: str | None = None


def size_of(clips: pa.Buffer, scored: Iterable[str] = ()) -> Size:
    """The size of what `pack` has made. `scored`: the columns that the worker has filled in."""
    table = pa.ipc.open_stream(clips).read_all()
    columns = [table[name] for column in scored if (name := f"{column}_error") in table.column_names]
    errors = (error for column in columns for error in column.to_pylist() if error)
    failure = next((error for error in errors if error.startswith(_NODE_ERRORS)), None)
    return Size(table["gate"].null_count if "gate" in table.column_names else len(table), clips.size, failure)


def with_host(block: pa.Table, scored: Iterable[str], host: str) -> pa.Table:
    """Return a segment's block with the host's name in those errors of its scores that a node could have caused."""
    ((kind, uri, note, clips),) = messages(block)
    segment = unpack(uri, 0, clips)
    for clip, column in product(segment.clips, scored):
        if (clip.row.get(f"{column}_error") or "").startswith(_NODE_ERRORS):
            clip.row[f"{column}_error"] += f" (on {host})"
    return message(kind, uri, note, pack(segment))


def message(kind: Kind, uri: str, note: dict[str, Any], clips: pa.Buffer | None = None) -> pa.Table:
    """A block of one message. `clips` is not copied."""
    if clips is None:
        column = pa.nulls(1, pa.large_binary())
    else:
        ends = pa.py_buffer(np.array([0, clips.size], np.int64))
        column = pa.LargeBinaryArray.from_buffers(pa.large_binary(), 1, [None, ends, clips])
    return pa.table({"kind": [kind], "uri": [uri], "note": [json.dumps(note)], "clips": column}, schema=MESSAGE)


def messages(batch: pa.Table) -> list[tuple[Kind, str, dict[str, Any], pa.Buffer | None]]:
    """The messages of a block: kind, uri, note, clips."""
    return [
        (kind.as_py(), uri.as_py(), json.loads(note.as_py()), clips.as_buffer() if clips.is_valid else None)
        for kind, uri, note, clips in zip(*(batch.column(name) for name in MESSAGE.names), strict=True)
    ]


def _blocks(result: pa.Table | Iterable[pa.Table]) -> Iterable[pa.Table]:
    """An actor returns one block or yields several."""
    return [result] if isinstance(result, pa.Table) else result


def pack(segment: Segment) -> pa.Buffer:
    """The clips of a segment as bytes."""
    arrays = [pa.array([clip.row.get(field.name) for clip in segment.clips], field.type) for field in segment.schema]
    for field in _MEDIA:
        values = (getattr(clip, field.name) for clip in segment.clips)
        # Never a memoryview: `pa.array` does not release one, so every segment would stay in the worker's memory.
        arrays.append(pa.array([None if each is None else bytes(each) for each in values], field.type))
    schema = pa.schema([*segment.schema, *_MEDIA], segment.schema.metadata)
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, schema) as writer:
        writer.write_batch(pa.record_batch(arrays, schema=schema))
    return sink.getvalue()


def unpack(source_id: str, index: int, clips: pa.Buffer) -> Segment:
    """The segment that `pack` made bytes of. Its clips' bytes are views into `clips`."""
    table = pa.ipc.open_stream(clips).read_all()
    split = table.num_columns - len(_MEDIA)  # by place: a user's column may have one of these names
    rows, table = table.select(range(split)), table.select(range(split, table.num_columns))
    finished = []
    for k, row in enumerate(rows.to_pylist()):
        media: Any = (memoryview(column[k].as_buffer()) if column[k].is_valid else None for column in table.columns)
        finished.append(FinishedClip(row, *media))
    return Segment(source_id, index, finished, rows.schema)


def server_note(rows: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return what a segment's receipt says of its models' answers. It is empty if gates stopped all clips.

    `outage` is why a chat server has failed all of the `asked` clips, or None. `bad_answers` is the number of those
    with an unusable answer, and `bad_answer` is the error of one.
    """
    asked = [row for row in rows if row.get("gate") is None]
    if not asked:
        return {}
    errors = [_first_error(row, _SERVER_DOWN) for row in asked]
    note = {"outage": errors[0] if all(errors) else None, "asked": len(asked)}
    bad = list(filter(None, (_first_error(row, BAD_ANSWERS) for row in asked)))
    if bad:
        note |= {"bad_answers": len(bad), "bad_answer": bad[0]}
    return note


def _first_error(row: Mapping[str, Any], reasons: tuple[str, ...]) -> str | None:
    errors = (str(value) for name, value in row.items() if name.endswith("_error"))
    return next((error for error in errors if error.startswith(reasons)), None)
