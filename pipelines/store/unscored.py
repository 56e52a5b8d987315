"""Which clips of a dataset lack which scores, and these clips as messages for the graph.

Both are read from the dataset a file at a time: once for what there is to do, and again for those videos.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from typing import Any, Literal

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.correction import CORRECTION, JOB_FINDINGS, correction_of
from curation.dataset.large_columns import id_numbers
from curation.dataset.schema import CLIPS, merged_schema
from curation.dataset.segment import Segment
from curation.scorers.captions.kinds import CAPTIONS
from curation.scorers.transcript.writing import MATCHED_TO, Writing, prevailing
from curation.scoring.finished_clip import FinishedClip
from curation.weights.registry import Choice
from pipelines.catalog.dataset import SCORED, Dataset
from pipelines.catalog.rows.corrected_rows import CorrectedRows
from pipelines.catalog.rows.corrected_scores import scoring_id
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.rows.parts import ClipPart, clip_parts
from pipelines.catalog.statistics.flawed_captions import CHECKED_COLUMNS, is_bad_answer, unrepaired
from pipelines.catalog.tables.read import read_batches
from pipelines.catalog.tables.source_files import SourceFiles
from pipelines.catalog.tables.spill import enough_room, insert, of_sources, spilling
from pipelines.catalog.tables.tasks import over_parts
from pipelines.catalog.verdicts.stale import columns_to_read, recorded, stale_scores
from pipelines.store.missing_scores import Measure, lacking, read_columns, roles_of, written_columns
from workers.wire import message, pack

_CLIPS_AT_ONCE = 64
_PROGRESS_STEPS = 20
_FEWEST_AT_ONCE = 4
_LOOKED_AT = ("clip_id", "source_id", "gate", "media_file", "media_size", "fingerprint_model", "copy_signature_model")
_CAPTIONS = tuple(f"caption_{kind}" for kind in CAPTIONS)

Only = Literal["uncaptioned", "corrected", "old-fingerprints", "flawed-captions"] | None
"""Limits scoring to the clips without a caption, be it generated, given or typed; to the corrected ones; or to
those that have a fingerprint and no signature. Only then do these get one, because it changes which copies are kept.
`flawed-captions` limits it to the clips with an unchecked, flawed caption, which only then is written again."""


@dataclass
class Part:
    """Clips that lack the same columns."""

    columns: tuple[str, ...]
    clips: int = 0
    bytes: int = 0


@dataclass(frozen=True)
class StoredSegment:
    """Some clips of one media file on their way to the graph."""

    name: str  # of the file in the dataset that their scores go to
    clip_ids: list[str]
    bytes: int
    message: pa.Table
    source_ids: tuple[str, ...] = ()
    rows: tuple[dict[str, Any], ...] = ()


class Unscored:
    """The clips that lack scores.

    Attributes:
        parts: what they lack, and how many there are of each kind.
        all: clips of the dataset, or those of them that the decision keeps.
        left_out: how many clips lack scores and cannot get them: because of a `gate`, without their `media`, or
            `undecided`, which came after the decision.
        stale: how many of the clips in `parts` have a score that saw another crop or time range.
    """

    def __init__(
        self,
        dataset: Dataset,
        wanted: Mapping[str, Measure],
        decision: pa.Table | Iterable[pa.Table] | None,
        most_bytes: int,
        schema: pa.Schema = CLIPS,
        *,
        crop_limit: float | None = None,
        with_stale: bool = False,
        only: Only = None,
        again: pa.Table | None = None,
    ) -> None:
        """Look at all clips.

        Args:
            wanted: what measures each column.
            decision: `clip_id` and `keep`, whole or in parts, where only the clips that it keeps are to be scored.
            most_bytes: of a segment.
            schema: with the columns of users' scorers, which the dataset may not have yet.
            crop_limit: of the decision whose crops the scorers are to see.
            with_stale: a score that saw another crop or time range counts as lacking, and so does a bad answer.
            only: leave all other clips alone.
            again: only the clips with these `clip_id` count, and they lack all that is wanted. Their scorers find the
                table's other columns in their rows.
        """
        self._dataset, self._wanted, self._most_bytes = dataset, wanted, most_bytes
        self.crop_limit = crop_limit
        self._schema = merged_schema([dataset.clip_schema(), schema])
        self._checked = [score for score in recorded(self._schema) if with_stale and score in wanted]
        self._with_stale, self._corrections = with_stale, CorrectedRows(dataset)
        self._only, self._again = only, again
        self._with_typed_caption = Edits(dataset).refresh().captions()["clip_id"] if only == "uncaptioned" else None
        decided = [decision] if isinstance(decision, pa.Table) else decision
        self._decision = None if decided is None else RowsByFile(dataset, decided)
        self._sources = current_sources(dataset, ["frames"])
        self._media = dataset.media.names()
        self.all = self.stale = 0
        self.left_out: Counter[str] = Counter()
        parts: dict[int, Part] = {}
        videos = [np.empty(0, np.uint64)]
        for table, lacks, left_out in self._tables():
            videos.append(np.unique(id_numbers(table["source_id"])[lacks > 0]))
            if stale := self._stale_scores(table):
                self.stale += int((np.any(list(stale.values()), axis=0) & (lacks > 0)).sum())
            self.all += table.num_rows
            self.left_out.update(left_out)
            sizes = table["media_size"].to_numpy()
            for code in np.unique(lacks[lacks > 0]).tolist():
                part = parts.setdefault(code, Part(self._columns(code)))
                part.clips += int((lacks == code).sum())
                part.bytes += int(sizes[lacks == code].sum())
        self._videos = np.concatenate(videos)
        self.parts = [parts[code] for code in sorted(parts)]

    def segments(self, part: Part, across_sources: bool = False) -> Iterator[StoredSegment]:
        """The clips of a part, a few of one source and media file at a time.

        `across_sources`: small sources, which share a media file, share batches too. That is faster, but the last bits
        of a network's output depend on its batch. It is for expensive models, so a small part still makes several
        segments: progress is known, and work is saved, only when one is done.
        """
        few = max(_FEWEST_AT_ONCE, -(-part.clips // _PROGRESS_STEPS))
        most_clips = min(few, _CLIPS_AT_ONCE) if across_sources else _CLIPS_AT_ONCE
        same = ("media_file",) if across_sources else ("media_file", "source_id")
        code = sum(1 << place for place, column in enumerate(self._wanted) if column in part.columns)
        left_out = {"gate", "copy_signature", *written_columns(part.columns)}  # no old value stays
        if not any("embedding" in self._wanted[column].inputs for column in part.columns):
            left_out.add("embedding")  # most of a row's bytes
        if self._again is not None:
            left_out.difference_update(self._again.column_names)
        sent = [name for name in self._schema.names if name not in left_out]
        for table, lacks, _ in self._tables(tuple(sent), self._videos):
            bad_before = np.any([is_bad_answer(table[f"{column}_error"]) for column in part.columns], axis=0)
            table = table.select([*sent, "film_frames"]).append_column("bad_before", pa.array(bad_before))
            held: list[dict[str, Any]] = []
            size = 0
            batches = table.filter(pa.array(lacks == code)).to_batches(_CLIPS_AT_ONCE)
            for row in (row for batch in batches for row in batch.to_pylist()):
                more = row["media_size"]
                full = size + more > self._most_bytes or len(held) == most_clips
                if held and (full or any(row[name] != held[0][name] for name in same)):
                    yield _segment(held, self._schema)
                    held, size = [], 0
                held.append(row | {JOB_FINDINGS: self._corrections.job_findings.get(row["clip_id"])})
                size += more
            if held:
                yield _segment(held, self._schema)

    def by_source(self, segment: StoredSegment) -> list[StoredSegment]:
        """The same clips, in a segment for each source."""
        sources = dict.fromkeys(segment.source_ids)
        return [_packed([row for row in segment.rows if row["source_id"] == each], self._schema) for each in sources]

    def models(self, part: Part, choices: Mapping[str, Choice]) -> dict[str, Choice]:
        """The choices that a part needs."""
        roles = roles_of(part.columns, self._wanted, choices)
        return {role: choice for role, choice in choices.items() if role in roles}

    def failed(self, segment: StoredSegment, part: Part, reason: str) -> pa.Table:
        """What is stored of a segment that could not be scored."""
        models = {f"{column}_model": self._wanted[column].model for column in part.columns}
        row = models | {f"{column}_error": reason for column in part.columns}
        schema = pa.schema([self._schema.field(name) for name in ("clip_id", *written_columns(part.columns))])
        return pa.Table.from_pylist([row | {"clip_id": clip_id} for clip_id in segment.clip_ids], schema)

    def _batches(self, columns: list[str], videos: np.ndarray | None) -> Iterator[tuple[pa.Table, pa.Table | None]]:
        """Yield the stored rows, each batch with the decision's rows of its file."""
        for name in self._dataset.part_files("clips"):
            decided, rows = None if self._decision is None else self._decision.of(name), None
            if videos is not None:
                rows = np.isin(id_numbers(self._dataset.clip_part(name, ["source_id"])["source_id"]), videos)
            for table in read_batches(self._dataset.storage, [name], columns, self._schema, rows):
                yield table, decided

    def _tables(
        self, more: tuple[str, ...] = (), videos: np.ndarray | None = None
    ) -> Iterator[tuple[pa.Table, np.ndarray, Counter[str]]]:
        """The clips that count; for each the columns that it lacks and can get, bit k for the k-th of `wanted`; and
        `left_out` of these clips. `videos`: only the clips of those with these `id_numbers`."""
        columns = [*_LOOKED_AT, *read_columns(self._wanted), *columns_to_read(self._checked), *more]
        columns += _CAPTIONS if self._only == "uncaptioned" else ()
        columns += CHECKED_COLUMNS if self._only == "flawed-captions" else ()
        for table, decided in self._batches(columns, videos):
            table = self._corrections.applied(table)
            table = self._to_score_again(self._asked_for(self._committed(table)))
            left_out, dropped = Counter[str](), np.zeros(table.num_rows, bool)
            if decided is not None:
                ids, keep = (each.combine_chunks() for each in decided.select(["clip_id", "keep"]))
                places = pc.index_in(table["clip_id"], value_set=ids)
                left_out["undecided"] = places.null_count
                kept = np.asarray(pc.fill_null(keep.take(places.combine_chunks()), False))
                # A correction may have removed the flaw for which a clip was dropped.
                with_corrected = self._with_stale and self._only != "uncaptioned"
                counts = kept | (np.asarray(table[CORRECTION].is_valid()) & with_corrected)
                table, dropped = table.filter(counts), ~kept[counts]
            lacks = np.zeros(table.num_rows, np.int64 if len(self._wanted) < 64 else object)
            gates, stopped = pc.replace_substring(table["gate"], ".", "_"), np.array(pc.is_valid(table["gate"]))
            stale = self._stale_scores(table)
            to_renew = self._with_bad_answers(table, stale)
            for place, (column, missing) in enumerate(lacking(table, self._wanted, to_renew).items()):
                if column == "copy_signature" and self._only != "old-fingerprints":
                    missing &= ~_has_old_fingerprint(table)
                lacks |= (missing & (~dropped | stale.get(column, False))).astype(lacks.dtype) << place
                stopped &= ~(missing & np.asarray(pc.fill_null(pc.equal(gates, column), False)))  # by an outdated value
            there = pa.array([name for name in pc.unique(table["media_file"]).to_pylist() if name in self._media])
            reasons = {
                "gate": stopped,
                "media": ~np.asarray(pc.is_in(table["media_file"], value_set=there.cast(pa.string()))),
            }
            for reason, cannot in reasons.items():
                left_out[reason] = int((cannot & (lacks > 0)).sum())
                lacks[cannot] = 0
            yield table, lacks, left_out

    def _asked_for(self, table: pa.Table) -> pa.Table:
        if self._only == "corrected":
            return table.filter(table[CORRECTION].is_valid())
        if self._only == "old-fingerprints":
            return table.filter(_has_old_fingerprint(table))
        if self._only == "flawed-captions":
            return table.filter(np.any(list(unrepaired(table).values()), axis=0))
        if self._with_typed_caption is None:
            return table
        has_caption = pc.is_in(table["clip_id"], value_set=self._with_typed_caption.cast(pa.string()))
        for name in _CAPTIONS:
            has_caption = pc.or_(has_caption, pc.not_equal(table[name].fill_null(""), ""))
        return table.filter(pc.invert(has_caption))

    def _to_score_again(self, table: pa.Table) -> pa.Table:
        if self._again is None:
            return table
        places = pc.index_in(table["clip_id"], value_set=self._again["clip_id"].combine_chunks())
        table, given = table.filter(places.is_valid()), self._again.take(places.drop_null())
        replaced = {f"{column}_model": pa.nulls(table.num_rows, pa.string()) for column in self._wanted}
        replaced |= {name: given[name] for name in given.column_names}
        return pa.table([replaced.get(name, table[name]) for name in table.column_names], table.schema)

    def _committed(self, table: pa.Table) -> pa.Table:
        """The clips whose sources count, with the `film_frames` of these."""
        sources = of_sources(self._sources, "sources", pc.unique(table["source_id"]))
        sources = sources.filter(pc.field("status") == "ok")
        places = pc.index_in(table["source_id"], value_set=sources["source_id"].combine_chunks())
        return table.append_column("film_frames", sources["frames"].take(places)).filter(pc.is_valid(places))

    def _stale_scores(self, table: pa.Table) -> dict[str, np.ndarray]:
        found = stale_scores(table, self._checked, self.crop_limit) if self._with_stale else {}
        return {score: stale for score, stale in found.items() if score in self._wanted}

    def _with_bad_answers(self, table: pa.Table, stale: Mapping[str, np.ndarray]) -> Mapping[str, np.ndarray]:
        """Add the answers to ask for again. A resumed job leaves them alone, since most would come out the same."""
        if not self._with_stale:
            return stale
        flawed = unrepaired(table) if self._only == "flawed-captions" else {}
        return {
            column: is_bad_answer(table[f"{column}_error"]) | stale.get(column, False) | flawed.get(column, False)
            for column in self._wanted
        }

    def _columns(self, code: int) -> tuple[str, ...]:
        return tuple(column for place, column in enumerate(self._wanted) if code >> place & 1)


def _has_old_fingerprint(clips: pa.Table) -> np.ndarray:
    return np.asarray(pc.and_(clips["fingerprint_model"].is_valid(), clips["copy_signature_model"].is_null()), bool)


def _segment(rows: list[dict[str, Any]], schema: pa.Schema) -> StoredSegment:
    for row in rows:
        if correction := correction_of(row):
            row["clip_id"] = scoring_id(row["clip_id"], correction.key)
    return _packed(rows, schema)


def _packed(rows: list[dict[str, Any]], schema: pa.Schema) -> StoredSegment:
    source, first = rows[0]["source_id"], rows[0]["clip_id"]
    name = f"clips/{SCORED}{source}-{first}.parquet"
    note = {"source_id": source, "index": 0}
    note["source_frames"] = {row["source_id"]: row["film_frames"] for row in rows}
    note["bad_before"] = sum(row["bad_before"] for row in rows)
    note[JOB_FINDINGS] = {row["clip_id"]: row[JOB_FINDINGS] for row in rows if row[JOB_FINDINGS]}
    clips = pack(Segment(source, 0, [FinishedClip(row, b"", b"") for row in rows], schema))
    return StoredSegment(
        name=name,
        clip_ids=[row["clip_id"] for row in rows],
        bytes=sum(row["media_size"] for row in rows),
        message=message("segment", name, note, clips),
        source_ids=tuple(row["source_id"] for row in rows),
        rows=tuple(rows),
    )


# ----------------------------------------------------------------------------------------------------------------------
# Look up sources and clips of a dataset of any size. DuckDB holds the columns, and spills what exceeds its memory.


def current_sources(dataset: Dataset, columns: Sequence[str]) -> duckdb.DuckDBPyConnection:
    """A connection with the table `sources`: the rows that count, sorted by `source_id`. Raises OSError.

    They have `source_uri`, `source_id`, `status` and these columns. `committed` has the ids whose clips count.
    """
    with enough_room():
        return SourceFiles(dataset, columns=columns).con


class RowsByFile:
    """Rows about clips, divided by the file of `clips/` that has their `clip_id` after the corrections."""

    def __init__(self, dataset: Dataset, tables: Iterable[pa.Table]) -> None:
        """`tables`: at least one. Raises OSError."""
        self.parts, self._con = clip_parts(dataset), spilling()
        self._numbers = {name: number for number, part in enumerate(self.parts) for name in part.names}
        with enough_room():
            for table in tables:
                insert(self._con, "given", table)
            self._con.execute("CREATE TABLE placed (clip_id VARCHAR, file INTEGER)")
            for number, ids in enumerate(over_parts(ClipPart.read, self.parts, ["clip_id"], step="reading clips")):
                insert(self._con, "placed", ids, file=number)
            self._con.execute("CREATE TABLE divided AS FROM given JOIN placed USING (clip_id) ORDER BY file")
        self._con.execute("DROP TABLE given; DROP TABLE placed")

    def of(self, name: str) -> pa.Table:
        """Those of the part that has this file."""
        sql = f"SELECT * EXCLUDE (file) FROM divided WHERE file = {self._numbers[name]}"
        return self._con.sql(sql).to_arrow_table()


# ----------------------------------------------------------------------------------------------------------------------
# The clips whose transcript differs in language or script from the rest of their video.
#
# Only the stored rows show a whole video: its clips may be transcribed by several workers, and in several runs.

_COLUMNS = ["clip_id", "source_id", "duration_s", "speech", "transcript", "transcript_language", MATCHED_TO]
_FOUND = pa.schema([("clip_id", pa.string()), (MATCHED_TO, pa.string())])


def mismatched_clips(dataset: Dataset, model: str) -> pa.Table:
    """`clip_id` and `MATCHED_TO` of the clips that this model should transcribe again, as their video is written.

    A clip that was transcribed again has no vote, and is not named twice. So an interruption changes nothing.
    """
    found = []
    for _, rows in groupby(_spoken_clips(dataset, model), itemgetter("source_id")):
        clips = [(row, Writing.of(row["transcript"], row["transcript_language"])) for row in rows]
        votes = ((own, (row["speech"] or 0) * row["duration_s"]) for row, own in clips if row[MATCHED_TO] is None)
        if video := prevailing(votes):
            differing = (row for row, own in clips if own.differs_from(video) and row[MATCHED_TO] != str(video))
            found += [{"clip_id": row["clip_id"], MATCHED_TO: str(video)} for row in differing]
    return pa.Table.from_pylist(found, _FOUND)


def _spoken_clips(dataset: Dataset, model: str) -> Iterator[dict[str, Any]]:
    """Those of one source are consecutive, also across files."""
    corrections = CorrectedRows(dataset)
    is_spoken = (pc.field("transcript_model") == model) & pc.field("transcript_language").is_valid()
    for name in dataset.part_files("clips"):
        clips = corrections.applied(dataset.clip_part(name, [*_COLUMNS, "transcript_model"]))
        yield from clips.filter(is_spoken & pc.field("transcript").is_valid()).to_pylist()
