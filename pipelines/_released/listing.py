"""Released functions of `listing` and `clip_columns` that take or give an array over all clips of a dataset."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

import numpy as np
import pyarrow as pa

from curation.decisions._released import ScoreTable
from curation.decisions.clip_set import ClipSet
from curation.decisions.decide import Marked
from curation.decisions.reasons import Bound
from curation.decisions.videos import clips_of_sources
from pipelines.catalog.queries.clip_list import ClipList
from pipelines.catalog.queries.snapshot import Snapshot
from pipelines.catalog.rows.journal import CAPTION, Edits
from pipelines.choices.review.doubt import Doubts, Evidence, doubts_in
from pipelines.search.find import Found, Question
from pipelines.selection.by_verdict import named_reasons
from pipelines.selection.conditions import column_of
from pipelines.selection.listing import Query, answer, number_column, sort_key
from pipelines.selection.texts import Text, texts_in

_PIECE_ROWS = 1 << 17


@dataclass
class Listing:
    """An `Answer` as arrays."""

    places: np.ndarray
    similarity: np.ndarray | None = None
    notes: list[str] = field(default_factory=list)
    cutoff: float | None = None
    crop: bool = False
    telling_frame: Callable[[int], int] | None = None


def listed(
    scores: ScoreTable,
    edits: Edits,
    bounds: Sequence[Bound],
    query: Query,
    find: Callable[[Question, int], Found],
    crop: bool = False,
) -> Listing:
    """Answer a query; `bounds` give the verdicts. Raises DatasetError."""

    def search(question: Question, least: float | None, within: ClipSet) -> Found:
        return find(question, max(1, scores.clips)).matching(least)

    found = answer(scores, edits, bounds, query, search, crop)
    similarity = None
    if found.likeness is not None:
        similarity = np.full(scores.clips, np.nan, np.float32)
        similarity[list(found.likeness)] = list(found.likeness.values())
    return Listing(found.places, similarity, found.notes, found.cutoff, found.crop, found.telling_frame)


def ordered(scores: ScoreTable, edits: Edits, places: np.ndarray, sort: str, crop: bool = False) -> np.ndarray:
    """The places in the order of a column, descending with `-` before it. Equal values keep their order."""
    return ClipList.of(scores, places).sorted_by(sort_key(scores, edits, sort, crop)).places


def sort_values(scores: ScoreTable, result: Listing, sort: str) -> tuple[np.ndarray | None, list[str]]:
    """What to show beside sorted clips: numbers by place, or the name of a text column to read, or neither."""
    name = sort.removeprefix("-")
    if name in ("", CAPTION):
        return result.similarity, []
    numbers = values_of(scores, name, result.crop)
    return numbers, [column_of(scores, name).column] if numbers is None else []


def values_of(scores: ScoreTable, name: str, crop: bool = False) -> np.ndarray | None:
    """A numeric column by place, NaN without a value; of a per-frame score its maximum. None for text."""
    column = number_column(scores, name, crop)
    return None if column is None else scores.column(column)


def captions(scores: ScoreTable, edits: Edits | None = None) -> pa.ChunkedArray:
    """Every clip's caption by place, as `clip_caption` chooses it; without `edits`, the unedited one."""
    return texts_in(scores, Text.of(CAPTION, edits))


def of_source(scores: ScoreTable, source: str) -> np.ndarray:
    """Which clips are from the source with this id: bool (clips,)."""
    return clips_of_sources(scores, [source]).where


def with_any_reason(marks: Marked, verdict: str) -> np.ndarray:
    """Return which clips have any of these reasons, which `ANY_OF` joins. Raises DatasetError."""
    found = np.zeros(len(marks.keeps), bool)
    for reason in named_reasons(marks.reasons, verdict):
        found |= marks.has(reason)
    return found


def is_ascending(places: np.ndarray) -> bool:
    """Whether clips are in the dataset's own order."""
    return bool((places[1:] > places[:-1]).all())


def by_part(snapshot: Snapshot, places: np.ndarray) -> Iterator[np.ndarray]:
    """The places in pieces that fit in memory. In the dataset's own order, each piece is one part's."""
    clips = ClipList.of(snapshot.parts, places)
    return (ClipList(snapshot.parts, clips.clips) if is_ascending(places) else clips).batches(_PIECE_ROWS)


def doubts(scores: ScoreTable, bounds: Sequence[Bound], marks: Marked, video: np.ndarray) -> Doubts:
    """Return the doubts about these verdicts. `video` numbers each clip's video from 0."""
    return doubts_in(scores, Evidence.of(scores, bounds), marks, video)
