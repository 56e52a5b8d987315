"""`edits/footage.parquet`: the choices about each video whose clips have changed, or that was merged.

A row has the `video`, the `clip_ids` that it had when its choices last followed them, and its `record` as JSON.
Whoever writes the file is in a `transaction`.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.column_reader import SchemaError, check_version
from curation.dataset.segment import parquet_bytes
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.transaction import transaction
from pipelines.choices.footage.rule import Choice, Span, VideoChoices, cut_out, without

_FILE = "edits/footage.parquet"
_ROWS = pa.schema(
    [("video", pa.string()), ("clip_ids", pa.list_(pa.string())), ("record", pa.string())], {"clipmill_schema": "1"}
)


class File(NamedTuple):
    """A source's file."""

    uri: str
    size: int


@dataclass
class Record:
    """A video's choices, and what is needed to take in those that people make by clip id from now on.

    Attributes:
        clips: the frames of each clip id.
        change: the number of the journal's last change that `chosen` knows.
        restated: by field outside the journal, the clips whose value a person has set since.
        file: of a video that an earlier release stored without its content hash, and that is being curated again.
    """

    chosen: VideoChoices = field(default_factory=VideoChoices)
    clips: dict[str, Span] = field(default_factory=dict)
    change: int = 0
    restated: dict[str, list[str]] = field(default_factory=dict)
    file: File | None = None

    def as_json(self) -> str:
        return json.dumps(vars(self) | {"chosen": _as_data(self.chosen)})

    @classmethod
    def parsed(cls, text: str) -> Self:
        data = json.loads(text)
        clips = {clip_id: Span(*span) for clip_id, span in data["clips"].items()}
        file = data["file"] and File(*data["file"])
        return cls(_from_data(data["chosen"]), clips, data["change"], data["restated"], file)

    def add(self, other: Record) -> None:
        """Take over another record of the same video."""
        for ours, theirs in ((self.chosen.choices, other.chosen.choices), (self.chosen.cuts, other.chosen.cuts)):
            for name, choices in theirs.items():
                ours.setdefault(name, []).extend(choices)
        for name, clip_ids in other.restated.items():
            self.restated.setdefault(name, []).extend(clip_ids)
        self.chosen.parts += other.chosen.parts
        self.clips |= other.clips
        self.change, self.file = max(self.change, other.change), self.file or other.file


def read_records(dataset: Dataset, videos: Collection[str] | None = None) -> dict[str, Record]:
    """Read the records of these videos, by default of all. Raises SchemaError if the file is damaged."""
    table = _read(dataset)
    if videos is not None:
        table = table.filter(pc.is_in(table["video"], pa.array(videos, pa.string())))
    return _parsed(table)


def write_records(dataset: Dataset, records: Mapping[str, Record | None]) -> None:
    """Replace the records of these videos. None deletes one."""
    before = _read(dataset)
    others = before.filter(pc.invert(pc.is_in(before["video"], pa.array(records, pa.string()))))
    rows = [
        {"video": video, "clip_ids": list(record.clips), "record": record.as_json()}
        for video, record in records.items()
        if record is not None
    ]
    table = pa.concat_tables([others, pa.Table.from_pylist(rows, _ROWS)]).sort_by("video")
    if not table.equals(before):
        dataset.storage.write(_FILE, parquet_bytes(table))


def recorded_clips(dataset: Dataset) -> pa.ChunkedArray:
    """Return the ids of the clips that have a record. `restate` ignores all others."""
    return pc.list_flatten(_read(dataset)["clip_ids"])


def restate(dataset: Dataset, name: str, clip_ids: Collection[str] | pa.ChunkedArray) -> None:
    """Note that a person has set a field of these clips, so that the value covers all their frames.

    A joined clip may have had that value already, from only one of its pieces.
    """
    with transaction(dataset):
        table = _read(dataset)
        lists = table["clip_ids"].combine_chunks()
        listed = clip_ids.combine_chunks() if isinstance(clip_ids, pa.ChunkedArray) else pa.array(clip_ids, pa.string())
        is_listed = pc.is_in(lists.flatten(), listed)
        found = set(lists.flatten().filter(is_listed).to_pylist())
        records = _parsed(table.take(pc.unique(pc.list_parent_indices(lists).filter(is_listed))))
        for record in records.values():
            record.restated[name] = sorted({*record.restated.get(name, ()), *(record.clips.keys() & found)})
        write_records(dataset, records)


def discard(dataset: Dataset, name: str) -> None:
    """Forget a field that is replaced as a whole, also on the frames that no clip has now."""
    with transaction(dataset):
        table = _read(dataset)
        records = _parsed(table.filter(pc.match_substring(table["record"], json.dumps(name))))
        for record in records.values():
            record.chosen.choices.pop(name, None)
        write_records(dataset, records)


def _read(dataset: Dataset) -> pa.Table:
    try:
        table = dataset.read_table(_FILE)
    except FileNotFoundError:
        return _ROWS.empty_table()
    except ValueError:
        way_out = "restore it, or delete it, which loses the manual choices for footage that is in no clip"
        raise SchemaError(f"{dataset}: {_FILE} is damaged; {way_out}") from None
    check_version(table.schema.metadata, dataset.storage.url(_FILE))
    return table.cast(_ROWS)


def _parsed(table: pa.Table) -> dict[str, Record]:
    return dict(zip(table["video"].to_pylist(), map(Record.parsed, table["record"].to_pylist()), strict=True))


def _as_data(chosen: VideoChoices) -> dict[str, Any]:
    choices = {name: each for name, each in sorted(chosen.choices.items()) if each}
    return {"choices": choices, "cuts": chosen.cuts, "parts": list(map(_as_data, chosen.parts))}


def parsed_choice(span: list[int], value: str | None, made_on: list[int], *rest: Any) -> Choice:
    """Return the choice whose fields JSON has as a list."""
    return Choice(Span(*span), value, Span(*made_on), *rest)


def _from_data(data: Mapping[str, Any]) -> VideoChoices:
    def by_name(key: str) -> dict[str, list[Choice]]:
        return {name: [parsed_choice(*each) for each in choices] for name, choices in data[key].items()}

    return VideoChoices(by_name("choices"), by_name("cuts"), list(map(_from_data, data["parts"])))


# ----------------------------------------------------------------------------------------------------------------------
# A choice about a whole video is one on all frames that it could have. So the rule gives it to later clips too.
#
# The journal holds values by clip, which cannot take such a choice back. So each leaves a `Note` there.

_ALL_FRAMES = Span(-(2**62), 2**62)

ByField = dict[str, list[Choice]]


class Note(NamedTuple):
    """A video's own choices of some fields, before and after a change."""

    video: str
    before: ByField
    after: ByField

    @classmethod
    def parsed(cls, text: str) -> Self:
        video, *states = json.loads(text)
        return cls(video, *({name: [parsed_choice(*c) for c in each[name]] for name in each} for each in states))

    def undone(self, chosen: VideoChoices) -> ByField:
        """Return the choices without this change. Frames whose value was changed again since keep theirs."""
        restored = {}
        for name, before in self.before.items():
            now = chosen.choices.get(name, [])
            changed = _differing(now, self.after[name])
            restored[name] = cut_out(before, changed) + cut_out(now, without([_ALL_FRAMES], changed))
        return restored


def on_all_frames(values: Mapping[str, str | None], chosen: VideoChoices) -> ByField:
    """Return the choices that give every clip of a video these values, by field."""
    inherited = VideoChoices(parts=chosen.parts)
    return {
        name: [Choice(_ALL_FRAMES, value, _ALL_FRAMES, "")] if value is not None or inherited.chosen(name) else []
        for name, value in values.items()
    }


def _differing(first: Sequence[Choice], second: Sequence[Choice]) -> list[Span]:
    spans = []
    for value in {each.value for each in (*first, *second)} - {None}:
        ours, theirs = ([each.span for each in choices if each.value == value] for choices in (first, second))
        spans += without(ours, theirs) + without(theirs, ours)
    return spans
