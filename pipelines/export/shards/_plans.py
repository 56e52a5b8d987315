"""The shards that each split of a decision gives, planned by tasks.

Consecutive parts of the dataset form groups. Each group is sorted by clip_id and cut into shards by itself; its videos
are a random sample of the dataset, as their ids are hashes. A small dataset is one part, and so one group. Of several
parts, `groups.json` records which shards each group gave, so that an export with the layout `append` passes over the
groups that have not changed.
"""

import hashlib
import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count, groupby, islice
from math import ceil
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.clips.delivery import COLUMNS, OutputFormat
from curation.dataset.schema import CLIPS, POINTERS
from curation.dataset.shard_listing import Entry
from curation.rules.columns import DERIVED
from curation.rules.repairs import limit_of, masks_overlays
from curation.storage.storage import TEMPORARY_PREFIX, Storage
from curation.storage.store_cache import forget_listings
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import check_name, decision_parts, read_decision, splits_of
from pipelines.catalog.inputs import read_job_inputs
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.rows.parts import clip_parts, is_large
from pipelines.catalog.scores.score_columns import nullable
from pipelines.catalog.scores.stamps import readable
from pipelines.catalog.statistics.flawed_captions import unrepaired_warning
from pipelines.catalog.tables.tasks import over_parts, show_step
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.verdicts.stale import stale_words
from pipelines.export.kept import check_none_gone, secrets_warning, sidecar_columns
from pipelines.export.shards._contents import Contents
from pipelines.export.shards._encoded import all_shards, encoding_key, find_encoded
from pipelines.export.shards._kept_files import (
    KeptPart,
    Survey,
    connected,
    contents_without_errors,
    exported_schema,
    matched_by_clips,
    matched_by_name,
    surveyed,
)
from pipelines.export.shards._samples import RELATIVE, EncodedCopy, Sample, SampleFormat, delivered, samples
from pipelines.export.shards.buckets import Buckets, Shapes
from pipelines.export.shards.keys import Keys, chosen_keys, recorded_keys
from pipelines.export.shards.layout import (
    GROUPS,
    ShardLimits,
    placed_among,
    plan,
    ranges_by_path,
    shard_numbers,
    source_ranges,
)

# ----------------------------------------------------------------------------------------------------------------------
# Samples on their way from the task that plans a group of parts to the tasks that write its shards.
#
# They wait in a temporary Parquet file beside the shards, a row group for each shard, so none passes through the
# driver.

_SORTED_AT_ONCE = 16_384  # DuckDB runs out of memory when it sorts 120,000 rows of all columns
_OF_ROW = tuple(dict.fromkeys(["clip_id", "source_id", "start_s", "copied_s", *POINTERS, *COLUMNS]))
_SPILLED = pa.schema(
    [*map(CLIPS.field, _OF_ROW), ("meta", pa.binary()), ("caption", pa.binary()), ("encoded", pa.string())]
)


class Piece(NamedTuple):
    """The samples that one group gives to one shard. `shard`: None for a new one."""

    file: str
    row_group: int
    shard: int | None
    codecs: Counter[str]


class Group(NamedTuple):
    """Parts that are sorted together, the shards that may have some of their clips, and where their samples go."""

    parts: Sequence[KeptPart]
    shards: Sequence[int]
    spill: str
    encoded_in: Sequence[str]
    """The shards of any export that may have encodings of these clips."""


def spill(
    group: Group, split: str, folder: str, format: SampleFormat, limits: ShardLimits, is_alone: bool
) -> list[Piece]:
    """Plan the shards of a group, and write their samples. `is_alone`: no other group shows progress."""
    storage, pieces = group.parts[0].storage, list[Piece]()
    rows = pa.concat_tables(each.read(split) for each in group.parts)
    encoded = find_encoded(storage, group.encoded_in, rows["clip_id"])
    placed = placed_among(storage, folder, group.shards, rows["clip_id"])
    with (
        storage.new_file(group.spill) as file,
        pq.ParquetWriter(file, _SPILLED, compression="zstd", write_statistics=False) as writer,
    ):
        for _, some in plan(_in_order(rows, group.parts[0].edited, placed, format), *limits, first=0):
            stored = []
            for sample in some:
                copy = encoded.get(encoding_key(sample) or "") if encoded else None
                made = {"meta": sample.meta, "caption": sample.caption, "encoded": copy and json.dumps(copy)}
                stored.append(sample.row | sample.stored | made)
            writer.write_table(pa.Table.from_pylist(stored, _SPILLED), row_group_size=len(some))
            pieces.append(Piece(group.spill, len(pieces), some[0].shard, Counter(each.row["codec"] for each in some)))
            if is_alone:
                show_step("planning shards", len(pieces), max(len(pieces), ceil(len(rows) / limits.clips)))
    return pieces


IsStored = Callable[[Storage, str, Sequence[Sample]], bool]
"""Whether the shard at a path without an extension has exactly these samples."""


def _is_in_shards(group: Group, split: str, folder: str, format: SampleFormat, is_stored: IsStored) -> bool:
    """Whether the shards that have a group's clips have just its samples."""
    storage = group.parts[0].storage
    rows = pa.concat_tables(each.read(split) for each in group.parts)
    placed = placed_among(storage, folder, group.shards, rows["clip_id"])
    if len(placed) < len(rows):
        return False
    by_shard = groupby(_in_order(rows, group.parts[0].edited, placed, format), lambda sample: sample.shard)
    return all(
        shard is not None and is_stored(storage, f"{folder}/{shard:06d}", list(some)) for shard, some in by_shard
    )


def _in_order(rows: pa.Table, edited: Sequence[pa.Table], placed: pa.Table, format: SampleFormat) -> Iterator[Sample]:
    """Yield the `samples` of these rows. Only their keys are sorted as a whole."""
    shards = placed["shard"].take(pc.index_in(rows["clip_id"], placed["clip_id"]))
    buckets = pa.repeat("", len(rows))
    if format.buckets:
        buckets = format.buckets.names(rows, format.crop_limit)
        former = placed["bucket"].take(pc.index_in(rows["clip_id"], placed["clip_id"]))
        shards = pc.if_else(pc.equal(former, buckets), shards, None)  # a corrected clip can have another bucket
    keys = pa.table({"shard": shards, "bucket": buckets, "clip_id": rows["clip_id"]})
    order = pc.sort_indices(keys, [(name, "ascending") for name in keys.column_names]).to_numpy()  # nulls come last
    for start in range(0, len(order), _SORTED_AT_ONCE):
        is_next = np.zeros(len(order), bool)
        is_next[order[start : start + _SORTED_AT_ONCE]] = True
        some = rows.filter(is_next).combine_chunks()
        for each in DERIVED:
            if each.column in format.keys.named and each.column not in some.column_names:
                some = some.append_column(each.column, nullable(each.numbers(some)))
        with connected(some, edited) as con:
            con.register("placed", keys.filter(is_next))
            yield from samples(con, format)


@dataclass(frozen=True)
class Spilled:
    """The samples of one shard."""

    pieces: Sequence[Piece]
    format: SampleFormat

    def read(self, storage: Storage) -> list[Sample]:
        found = []
        for piece in self.pieces:
            with storage.open(piece.file) as stream:
                rows = pq.ParquetFile(stream, pre_buffer=True).read_row_group(piece.row_group, use_threads=False)
            for row in rows.to_pylist():
                delivery, _ = delivered(row, self.format)
                copy = EncodedCopy(*json.loads(row["encoded"])) if row["encoded"] else None
                found.append(Sample(row, row.pop("meta"), row.pop("caption"), delivery, encoded=copy))
        return sorted(found, key=lambda sample: sample.row["clip_id"])


# ----------------------------------------------------------------------------------------------------------------------

GROUP_CLIPS = 100_000
"""Kept clips from which a group is complete. Its last shard is short, and a task holds all its rows."""
_REVISION = 4  # of what is made of a row; what groups.json records of another one is not used


def folder_of(name: str, split: str) -> str:
    return f"shards/{name}/{split}".rstrip("/")


class Plans:
    """What a decision exports.

    Attributes:
        record: the decision's, as it was opened.
        schema: of the exported clips.
        parts: of the kept clips.
        splits: the plan of each split, or of "" for a decision without splits.
        survey: of all kept clips.
        keys: of the samples' JSON.
    """

    def __init__(self, dataset: Dataset, name: str, columns: Iterable[str] | None = None, renew: bool = False) -> None:
        """Raises DatasetError if there is no such dataset, decision or column, or if some of its clips are gone."""
        catalog = open_catalog(dataset)
        open_for_reading(dataset, settled=True)
        self._dataset, self.record = dataset, read_decision(dataset, check_name(name))
        decided = decision_parts(dataset, name)
        self._stamps = {folder: dataset.storage.stamps(folder) for folder in ("clips", "edits", "decisions")}
        edited = catalog.edits.refresh().captions(), catalog.edits.transcripts()
        with readable(dataset):
            files = clip_parts(dataset, catalog.edits)
        stored = files[0].schema if files else dataset.clip_schema()
        self.schema = exported_schema(stored, edited)
        if is_large(dataset):
            self._plan(matched_by_name(files, decided, edited))
            if self._total("clips") < self.record["clips"]["kept"]:
                self._plan(matched_by_clips(files, decided, edited))
        else:
            self._plan([KeptPart(files, decided, edited)] if files else [])
        forget_listings()
        if read_decision(dataset, name) != self.record:
            raise DatasetError(f"{dataset}: decision {name!r} was saved again while it was opened; export again")
        check_none_gone(dataset, self.record, self._total("clips"))
        self.survey = Survey.sum(plan.survey for plan in self.splits.values())
        self.inputs, before = read_job_inputs(dataset.storage), recorded_keys(dataset.storage, name)
        before = Keys(named=before.named) if renew else before
        private = sidecar_columns(stored, self.inputs)
        self.keys = chosen_keys(before, self.schema, set(self.survey.filled), private, columns)
        scores = sum((Counter(each["stale_scores"]) for each in self._facts()), Counter[str]())
        self.warnings = stale_words(self._total("stale_clips"), scores, str(dataset), name)
        self.warnings += unrepaired_warning(self._total("flawed_captions"), str(dataset), name)
        self.warnings += secrets_warning(self._total("secret_urls"))
        self.warnings += self.keys.warnings(str(dataset), name)

    def fit(self, buckets: Buckets) -> Buckets:
        """Return these buckets, and the further ones that the kept clips need."""
        shapes = Shapes()
        for some in over_parts(
            _shapes, self.parts, buckets, limit_of(self.record), step="choosing buckets", is_wide=True
        ):
            shapes.update(some)
        return buckets.fitted(shapes)

    def sample_format(self, split: str, video: OutputFormat, append: bool, buckets: Buckets | None) -> SampleFormat:
        """Return the format of a split's samples."""
        if self.keys.has_whole_paths and video.codec == "auto":  # it keeps its clips until it is renewed
            video = replace(video, codec="stored")
        # Appended samples leave these columns null, so a dataset's first duplicate must not change their format.
        with_values = self.keys.all.intersection(self.survey.filled).difference(RELATIVE if append else ())
        texts = (each.name for each in self.schema if each.name in with_values and each.type == pa.string())
        return SampleFormat(
            self.record["name"],
            limit_of(self.record),
            video,
            tuple(texts),
            self.splits[split].survey.is_any_cropped,
            append,
            self.keys,
            self.inputs,
            masks_overlays(self.record),
            buckets,
        )

    def _plan(self, parts: Sequence[KeptPart]) -> None:
        by_name, limit = {part.name: part for part in parts}, limit_of(self.record)
        common = _digest(_REVISION, self.schema.to_string(), self._stamps["edits"], limit)
        keys = {part.name: _digest(common, self._state(part)) for part in parts}
        self.parts = parts
        self.splits = {
            split: SplitPlan(self._dataset.storage, folder_of(self.record["name"], split), split, by_name, keys, limit)
            for split in splits_of(self.record) or [""]
        }

    def _state(self, part: KeptPart) -> list[Any]:
        """Of the files that it reads. Those of `decisions/parts/` are named after their content."""
        clips = [(self._stamps["clips"].get(name), file.uncommitted) for file in part.files for name in file.names]
        decided = [(each, self._stamps["decisions"].get(each.file.removeprefix("decisions/"))) for each in part.decided]
        return [*clips, *decided]

    def _facts(self) -> list[dict[str, Any]]:
        return [each for plan in self.splits.values() for each in plan.facts.values()]

    def _total(self, key: str) -> int:
        return sum(each[key] for each in self._facts())


def _shapes(part: KeptPart, buckets: Buckets, crop_limit: float | None) -> Shapes:
    return buckets.shapes(part.read(""), crop_limit)


class SplitPlan:
    """The shards of one split.

    Attributes:
        facts: by part, what `surveyed` gives, and the `key` of what that was made from.
        unchanged: the shards that `shards` has passed over.
        codecs: the clips of all shards by codec, after `shards`.
    """

    def __init__(
        self,
        storage: Storage,
        folder: str,
        split: str,
        files: Mapping[str, KeptPart],
        keys: Mapping[str, str],
        crop_limit: float | None,
    ) -> None:
        self._storage, self._folder, self._split, self._files = storage, folder, split, files
        self._trims = crop_limit is not None
        self._before: dict[str, Any] = {"format": None, "files": {}, "groups": []}
        with suppress(FileNotFoundError, ValueError):  # it only saves work
            self._before |= json.loads(storage.read(f"{folder}/{GROUPS}"))
        known = self._before["files"]
        new = [name for name in files if known.get(name, {}).get("key") != keys[name]]
        found = over_parts(
            surveyed, [files[name] for name in new], split, crop_limit, step="reading kept clips", is_wide=True
        )
        known = known | {name: facts | {"key": keys[name]} for name, facts in zip(new, found, strict=True)}
        self.facts: dict[str, dict[str, Any]] = {name: known[name] for name in files}
        self.survey = Survey.sum(Survey(**each["survey"]) for each in self.facts.values())
        self.unchanged, self.codecs = list[Entry](), Counter[str]()
        self._format = ""
        self._groups: list[dict[str, Any]] = []

    def shards(
        self, format: SampleFormat, limits: ShardLimits, verify: bool, *, encodes: bool
    ) -> Iterator[tuple[int, Spilled]]:
        """Number and samples of each shard to write, as `write_shard` takes them. `encodes`: some may need that."""
        self._pass_over_unchanged(format, may=format.append and not verify)
        entries = {entry["url"]: entry for group in self._groups for entry in group["entries"]}
        self.unchanged = list(entries.values())
        taken = {number for group in self._groups for number in group["shards"]}
        others = sorted(set(shard_numbers(self._storage, self._folder)) - taken) if format.append else []
        ranges = source_ranges(self._storage, self._folder, others)
        new_groups, passed = list(self._new_groups()), {f"{self._folder}/{number:06d}" for number in taken}
        anywhere = ranges_by_path(
            self._storage, all_shards(self._storage, but=passed) if encodes and new_groups else []
        )
        groups = []
        for number, names in enumerate(new_groups):
            parts, placed_in = [self._files[name] for name in names], self._overlapping(names, ranges)
            groups.append(Group(parts, placed_in, self._spill_name(number), self._overlapping(names, anywhere)))
        spilled = over_parts(
            spill,
            groups,
            self._split,
            self._folder,
            format,
            limits,
            len(groups) == 1,
            step="planning shards",
            is_wide=True,
        )
        numbers = count(max([*taken, *ranges["shard"].tolist()], default=-1) + 1)
        shards: dict[int, list[Piece]] = {}
        for group, pieces in zip(groups, spilled, strict=True):
            own = [next(numbers) if piece.shard is None else piece.shard for piece in pieces]
            for number, piece in zip(own, pieces, strict=True):
                shards.setdefault(number, []).append(piece)
            digests = {each.name: self.facts[each.name]["digest"] for each in group.parts}
            codecs = sum((piece.codecs for piece in pieces), Counter[str]())
            if codecs.total() != sum(self.facts[name]["clips"] for name in digests):
                raise DatasetError(f"{self._storage.root} changed while its shards were planned; export again")
            self._groups.append({"files": digests, "shards": own, "codecs": list(codecs.items())})
        for each in self._groups:
            self.codecs.update(dict(each["codecs"]))
        return ((number, Spilled(shards[number], format)) for number in sorted(shards))

    def is_in_shards(self, format: SampleFormat, is_stored: IsStored) -> bool:
        """Whether every sample is in a shard that has only planned ones. It writes nothing, and `shards` may follow."""
        self._pass_over_unchanged(format, may=True)
        taken = {number for group in self._groups for number in group["shards"]}
        others = sorted(set(shard_numbers(self._storage, self._folder)) - taken)
        ranges = source_ranges(self._storage, self._folder, others)
        groups = [
            Group([self._files[name] for name in names], self._overlapping(names, ranges), "", ())
            for names in self._new_groups()
        ]
        arguments = self._split, self._folder, format, is_stored
        return all(over_parts(_is_in_shards, groups, *arguments, step="comparing shards", is_wide=True))

    def _pass_over_unchanged(self, format: SampleFormat, *, may: bool) -> None:
        self._format = _digest(_REVISION, format, *(part.schema.names for part in islice(self._files.values(), 1)))
        self._groups = self._unchanged_groups() if may and self._format == self._before["format"] else []

    def _spill_name(self, number: int) -> str:
        return f"{self._folder}/{TEMPORARY_PREFIX}samples-{number}.parquet"

    def _unchanged_groups(self) -> list[dict[str, Any]]:
        """The recorded groups whose samples and shards are as they were, and that share no shard with another one."""
        stamps, groups = self._storage.stamps(self._folder), self._before["groups"]

        def is_unchanged(group: dict[str, Any]) -> bool:
            has_samples = all(self.facts.get(name, {}).get("digest") == was for name, was in group["files"].items())
            return has_samples and group["stamps"] == _stamps_of(group["shards"], stamps)

        unchanged, changed = list[dict[str, Any]](), list[dict[str, Any]]()
        for group in groups:
            (unchanged if is_unchanged(group) else changed).append(group)
        while changed:
            touched = {number for group in changed for number in group["shards"]}
            changed = [group for group in unchanged if not touched.isdisjoint(group["shards"])]
            unchanged = [group for group in unchanged if touched.isdisjoint(group["shards"])]
        return unchanged

    def _new_groups(self) -> Iterator[list[str]]:
        """Of the files that are in no unchanged group."""
        grouped = {name for group in self._groups for name in group["files"]}
        names, clips = list[str](), 0
        for name, facts in self.facts.items():
            if facts["clips"] and name not in grouped:
                names, clips = [*names, name], clips + facts["clips"]
            if clips >= GROUP_CLIPS:
                yield names
                names, clips = [], 0
        if names:
            yield names

    def _overlapping(self, names: Sequence[str], ranges: Mapping[str, np.ndarray]) -> list[Any]:
        """The shards that can have clips of these files, by their ranges of source_id."""
        found = np.zeros(len(ranges["shard"]), bool)
        for name in names:
            *_, first, last = self.facts[name]["contents"]["total"]
            found |= (ranges["first"] <= last) & (ranges["last"] >= first)
        return list(ranges["shard"][found].tolist())

    def finish(self, shards: Sequence[Entry], errors: str | None) -> list[Contents]:
        """After all `shards` are there. `errors`: the file of the clips that are in none."""
        contents = [each["contents"] for each in self.facts.values()]
        if errors is None:
            stamps, entries = self._storage.stamps(self._folder), {each["url"]: each for each in shards}
            for group in self._groups:
                group["stamps"] = _stamps_of(group["shards"], stamps)
                group["entries"] = [entries[f"{number:06d}.tar"] for number in group["shards"]]
        else:
            self._groups = []  # the next export tries these clips again
            files = [self._files[name] for name, facts in self.facts.items() if facts["clips"]]
            arguments = self._split, errors, self._trims
            contents = list(
                over_parts(contents_without_errors, files, *arguments, step="writing the card", is_wide=True)
            )
        if len(self._files) > 1:
            recorded = {"format": self._format, "files": self.facts, "groups": self._groups}
            self._storage.write(f"{self._folder}/{GROUPS}", json.dumps(recorded).encode())
        else:  # the file has time stamps, and the export of a small dataset is the same bytes every time
            self._storage.remove(f"{self._folder}/{GROUPS}")
        return [Contents(**each) for each in contents]


def _stamps_of(shards: Sequence[int], stamps: Mapping[str, Any]) -> str:
    return _digest([stamps.get(f"{number:06d}.{kind}") for number in shards for kind in ("tar", "index.parquet")])


def _digest(*values: Any) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()[:32]
