"""Near-duplicates of a whole dataset: the columns that compaction adds to the clips.

    near_duplicate        similarity to the most similar clip that ranks before this one (longer, then larger)
    nearest_clip          that clip
    duplicate_of          where the similarity reaches the threshold: the clip that is kept instead
    near_duplicate_error  for a clip whose embedding or fingerprint failed

The similarity is the cosine of the image embeddings, or at least `COPY` for a copy that the fingerprints show. It
depends on every clip of the dataset, so it is filled in when all sources are committed. The columns are the only state:
in a large dataset, only new clips and those whose nearest clip has gone are searched for again. The driver holds a few
hundred bytes a clip, and no vectors.
"""

from collections.abc import Iterator, Sequence
from itertools import chain

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CLIPS
from curation.dataset.storage import Storage
from curation.scorers.duplicates import neighbours
from curation.scorers.duplicates.fingerprint import COPY, SAME, as_similarity
from curation.scorers.duplicates.groups import threshold_of
from pipelines.catalog.dataset import Dataset
from pipelines.job.spec import Spec
from pipelines.job.store._similar import Batch, Show, Space, matches, read_columns
from pipelines.job.store.commit import Complete, _is_compacted
from workers.tasks import each

_COLUMNS = (
    "near_duplicate",
    "near_duplicate_error",
    "near_duplicate_model",
    "duplicate_of",
    "nearest_clip",
    "nearest_by",
)
_SPACES = (Space("embedding", 3, 0.0), Space("fingerprint", 1, SAME))
_READ = (
    *("clip_id", "source_id", "duration_s", "width", "height", "picture_area", "gate", *_COLUMNS),
    "embedding_scored_on",
    *(f"{space.column}_{what}" for space in _SPACES for what in ("model", "error")),
)
_DIGITS = 4  # so that the last bits of a matrix product do not show in the dataset
_LIVE_FILES = 256  # of one task; each has one segment
_NONE = pa.scalar(None, pa.string())


def near_duplicates_of(spec: Spec, dataset: Dataset, *, show: Show = lambda *_: None) -> Complete:
    """What `compact` calls for every table of clips. Does nothing where the job has neither embeddings nor
    fingerprints, or wants none of this."""
    found = _find(dataset, "similarity" in spec.choices(), show) if spec.models.near_duplicates else None

    def complete(clips: pa.Table) -> pa.Table:
        if found is None or not clips.num_rows:
            return clips
        ends = pc.min_max(clips["source_id"])  # a compaction goes through the sources in order: few rows are looked up
        near = found.filter((pc.field("source_id") >= ends["min"]) & (pc.field("source_id") <= ends["max"]))
        near = near.combine_chunks()
        places = pc.index_in(clips["clip_id"], value_set=near["clip_id"].combine_chunks()).combine_chunks()
        for name in _COLUMNS:
            column = near[name].take(places)
            clips = clips.set_column(clips.schema.get_field_index(name), CLIPS.field(name), column)
        return clips

    return complete


def _find(dataset: Dataset, embeds: bool, show: Show) -> pa.Table | None:
    """Ids and the columns of every clip that has been looked at; None if they are up to date."""
    files = _batches(dataset.part_files("clips"))
    tables = list(each(_facts, ((dataset.storage.uri, some) for some in files)))
    if not tables:
        return None
    clips = _ranked(pa.concat_tables(tables), dataset.committed_ids())
    fingerprints = clips["fingerprint_model"].null_count < len(clips)
    if not (embeds or fingerprints) or _is_current(clips):
        return None
    cosine, other, new = _known(clips)
    source = np.asarray(pc.dictionary_encode(clips["source_id"].combine_chunks()).indices, np.int64)
    ends = np.cumsum([len(table) for table in tables])
    rank_of = np.full(ends[-1], -1)  # by row of the files
    for space, members in _spaces(clips):
        rank_of[clips["row"]] = np.where(members, np.arange(len(clips)), -1)
        copies = space.column == "fingerprint"  # two clips of one source are different footage
        batches = [
            Batch(some, rank, source[rank] if copies else np.full(len(rank), -1), new[rank] & (rank >= 0))
            for some, rank in zip(files, np.split(rank_of, ends[:-1]), strict=True)
        ]
        for found in matches(dataset.storage, space, batches, show):
            found = np.sort(found, order=["cosine", "other"], kind="stable")  # of a clip's matches the last one stays
            value = np.minimum(1, as_similarity(found["cosine"]) if copies else found["cosine"])
            better = value > cosine[found["rank"]]
            cosine[found["rank"][better]], other[found["rank"][better]] = value[better], found["other"][better]
    return _columns(clips, np.round(cosine, _DIGITS), other)


def _batches(names: list[str]) -> list[list[str]]:
    live = [name for name in names if not _is_compacted(name)]
    some = [live[start : start + _LIVE_FILES] for start in range(0, len(live), _LIVE_FILES)]
    return [*([name] for name in names if _is_compacted(name)), *some]


def _facts(root: str, files: Sequence[str]) -> pa.Table:
    storage = Storage(root)
    tables = chain.from_iterable(storage.each(lambda name: list(read_columns(storage, name, _READ)), files))
    return pa.concat_tables([CLIPS.empty_table().select(_READ), *tables]).combine_chunks()


def _ranked(clips: pa.Table, committed: set[str]) -> pa.Table:
    """The clips that have been looked at, in the order of preference, with their `row` in the files and with the
    `model`, `error` and `by` that their columns must have."""
    embedded = pc.is_valid(clips["embedding_model"])
    # A clip that a gate stopped is never exported, so it cannot stand for its copies.
    model = pc.coalesce(
        clips["embedding_model"], pc.if_else(pc.is_valid(clips["gate"]), _NONE, clips["fingerprint_model"])
    )
    models = [pc.fill_null(clips[f"{space.column}_model"], "") for space in _SPACES]
    crop = pc.fill_null(clips["embedding_scored_on"], "")  # with another one, the same model gives another vector
    pixels = pc.multiply(pc.fill_null(clips["picture_area"], 1), pc.multiply(clips["width"], clips["height"]))
    more = {
        "row": pa.array(np.arange(len(clips))),
        "model": model,
        "error": pc.if_else(embedded, clips["embedding_error"], clips["fingerprint_error"]),
        "by": pc.utf8_trim_whitespace(pc.binary_join_element_wise(*models, crop, " ")),
        "embedded": embedded,  # those that the cheap filters dropped are not
        "length": pc.round(clips["duration_s"], 1),  # a copy's differs by a frame
        "pixels": pixels,
    }
    for name, column in more.items():
        clips = clips.append_column(name, column)
    counts = pc.and_(pc.is_valid(model), pc.is_in(clips["source_id"], pa.array(sorted(committed), pa.string())))
    order = [*((name, "descending") for name in ("embedded", "length", "pixels")), ("clip_id", "ascending")]
    return clips.filter(counts).sort_by(order)


def _same(clips: pa.Table, first: str, second: str) -> np.ndarray:
    return np.asarray(pc.equal(pc.fill_null(clips[first], ""), pc.fill_null(clips[second], "")))


def _is_current(clips: pa.Table) -> bool:
    """Whether every clip has its columns from its vectors, and every clip that they name is still there."""
    current = _same(clips, "model", "near_duplicate_model") & _same(clips, "error", "near_duplicate_error")
    current &= _same(clips, "by", "nearest_by") | np.asarray(pc.is_null(clips["fingerprint_model"]))  # as released
    named = pa.chunked_array([*clips["duplicate_of"].chunks, *clips["nearest_clip"].chunks], pa.string()).drop_null()
    return bool(current.all()) and pc.all(pc.is_in(named, clips["clip_id"])).as_py() is not False


def _known(clips: pa.Table) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """By rank: the similarity and the rank of the nearest clip as far as they still hold, and where they do not."""
    changed = ~(_same(clips, "by", "nearest_by") & _same(clips, "error", "near_duplicate_error"))
    other = np.array(pc.fill_null(pc.index_in(clips["nearest_clip"], clips["clip_id"]), -1), np.int64)
    lost = np.asarray(pc.is_valid(clips["nearest_clip"])) & ((other < 0) | changed[other])
    # A small dataset is compared anew, so that it does not depend on the order in which its videos came.
    new = changed | lost | (other >= np.arange(len(clips))) | (len(clips) <= neighbours.EXACT_UP_TO)
    cosine = np.asarray(pc.fill_null(clips["near_duplicate"], 0))
    return np.where(new, np.float32(0), cosine), np.where(new, -1, other), new


def _spaces(clips: pa.Table) -> Iterator[tuple[Space, np.ndarray]]:
    """Only vectors of one model are comparable."""
    for space in _SPACES:
        usable = pc.and_(pc.is_null(clips["error"]), pc.is_null(clips[f"{space.column}_error"]))
        models = pc.if_else(usable, clips[f"{space.column}_model"], _NONE)
        for model in sorted(pc.unique(models).drop_null().to_pylist()):
            yield space, np.asarray(pc.fill_null(pc.equal(models, model), False))


def _columns(clips: pa.Table, cosine: np.ndarray, other: np.ndarray) -> pa.Table:
    threshold = np.full(len(clips), COPY, np.float32)
    for model in pc.unique(clips["embedding_model"]).drop_null().to_pylist():
        threshold[np.asarray(pc.fill_null(pc.equal(clips["embedding_model"], model), False))] = threshold_of(model)
    duplicate = cosine >= threshold
    kept = np.where(duplicate, other, np.arange(len(clips)))
    while (kept[kept] != kept).any():  # the nearest clip may be a duplicate itself
        kept = kept[kept]
    ids = clips["clip_id"]
    columns = {
        "near_duplicate": pa.array(cosine, pa.float32(), mask=np.asarray(pc.is_valid(clips["error"]))),
        "near_duplicate_error": clips["error"],
        "near_duplicate_model": clips["model"],
        "duplicate_of": ids.take(pa.array(kept, mask=~duplicate)),
        "nearest_clip": ids.take(pa.array(other, mask=other < 0)),
        "nearest_by": clips["by"],
    }
    return pa.table({"clip_id": ids, "source_id": clips["source_id"]} | columns)
