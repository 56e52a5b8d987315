"""The tasks' side of `pipelines.store.duplicates`: what it needs to know of each clip, and what it writes."""

import zlib
from collections.abc import Callable, Sequence
from itertools import chain

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CLIPS
from curation.dataset.storage import Storage
from curation.decisions.copy_merits import is_mute
from curation.scorers.duplicates.fingerprint_format import COPY, SAME
from curation.scorers.duplicates.groups import threshold_of
from pipelines.catalog.tables.files import read_columns
from pipelines.store._similar import SIGNATURES, Space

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
