"""Near-duplicates of a whole dataset: the columns that compaction adds to the clips.

    near_duplicate        similarity to the most similar clip that ranks before this one (audible, longer, larger)
    nearest_clip          that clip
    nearest_match         what the signatures say of it; a copy comes before any clip that is only similar
    duplicate_of          where the similarity reaches the threshold: the clip that is kept instead
    near_duplicate_error  for a clip whose embedding or fingerprint failed

The similarity is the cosine of the image embeddings, or at least `COPY` for a copy that the signatures show. It
depends on every clip of the dataset, so it is filled in when all sources are committed. The columns are the only state:
in a large dataset, only new clips and those whose nearest clip has gone are searched for again. Tasks read the files
and compare the vectors. The driver ranks the clips and joins the matches in DuckDB, whose memory is bounded.

In a large dataset, the clips of an addition rank after all earlier ones. So a match is noted in the new clip's row, and
the older files stay as they are. `nearest_by` records the addition. The rule `copies` keeps the best copy either way.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import chain

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CLIPS
from curation.scorers.duplicates import neighbours
from curation.scorers.duplicates.fingerprint import as_similarity
from curation.scorers.duplicates.groups import COPY, COPY_MATCH, PARTIAL_MATCH, SAME, threshold_of
from curation.scorers.duplicates.signature import CERTAIN
from curation.storage.storage import Storage
from curation.storage.store_cache import afresh, as_listed
from pipelines.catalog.dataset import Dataset, is_compacted
from pipelines.catalog.tables.change import Complete, new_values, unchanged
from pipelines.catalog.tables.files import read_columns
from pipelines.catalog.tables.source_files import SourceFiles
from pipelines.catalog.tables.spill import enough_room, insert, number
from pipelines.catalog.tables.tasks import wide_tasks
from pipelines.catalog.verdicts.copies import is_mute
from pipelines.spec import Spec
from pipelines.store._similar import SIGNATURES, Batch, Show, Space, matches

_DIGITS = 4  # so that the last bits of a matrix product do not show in the dataset
_LIVE_FILES = 256  # of one task; each has one segment

# Segments of a source that is stored already are those of a copy, which the compaction drops.
_CLIPS = """
    CREATE VIEW clips AS SELECT facts.rowid AS row, * FROM facts SEMI JOIN committed USING (source_id)
    WHERE batch < {stored} OR source_id NOT IN (SELECT source_id FROM facts WHERE batch < {stored} AND {has_segments})
"""
_NAMED_AND_GONE = """
    SELECT count(*) FROM (SELECT unnest([nearest_clip, duplicate_of]) AS clip_id FROM clips WHERE is_compared)
    ANTI JOIN (FROM clips WHERE is_compared) USING (clip_id) WHERE clip_id IS NOT NULL
"""
# Only the columns that are looked up by rank are sorted: whole rows take twice as long.
_RANKED = """
    CREATE TABLE ranks AS SELECT row_number() OVER () - 1 AS rank, * FROM (
        SELECT row, clip_id, is_changed, threshold, if({is_small}, 0, coalesce(addition, {addition})) AS ranked_with
        FROM clips WHERE is_compared
        ORDER BY is_embedded DESC, ranked_with, is_mute, length DESC, pixels DESC, clip_id
    );
    CREATE VIEW ranked AS SELECT rank, ranked_with, facts.* FROM facts JOIN ranks ON facts.rowid = ranks.row
"""
# A small dataset is compared anew, so that it does not depend on the order in which its videos came.
_KNOWN = """
    CREATE TABLE known AS
    SELECT own.batch, own.place, own.rank, (hash(own.source_id) >> 1)::BIGINT AS source, own.embedding, own.fingerprint,
        own.copy_signature, (hash(own.source_id, own.shot) >> 1)::BIGINT AS shot, own.nearest_match AS kind,
        nearest.rank AS other, own.near_duplicate AS cosine,
        own.nearest_clip IS NOT NULL AND coalesce(nearest.is_changed OR nearest.rank >= own.rank, true) AS is_lost,
        own.is_changed OR is_lost OR {is_small} AS is_new,
        own.is_changed OR {is_small} OR (is_lost AND (nearest.rank IS NOT NULL OR own.near_duplicate >= {copy}))
            AS may_be_copy
    FROM ranked own LEFT JOIN ranks nearest ON own.nearest_clip = nearest.clip_id
    ORDER BY own.batch, own.place;
    CREATE TABLE found AS SELECT rank, other, cosine, cosine AS rounded, kind, 0 AS step FROM known
    WHERE NOT is_new AND other IS NOT NULL
"""
# After a mere removal, a better match for another clip is one that the approximate search had missed. Taking it would
# change verdicts, and rewrite files, that have nothing to do with the removed video.
_ONLY_LOST = """
    DELETE FROM found WHERE step > 0 AND rank NOT IN (SELECT rank FROM known WHERE is_new)
    AND NOT EXISTS (FROM ranks WHERE is_changed)
"""
_BEST = f"""
    CREATE TABLE best AS SELECT rank, other, kind, max(rounded) OVER (PARTITION BY rank) AS rounded FROM found
    QUALIFY row_number() OVER (PARTITION BY rank ORDER BY kind = '{COPY_MATCH}' DESC NULLS LAST, cosine DESC, step) = 1;
    CREATE TABLE copies AS SELECT rank, other AS kept FROM best JOIN ranks USING (rank) WHERE rounded >= threshold;
    DROP TABLE found;
    DROP TABLE known
"""
_COPIES_OF_COPIES = "SELECT count(*) FROM copies own SEMI JOIN copies further ON own.kept = further.rank"
_FOLLOW_COPIES = """
    CREATE OR REPLACE TABLE copies AS SELECT own.rank, coalesce(further.kept, own.kept) AS kept
    FROM copies own LEFT JOIN copies further ON own.kept = further.rank
"""
_NEW_VALUES = """
    CREATE TABLE new_values AS
    SELECT own.source_id, own.clip_id, if(own.has_error, NULL, coalesce(best.rounded, 0)) AS similarity,
        kept.clip_id AS kept_id, nearest.clip_id AS nearest_id, best.kind, own.ranked_with AS addition
    FROM ranked own LEFT JOIN best USING (rank) LEFT JOIN copies USING (rank)
    LEFT JOIN ranks nearest ON best.other = nearest.rank LEFT JOIN ranks kept ON copies.kept = kept.rank
    WHERE own.is_changed OR own.is_stale OR own.near_duplicate IS DISTINCT FROM similarity
        OR own.duplicate_of IS DISTINCT FROM kept_id OR own.nearest_clip IS DISTINCT FROM nearest_id
        OR own.nearest_match IS DISTINCT FROM best.kind OR own.addition != own.ranked_with
    UNION ALL SELECT source_id, clip_id, NULL, NULL, NULL, NULL, NULL FROM clips WHERE is_stale AND NOT is_compared
    ORDER BY source_id
"""
_APART = {"embedding": "-1", "copy_signature": "shot", "fingerprint": "if(copy_signature IS NULL, source, 0)"}
"""Clips with the same such number, unless it is -1, are not compared. The parts of a shot are different footage, and
fingerprints only stand in where a clip has no signature."""
_SEARCHED = {"embedding": "is_new", "copy_signature": "may_be_copy", "fingerprint": "is_new"}
"""A clip that was no copy of any does not become one when its nearest clip is removed."""
_WITHOUT_SIGNATURE = "SELECT count(fingerprint) FROM known WHERE copy_signature IS NULL"


def near_duplicates_of(spec: Spec, dataset: Dataset, *, show: Show = lambda *_: None) -> Complete:
    """What `compact` calls for every table of clips. Does nothing where the job has neither embeddings nor
    fingerprints, or wants none of this."""
    with enough_room(), afresh():  # its tasks write files for each other
        return _find(dataset, "similarity" in spec.choices(), show) if spec.models.near_duplicates else unchanged


@dataclass(frozen=True)
class _Batches(Sequence[Batch]):
    """The files with the clips that have vectors of one model, each fetched when it is asked for."""

    con: duckdb.DuckDBPyConnection
    files: list[list[str]]
    rows: list[int]
    space: Space
    model: int

    def __len__(self) -> int:
        return len(self.files)

    def __getitem__(self, batch: int) -> Batch:  # type: ignore[override]
        files, rows = self.files[batch], self.rows[batch]
        column = self.space.column
        selected = f"place, rank, {_APART[column]} AS apart, {_SEARCHED[column]} AS is_home"
        sql = f"SELECT {selected} FROM known WHERE batch = ? AND {column} = ?"
        known = self.con.execute(sql, [batch, self.model]).fetchnumpy()
        rank, source, home = np.full(rows, -1), np.full(rows, -1), np.zeros(rows, bool)
        rank[known["place"]], home[known["place"]] = known["rank"], known["is_home"]
        source[known["place"]] = known["apart"]
        return Batch(files, rank, source, home)


def _find(dataset: Dataset, embeds: bool, show: Show) -> Complete:
    with as_listed():
        names = dataset.part_files("clips")
        if not names:
            return unchanged
        con = SourceFiles(dataset).con
    stored, live = [name for name in names if is_compacted(name)], [name for name in names if not is_compacted(name)]
    files = [[name] for name in stored] + [live[at : at + _LIVE_FILES] for at in range(0, len(live), _LIVE_FILES)]
    rows = list[int]()
    for table in wide_tasks(facts, ((dataset.storage.uri, some) for some in files)):
        insert(con, "facts", table, batch=len(rows))
        rows.append(len(table))
    con.execute(_CLIPS.format(stored=len(stored), has_segments=bool(live)))
    if not _has_work(con, embeds):
        return unchanged
    is_small = number(con, "SELECT count_if(is_compared) FROM clips") <= neighbours.EXACT_UP_TO
    con.execute(_RANKED.format(is_small=is_small, addition=number(con, "SELECT max(addition) + 1 FROM clips")))
    con.execute(_KNOWN.format(is_small=is_small, copy=COPY - 10**-_DIGITS))
    step = 0
    for space in SPACES:  # only vectors of one model are comparable
        if space.column == "fingerprint" and not number(con, _WITHOUT_SIGNATURE):
            continue
        counts = f"count(*), count_if({_SEARCHED[space.column]})"
        sql = f"SELECT {space.column} AS model, {counts} FROM known GROUP BY model ORDER BY model"
        for model, clips, homes in (row for row in con.execute(sql).fetchall() if row[0] is not None):
            for found in matches(dataset.storage, space, _Batches(con, files, rows, space, model), clips, homes, show):
                insert(con, "found", _as_table(found, space), step=(step := step + 1))
    con.execute(_ONLY_LOST)
    con.execute(_BEST)
    while number(con, _COPIES_OF_COPIES):
        con.execute(_FOLLOW_COPIES)
    con.execute(_NEW_VALUES)
    con.execute("DROP VIEW clips; DROP VIEW ranked; DROP TABLE facts; DROP TABLE ranks; DROP TABLE best")
    con.execute("DROP TABLE rows; DROP TABLE committed; DROP TABLE copies")
    return new_values(con, with_values)


def _has_work(con: duckdb.DuckDBPyConnection, embeds: bool) -> bool:
    """False if every clip has its columns from its vectors, and every clip that they name is still there."""
    sql = "SELECT bool_or(has_fingerprint), bool_or(is_stale) FROM clips WHERE is_compared"
    ((fingerprints, is_stale),) = con.execute(sql).fetchall()
    return bool((embeds or fingerprints) and (is_stale or number(con, _NAMED_AND_GONE)))


def _as_table(found: np.ndarray, space: Space) -> pa.Table:
    cosine = as_similarity(found["cosine"]) if space.column == "fingerprint" else found["cosine"]
    cosine = np.minimum(1, cosine).astype(np.float32)
    columns = {"rank": found["rank"], "other": found["other"], "cosine": cosine, "rounded": np.round(cosine, _DIGITS)}
    kinds = pa.nulls(len(found), pa.string())
    if space == SIGNATURES:
        kinds = pa.array(np.where(cosine >= CERTAIN, COPY_MATCH, PARTIAL_MATCH), pa.string())
    return pa.table({name: np.ascontiguousarray(values) for name, values in columns.items()} | {"kind": kinds})


# ----------------------------------------------------------------------------------------------------------------------
# The tasks' side of `pipelines.store.duplicates`: what it needs to know of each clip, and what it writes.

SPACES = (Space("embedding", 3, 0.0), Space("fingerprint", 1, SAME), SIGNATURES)
_FOUND = {
    "near_duplicate": "similarity",
    "duplicate_of": "kept_id",
    "nearest_clip": "nearest_id",
    "nearest_match": "kind",
}
"""The columns that depend on other clips, and what the driver calls their new values."""
_READ = (
    *("clip_id", "source_id", "duration_s", "width", "height", "picture_area", "gate", "embedding_scored_on"),
    *("shot", "has_audio", "silence", *_FOUND, "near_duplicate_error", "near_duplicate_model", "nearest_by"),
    *(f"{space.column}_{what}" for space in SPACES for what in ("model", "error")),
)
_BEFORE_ADDITION = " addition "
_NONE = pa.scalar(None, pa.string())


def facts(root: str, files: Sequence[str]) -> pa.Table:
    """A row for each of these files' rows, without vectors.

    `is_changed`: its vectors are not those that were compared. `is_stale`: its columns do not follow from its vectors.
    `embedding`, `fingerprint`, `copy_signature`: a number for the model, where the clip has such a vector.
    `addition`: the one that brought it, or null if it has never been compared.
    """
    storage = Storage(root)
    tables = chain.from_iterable(storage.each(lambda name: list(read_columns(storage, name, _READ)), files))
    clips = pa.concat_tables([CLIPS.empty_table().select(_READ), *tables]).combine_chunks()
    ending = pc.extract_regex(clips["nearest_by"], rf"{_BEFORE_ADDITION}(?P<number>\d+)$")
    addition = pc.struct_field(ending, "number").cast(pa.int32()).fill_null(0)
    own = _own_columns(clips, addition)
    differs = {name: np.asarray(pc.not_equal(own[name].fill_null(""), clips[name].fill_null(""))) for name in own}
    has_fingerprint = np.asarray(pc.is_valid(clips["fingerprint_model"]))  # without one, releases wrote no `nearest_by`
    is_stale = differs["near_duplicate_model"] | differs["near_duplicate_error"]
    columns = {name: clips[name] for name in ("clip_id", "source_id", "shot", *_FOUND)} | {
        "place": np.arange(len(clips), dtype=np.int32),
        "addition": pc.if_else(pc.is_valid(clips["near_duplicate_model"]), addition, None),
        "is_compared": pc.is_valid(own["near_duplicate_model"]),
        "is_changed": differs["nearest_by"] | differs["near_duplicate_error"],
        "is_stale": is_stale | (differs["nearest_by"] & has_fingerprint),
        "has_fingerprint": has_fingerprint,
        "has_error": pc.is_valid(own["near_duplicate_error"]),
        "threshold": _by_model(clips["embedding_model"], threshold_of, pa.float32()).fill_null(COPY),
        "is_embedded": pc.is_valid(clips["embedding_model"]),  # those that the cheap filters dropped are not
        "is_mute": is_mute(clips),
        "length": pc.round(clips["duration_s"], 1),  # a copy's differs by a frame
        "pixels": pc.multiply(pc.fill_null(clips["picture_area"], 1), pc.multiply(clips["width"], clips["height"])),
    }
    for space in SPACES:
        is_usable = pc.and_(pc.is_null(own["near_duplicate_error"]), pc.is_null(clips[f"{space.column}_error"]))
        models = pc.if_else(is_usable, clips[f"{space.column}_model"], _NONE)
        columns[space.column] = _by_model(models, _space_number, pa.uint32())
    return pa.table(columns)


def with_values(values: pa.Table, clips: pa.Table) -> pa.Table:
    """The clips, with all columns of deduplication renewed in those that `values` has."""
    places = pc.index_in(clips["clip_id"], values["clip_id"].combine_chunks())
    found = {column: values[name].take(places) for column, name in _FOUND.items()}
    for name, new in (found | _own_columns(clips, values["addition"].take(places))).items():
        column = pc.if_else(pc.is_valid(places), new.cast(CLIPS.field(name).type), clips[name])
        clips = clips.set_column(clips.schema.get_field_index(name), CLIPS.field(name), column)
    return clips


def _own_columns(clips: pa.Table, addition: pa.ChunkedArray) -> dict[str, pa.ChunkedArray]:
    """The columns that follow from a clip's own row. They are null in a clip that is not compared."""
    # A clip that a gate stopped is never exported, so it cannot stand for its copies.
    ungated = pc.if_else(pc.is_valid(clips["gate"]), _NONE, clips["fingerprint_model"])
    model = pc.coalesce(clips["embedding_model"], ungated)
    error = pc.if_else(pc.is_valid(clips["embedding_model"]), clips["embedding_error"], clips["fingerprint_error"])
    *models, signature = (pc.fill_null(clips[f"{space.column}_model"], "") for space in SPACES)
    crop = pc.fill_null(clips["embedding_scored_on"], "")  # with another one, the same model gives another vector
    by = pc.utf8_trim_whitespace(pc.binary_join_element_wise(*models, crop, signature, " "))
    with_addition = pc.binary_join_element_wise(by, addition.cast(pa.string()), _BEFORE_ADDITION)
    by = pc.if_else(pc.greater(addition.fill_null(0), 0), with_addition, by)
    columns = {"near_duplicate_model": model, "near_duplicate_error": error, "nearest_by": by}
    return {name: pc.if_else(pc.is_valid(model), column, _NONE) for name, column in columns.items()}


def _space_number(model: str) -> int:
    """Return the same number for models whose vectors can be compared, as both versions of the signature can."""
    name = SIGNATURES.column if model.startswith(SIGNATURES.column) else model
    return zlib.crc32(name.encode())


def _by_model(models: pa.ChunkedArray, value_of: Callable[[str], float], kind: pa.DataType) -> pa.ChunkedArray:
    names = pc.unique(models).drop_null()
    return pa.array(map(value_of, names.to_pylist()), kind).take(pc.index_in(models, names))
