"""Rank a dataset's clips by their embeddings: the images' side of `find`.

A small dataset is compared exactly, in memory. In a large one, the index gives an estimate for every clip, and the best
candidates are then compared exactly. Whatever has no index is compared exactly too, so the index is only a shortcut.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import conformed
from curation.scorers.concepts.classifier import Classifier, probability
from curation.scorers.embedding.scorer import FRAMES
from curation.storage.storage import Storage
from pipelines.catalog.dataset import DatasetError, is_segment
from pipelines.catalog.rows.parts import ClipPart
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, reusable
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.tables.tasks import over_parts
from pipelines.search.index import Index, build_indexes, read_index, without_index, worth_indexing
from pipelines.search.quantizer import Rounded
from pipelines.store.embedding_file import (
    EMBEDDING_COLUMNS,
    MODEL_COLUMNS,
    Batch,
    EmbeddingFile,
    count_models,
    usual_model,
)

# ----------------------------------------------------------------------------------------------------------------------
# Where the embeddings of a dataset's clips are: in compacted files, in a running job's segments, or in memory.
#
# Each piece covers a range of places, and gives its clips by their places in that range. A corrected file is two pieces
# over the same range: its stored clips, whose index stays valid, and its corrected clips, which are in memory.

_STORED_ROW = "stored row"  # no column of a dataset has a space in its name
_FEW = 2048  # clips whose pages are looked up; more need nearly all pages of a file


@dataclass(frozen=True)
class InMemory:
    """Clips whose embeddings are held."""

    places: slice
    clips: Rounded

    def read(self, wanted: ClipSet | None) -> Iterator[Rounded]:
        """Yield the wanted clips, by default all."""
        yield self.clips if wanted is None else Rounded(self.clips.rows[wanted(self.clips.places)])


@dataclass(frozen=True)
class InSegments:
    """Clips that a running job has stored. They get an index when it ends."""

    places: slice
    part: ClipPart
    model: str

    def read(self, wanted: ClipSet | None) -> Iterator[Rounded]:
        """As `InMemory.read`."""
        try:
            clips = Rounded.of_table(self.part.read(EMBEDDING_COLUMNS), self.model)
        except FileNotFoundError:
            raise DatasetError(f"{self.part.root} changed while its clips were being read; try again") from None
        return InMemory(self.places, clips).read(wanted)


@dataclass(frozen=True)
class InFile:
    """The stored clips of one file.

    Attributes:
        kept_rows, kept_places: the file's rows that count, and their places; None if those are all, and the same.
        index_root: the dataset that has its index; None if there is no index.
    """

    places: slice
    file: EmbeddingFile
    kept_rows: ClipSet | None = None
    kept_places: ClipSet | None = None
    index_root: str | None = None

    def index(self) -> Index | None:
        """Return its index, if it has one now."""
        return None if self.index_root is None else read_index(Storage(self.index_root), self.file)

    def place_of_rows(self, wanted: ClipSet | None) -> np.ndarray:
        """Return the place of each row of the file; -1 for one that does not count or is not wanted."""
        if self.kept_rows is None or self.kept_places is None:
            places = np.arange(self.file.rows)
        else:
            places = np.full(self.file.rows, -1)
            places[self.kept_rows.where] = np.flatnonzero(self.kept_places.where)
        return places if wanted is None else np.where(wanted(places), places, -1)

    def read(self, wanted: ClipSet | None) -> Iterator[Rounded]:
        """As `InMemory.read`."""
        places = self.place_of_rows(wanted)
        is_wanted = places >= 0
        index = self.index() if self.file.chunks and is_wanted.sum() <= _FEW else None
        if index is not None and len(index.pages):
            batches = iter([self.file.few(is_wanted, index.pages)])
        else:
            batches = self.file.batches(None if is_wanted.all() else is_wanted)
        for rows, frames in batches:
            yield Rounded.of_batch(Batch(places[rows], frames))


Piece = InMemory | InSegments | InFile


def pieces_of(part: PartScores, model: str) -> list[Piece]:
    """Return the pieces of a part, without reading its stored embeddings."""
    places = slice(part.start, part.start + part.clips)
    return _pieces_of_stored(part.file, places, model) if part.clips else []


def _pieces_of_stored(part: ClipPart, places: slice, model: str) -> list[Piece]:
    if is_segment(part.name):
        return [InSegments(places, part, model)]
    file = EmbeddingFile.open(part.root, f"clips/{part.name}", model)
    if not (part.corrections or part.uncommitted):
        return [_whole_file(places, file)]
    clips = _with_stored_rows(part)
    is_stored = np.asarray(clips[_STORED_ROW].is_valid())
    kept_rows = ClipSet.at(file.rows, [clips[_STORED_ROW].drop_null().to_numpy()])
    return [InFile(places, file, kept_rows, ClipSet.of(is_stored)), InMemory(places, Rounded.of_table(clips, model))]


def _whole_file(places: slice, file: EmbeddingFile) -> InFile:
    if file.rows != places.stop - places.start:
        raise DatasetError(f"{Storage(file.root).url(file.name)} changed while it was being read; try again")
    return InFile(places, file)


def _with_stored_rows(part: ClipPart) -> pa.Table:
    """Return the part's clips. A stored clip has its row in the file, and a corrected one has its embedding."""
    ids = replace(part, corrections=None, uncommitted=()).read(["clip_id", "source_id"])
    clips = conformed(ids, pa.schema(map(part.schema.field, [*ids.column_names, *EMBEDDING_COLUMNS])))
    clips = clips.append_column(_STORED_ROW, pa.array(np.arange(len(clips))))
    if part.uncommitted:
        clips = clips.filter(~pc.field("source_id").isin(part.uncommitted))
    return part.corrections.applied(clips) if part.corrections else clips


# ----------------------------------------------------------------------------------------------------------------------

HIT = np.dtype([("place", np.int64), ("value", np.float32), ("products", np.float32, (FRAMES,))])
"""A clip with its logit or cosine. With a logit, it has the products of its frames with the classifier's weights."""
RERANKED = 200
"""So many candidates of the index are compared exactly.

Each costs a page; see tests/benchmarks/similarity/search_recall.py.
"""
_HELD = 50_000  # clips without an index whose embeddings stay in memory: 115 MB of SigLIP's
_ROUNDING = 1e-4  # a likeness is rounded before it is compared with a cut-off


def model_of(clips: Snapshot) -> str | None:
    """Return the model that most clips have an embedding of. Only those can be compared with one another."""

    def count() -> Counter[str]:
        return sum(map(Counter, clips.map(_count_models, step="counting embeddings")), Counter[str]())

    return usual_model(clips.once("embeddings by model", count))


@reusable
def _count_models(part: PartScores) -> dict[str, int]:
    return count_models(part.stored(MODEL_COLUMNS))


@dataclass(frozen=True)
class Wanted:
    """Which of the ranked clips are returned.

    Attributes:
        most: how many, at most.
        within: the clips that may be; by default all.
        least: the lowest probability or cosine.
        exact: whether every clip is compared exactly, though there is an index.
    """

    most: int
    within: ClipSet | None = None
    least: float = -np.inf
    exact: bool = False


class Vectors:
    """The embeddings of one model among some clips. Any number of threads may use it at once.

    Its methods raise DatasetError if the embeddings have changed meanwhile.
    """

    def __init__(self, storage: Storage, scores: Snapshot, model: str, say: Callable[[str], None]) -> None:
        """Build what is missing of the index in `storage`, which is the dataset's. `say` is told what takes a while."""
        self._clips = scores.clips
        pieces = list(chain.from_iterable(scores.map(pieces_of, model, step="checking embeddings")))
        self._pieces = _with_small_ones_held(_with_indexes(storage, pieces, say))

    def best(self, query: Classifier | np.ndarray, wanted: Wanted) -> np.ndarray:
        """Return `HIT`s, the best first. Of equal ones, the earlier place comes first.

        `query`: a classifier gives logits, and a unit vector gives its cosine with each clip's mean embedding.
        """
        has_index = any(isinstance(piece, InFile) and piece.index_root for piece in self._pieces)
        if wanted.exact or wanted.most >= self._clips or not has_index:
            return _ranked(_exact_hits, self._pieces, query, wanted, "comparing embeddings")
        hits = _ranked(_estimated_hits, self._pieces, query, replace(wanted, most=max(wanted.most, RERANKED)), "search")
        candidates = Wanted(RERANKED, ClipSet.at(self._clips, [hits["place"][:RERANKED]]))
        paged = [
            piece for piece in self._pieces if isinstance(piece, InFile) and piece.index_root and piece.file.chunks
        ]
        exact = _ranked(_exact_hits, paged, query, candidates, "comparing the best clips")
        return _best([exact, hits[~np.isin(hits["place"], exact["place"])]], wanted.most)

    def frames(self, places: Iterable[int]) -> dict[int, np.ndarray]:
        """Return by place the embeddings (frames, dimension) of those of these clips that have some."""
        there = np.array([place for place in places if 0 <= place < self._clips], np.int64)
        found: dict[int, np.ndarray] = {}
        for some in _over_pieces(_frames, self._pieces, ClipSet.at(self._clips, [there]), step="reading examples"):
            found |= some
        return found


def _with_indexes(storage: Storage, pieces: Sequence[Piece], say: Callable[[str], None]) -> list[Piece]:
    files = worth_indexing([piece.file for piece in pieces if isinstance(piece, InFile)])
    missing = without_index(storage, files)
    own_folders = (storage.url(), storage.url("clips"))  # a copy that some program has made gets no index
    try:
        build_indexes(storage, [file for file in missing if Storage(file.root).url() in own_folders], say)
    except OSError as error:
        say(f"the search index cannot be stored, so each search reads the embeddings: {error}")
    indexed = {file.key for file in files} - {file.key for file in without_index(storage, missing)}
    found = []
    for piece in pieces:
        if isinstance(piece, InFile) and piece.file.key in indexed:
            piece = replace(piece, index_root=storage.uri)
        found.append(piece)
    return found


def _with_small_ones_held(pieces: Sequence[Piece]) -> list[Piece]:
    small, others, room = list[Piece](), list[Piece](), _HELD
    for piece in sorted(pieces, key=_size):
        is_ready = isinstance(piece, InMemory) or (isinstance(piece, InFile) and piece.index_root)
        if is_ready or _size(piece) > room:
            others.append(piece)
        else:
            small.append(piece)
            room -= _size(piece)
    return [*others, *over_parts(_held, small, step="reading embeddings")]


def _size(piece: Piece) -> int:
    return piece.file.clips if isinstance(piece, InFile) else int(piece.places.stop - piece.places.start)


def _held(piece: Piece) -> InMemory:
    return InMemory(piece.places, Rounded.joined(piece.read(None)))


def _over_pieces[T](
    function: Callable[..., T], pieces: Sequence[Piece], within: ClipSet | None, *arguments: object, step: str
) -> Iterator[T]:
    """Yield `function(piece, its clips of within, *arguments)` for the pieces that have any, in no order."""
    stored = []
    for piece in pieces:
        own = None if within is None else within.of_part(piece.places)
        if own is not None and not len(own):
            continue
        if isinstance(piece, InMemory):  # sending it to a task would take longer than comparing it
            yield function(piece, own, *arguments)
        else:
            stored.append((piece, own))
    if stored:
        yield from over_parts(_call, stored, function, *arguments, step=step)


def _call[T](piece_and_clips: tuple[Piece, ClipSet | None], function: Callable[..., T], *arguments: object) -> T:
    return function(*piece_and_clips, *arguments)


def _ranked(
    function: Callable[..., np.ndarray],
    pieces: Sequence[Piece],
    query: Classifier | np.ndarray,
    wanted: Wanted,
    step: str,
) -> np.ndarray:
    found = _over_pieces(function, pieces, wanted.within, query, replace(wanted, within=None), step=step)
    return _best(found, wanted.most)


def _best(batches: Iterable[np.ndarray], most: int) -> np.ndarray:
    """Return the best `most` hits in order. It holds no more than twice as many, and one batch."""
    held, count = [np.empty(0, HIT)], 0
    for hits in batches:
        held.append(hits)
        count += len(hits)
        if count > 2 * most:
            held = [_sorted(held)[:most]]
            count = len(held[0])
    return _sorted(held)[:most]


def _sorted(batches: Sequence[np.ndarray]) -> np.ndarray:
    hits = np.concatenate(batches)
    return np.asarray(hits[np.lexsort((hits["place"], -hits["value"]))])


def _exact_hits(piece: Piece, own: ClipSet | None, query: Classifier | np.ndarray, wanted: Wanted) -> np.ndarray:
    def batches() -> Iterator[np.ndarray]:
        for clips in piece.read(own):
            places = clips.places.astype(np.int64) + piece.places.start
            if isinstance(query, Classifier):
                yield _hits_by_products(places, clips.products(query.weights), query, wanted)
            else:
                yield _hits_by_cosines(places, clips.products(query).sum(axis=1) * clips.rows["mean_scale"], wanted)

    return _best(batches(), wanted.most)


def _estimated_hits(piece: Piece, own: ClipSet | None, query: Classifier | np.ndarray, wanted: Wanted) -> np.ndarray:
    if not isinstance(piece, InFile) or (index := piece.index()) is None:
        return _exact_hits(piece, own, query, wanted)
    places, codes = piece.place_of_rows(own)[index.rows], index.codes
    chosen = np.flatnonzero(places >= 0)
    if len(chosen) < len(places) / 4:  # to copy the codes of more would take longer than to look up all
        places, codes = places[chosen], codes.take(chosen)
        chosen = np.arange(len(chosen))
    places = places[chosen] + piece.places.start
    if isinstance(query, Classifier):
        return _hits_by_products(places, index.quantizer.products(codes, query.weights)[chosen], query, wanted)
    return _hits_by_cosines(places, index.quantizer.cosines(codes, query)[chosen], wanted)


def _hits_by_products(places: np.ndarray, products: np.ndarray, classifier: Classifier, wanted: Wanted) -> np.ndarray:
    logits = classifier.logits(np.asfortranarray(products))  # in this order, NumPy finds the maxima much faster
    chosen = _highest(logits, wanted.most)
    chosen = chosen[probability(logits[chosen]) >= wanted.least - _ROUNDING]
    hits = np.empty(len(chosen), HIT)
    hits["place"], hits["value"], hits["products"] = places[chosen], logits[chosen], products[chosen]
    return hits


def _hits_by_cosines(places: np.ndarray, cosines: np.ndarray, wanted: Wanted) -> np.ndarray:
    chosen = _highest(cosines, wanted.most)
    chosen = chosen[cosines[chosen] >= wanted.least - _ROUNDING]
    hits = np.zeros(len(chosen), HIT)
    hits["place"], hits["value"] = places[chosen], cosines[chosen]
    return hits


def _highest(values: np.ndarray, most: int) -> np.ndarray:
    """Return the positions of the `most` highest values, in no order. Of equal ones, the earlier count."""
    if len(values) <= most:
        return np.arange(len(values))
    lowest = -np.partition(-values, most)[most]
    above = np.flatnonzero(values > lowest)
    return np.concatenate([above, np.flatnonzero(values == lowest)[: most - len(above)]])


def _frames(piece: Piece, own: ClipSet) -> dict[int, np.ndarray]:
    found = {}
    for clips in piece.read(own):
        for place in clips.places.tolist():
            if (frames := clips.frames(place)) is not None:
                found[piece.places.start + place] = frames
    return found
