"""Where the embeddings of a dataset's clips are: in compacted files, in a running job's segments, or in memory.

Each piece covers a range of places, and gives its clips by their places in that range. A corrected file is two pieces
over the same range: its stored clips, whose index stays valid, and its corrected clips, which are in memory.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.extra_columns import conformed
from curation.storage.storage import Storage
from pipelines.catalog.dataset import DatasetError, is_segment
from pipelines.catalog.rows.parts import ClipPart
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.search.embedding_file import EMBEDDING_COLUMNS, Batch, EmbeddingFile
from pipelines.search.index import Index, read_index
from pipelines.search.quantizer import Rounded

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
