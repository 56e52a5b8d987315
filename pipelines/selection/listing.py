"""Clips filtered and sorted by any column, source, verdict or search. Pages, commands and Python list them here."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
import pyarrow as pa

from curation.fetch.store_urls import last_segment, names_signed_url
from curation.rules.columns import has_integers
from curation.scorers.captions.kinds import clip_caption
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.queries.clip_list import ClipList, SortKey
from pipelines.catalog.rows.journal import CAPTION, TRANSCRIPT, Edits
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.large_integers import stored_integers
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.score_columns import high_column
from pipelines.catalog.scores.snapshot import Snapshot, at_places
from pipelines.catalog.scores.videos import clips_of_sources
from pipelines.catalog.statistics.filters import ALL_OF, ANY_OF, FIRST, ONLY, filters_of
from pipelines.catalog.statistics.funnel import corrected_clips
from pipelines.catalog.verdicts.bounds import Bound, has_masks, masked_clips
from pipelines.catalog.verdicts.holders import Reason, clips_with
from pipelines.catalog.verdicts.outcome import Outcome, judge
from pipelines.catalog.verdicts.reasons import OCCASIONAL
from pipelines.catalog.verdicts.records import repaired
from pipelines.search.find import Found, Question
from pipelines.selection.conditions import CAPTION_COLUMNS, Text, column_of, compared_score, satisfying, texts_in

Search = Callable[[Question, float | None, ClipSet], Found]
"""Given a query, a cut-off instead of its own, and some clips, returns the matches among these."""


@dataclass(frozen=True)
class Query:
    """Which clips, in which order.

    Attributes:
        where: conditions such as `height>=720`, `camera=static`, `caption~dog`; all must hold.
        source: a source's id, URI or file name.
        verdict: `kept`, `dropped`, `repaired` or a reason, such as `text_area above`; see `ANY_OF` and `FIRST`.
        search: text; only clips above the search's cut-off are listed, by default the most similar first.
        sort: a column, descending with `-` before it. Clips without a value come last.
        min_similarity: search by cosine, with this cut-off.
        question: a search that is more than text, in place of `search`.
        min_probability: replaces the search's cut-off.
    """

    where: Sequence[str] = ()
    source: str = ""
    verdict: str = ""
    search: str = ""
    sort: str = ""
    min_similarity: float | None = None
    question: Question | None = None
    min_probability: float | None = None


@dataclass
class Answer:
    """The clips that a query lists.

    Attributes:
        likeness: of a search, how well each clip matches, by its place.
        crop: whether values were those after `crop: auto`.
        telling_frame: as in `Found`.
    """

    clips: ClipList
    likeness: dict[int, float] | None = None
    notes: list[str] = field(default_factory=list)
    cutoff: float | None = None
    crop: bool = False
    telling_frame: Callable[[int], int] | None = None

    @property
    def places(self) -> np.ndarray:
        """The places of all its clips."""
        return self.clips.places


def answer(
    scores: Snapshot,
    edits: Edits,
    bounds: Sequence[Bound],
    query: Query,
    search: Search,
    crop: bool = False,
    within: ClipSet | None = None,
) -> Answer:
    """Answer a query among some clips, by default all; `bounds` give the verdicts. Raises DatasetError.

    With `crop`, or bounds of a decision with `crop: auto`, conditions and order are on the cropped clips, as rules are.
    """
    crop = crop or any(bound.crop for bound in bounds)
    wanted = ClipSet.everything(scores.clips) if within is None else within
    for condition in query.where:
        wanted &= satisfying(scores, edits, condition, crop)
    if query.source:
        wanted &= clips_of_sources(scores, [source_id(scores, query.source)])
    if query.verdict:
        wanted &= with_verdict(scores, bounds, query.verdict)
    result = Answer(ClipList(scores, wanted), crop=crop)
    if query.question or query.search.strip():
        by_cosine = query.min_similarity is not None
        if by_cosine and query.min_probability is not None:
            raise DatasetError("give either a minimum probability or a minimum similarity")
        question = replace(query.question or Question(query.search), by_cosine=by_cosine)
        found = search(question, query.min_similarity if by_cosine else query.min_probability, wanted)
        clips, likeness = ClipList.of(scores, found.places), dict(zip(found.places, found.likeness, strict=True))
        result = Answer(clips.among(wanted), likeness, found.notes, found.cutoff, crop, found.telling_frame)
    if query.sort:
        result.clips = result.clips.sorted_by(sort_key(scores, edits, query.sort, crop))
    return result


def sort_key(scores: Snapshot, edits: Edits, sort: str, crop: bool = False) -> SortKey:
    """Return the key for the order of a column, descending with `-` before it. Raises DatasetError."""
    descending, name = sort.startswith("-"), sort.removeprefix("-")
    if name in ("edited", "tag"):
        raise DatasetError(f"clips cannot be sorted by {name}, only filtered")
    if name != CAPTION and (numbers := number_column(scores, name, crop)):
        if has_integers(scores.by_name.get(numbers)):
            return SortKey(stored_integers, numbers, descending)
        return SortKey.of_column(numbers, descending)
    column = CAPTION if name == CAPTION else column_of(scores, name).column
    return SortKey(texts_in, Text.of(column, edits), descending)


def number_column(scores: Snapshot, name: str, crop: bool = False) -> str | None:
    """Return the value column of a score or column; of a per-frame score its maximum. Return None for text."""
    column = column_of(scores, name)
    return None if column.kind == "label" else high_column(compared_score(scores, column, crop), "any")


def values_at(scores: Snapshot, places: np.ndarray, columns: Sequence[str]) -> pa.Table:
    """Return these value columns of some clips, in their order. There must be at least one."""
    return at_places(scores, places, _values, columns, step="reading scores", columns=columns)


def _values(part: PartScores, rows: np.ndarray, columns: Sequence[str]) -> pa.Table:
    return pa.table({column: part.column(column)[rows] for column in columns})


def shown_values(result: Answer, sort: str, places: np.ndarray) -> list[Any] | None:
    """Return what to show beside some of the clips: the value that they are sorted by, or else how well they match."""
    scores, name = result.clips.scores, sort.removeprefix("-")
    if not len(places):
        return []
    if name in ("", CAPTION):
        return None if result.likeness is None else [result.likeness.get(place, np.nan) for place in places.tolist()]
    numbers = number_column(scores, name, result.crop)
    if numbers and not has_integers(scores.by_name.get(numbers)):
        return list(values_at(scores, places, [numbers]).column(0).to_numpy())
    return list(scores.take_rows(places, [column_of(scores, name).column]).column(0).to_pylist())


def clip_ids(scores: Snapshot, places: np.ndarray) -> list[str]:
    """The ids of these clips."""
    return list(scores.take_rows(np.asarray(places, np.int64), ["clip_id"])["clip_id"].to_pylist())


def originals(scores: Snapshot, places: np.ndarray, field: str = CAPTION) -> dict[str, str | None]:
    """The unedited captions or transcripts of these clips, by clip id."""
    columns = [TRANSCRIPT] if field == TRANSCRIPT else CAPTION_COLUMNS
    found = {}
    for batch in scores.take_rows(np.asarray(places, np.int64), ["clip_id", *columns]).to_batches():
        for row in batch.to_pylist():
            found[row["clip_id"]] = row[TRANSCRIPT] if field == TRANSCRIPT else clip_caption(row)
    return found


def source_id(scores: Snapshot, name: str) -> str:
    """The id of the source with this id, URI or file name. Raises DatasetError."""
    sql = """SELECT source_id, min(source_uri) FROM sources WHERE source_id IS NOT NULL
        AND (source_id = $1 OR source_uri = $1 OR ends_with(source_uri, '/' || $1)
            OR ends_with(split_part(source_uri, '::', 1), '/' || $1)) GROUP BY 1 ORDER BY 2 LIMIT 3"""
    found = scores.con.execute(sql, [name]).fetchall()
    if not found:
        sql = "SELECT DISTINCT source_id, source_uri FROM sources WHERE status = 'ok' AND contains(source_uri, ?)"
        candidates = scores.con.execute(f"{sql} ORDER BY 2", [last_segment(name)]).fetchall()
        found = [row for row in candidates if names_signed_url(name, row[1])][:3]
    if not found:
        raise DatasetError(f"no source has the id, URI or file name {name!r}")
    if len(found) > 1:
        raise DatasetError(f"several sources are called {name!r}; give one in full, such as {found[0][1]}")
    return str(found[0][0])


# ----------------------------------------------------------------------------------------------------------------------
# Which clips have a verdict, such as `kept`, `repaired` or `text_area above`, and how many.


def verdicts(scores: Snapshot, bounds: Sequence[Bound], result: Outcome | None = None) -> dict[str, int]:
    """The number of clips that are kept, are dropped, are kept and repaired, and have each reason.

    `result` is the outcome of the bounds, if the caller has it already.
    """
    result = result or judge(scores, bounds).outcome
    counts = {"kept": result.kept[0], "dropped": result.all[0] - result.kept[0]}
    counts["repaired"] = len(with_verdict(scores, bounds, "repaired"))
    if has_masks(bounds):
        counts["masked"] = len(with_verdict(scores, bounds, "masked"))
    return counts | {each.text: result.total(result.has([each]))[0] for each in result.reasons}


def with_verdict(scores: Snapshot, bounds: Sequence[Bound], verdict: str) -> ClipSet:
    """Return the clips with a verdict, as `listing.Query` has it. Raises DatasetError."""
    judged = judge(scores, bounds)
    kept, found = judged.kept, judged.outcome.reasons
    if verdict in ("kept", "dropped"):
        return kept if verdict == "kept" else ~kept
    if verdict in ("repaired", "trimmed", "masked"):
        return kept & _repaired(scores, bounds, verdict)
    if verdict.startswith((FIRST, ONLY)):
        own = named_reasons(found, verdict.partition(":")[2])
        others = _other_reasons(scores, judged.outcome, own, only_earlier=verdict.startswith(FIRST))
        return clips_with(scores, found, own) - clips_with(scores, found, others)
    clips = ClipSet.everything(scores.clips)
    for any_of in verdict.split(ALL_OF):
        clips &= clips_with(scores, found, named_reasons(found, any_of))
    return clips


def named_reasons(found: Sequence[Reason], verdict: str) -> list[Reason]:
    """Return the reasons that `ANY_OF` joins in a verdict. Raises DatasetError."""
    reasons = {each.text: each for each in found}
    for text in verdict.split(ANY_OF):
        if text not in reasons and text not in OCCASIONAL:
            known = ", ".join(["kept", "dropped", "repaired", "trimmed", "masked", *reasons])
            raise DatasetError(f"verdict: there is no {text!r}; there are: {known}")
    return [reasons[text] for text in verdict.split(ANY_OF) if text in reasons]


def _other_reasons(scores: Snapshot, result: Outcome, own: Sequence[Reason], *, only_earlier: bool) -> list[Reason]:
    own_bits, others = {reason.bit for reason in own}, list[Reason]()
    for other in filters_of(result, scores.known):
        if not any(reason.bit in own_bits for reason in other.reasons):
            others += other.reasons
        elif only_earlier:
            break
    return others


def _repaired(scores: Snapshot, bounds: Sequence[Bound], verdict: str) -> ClipSet:
    """A clip is `repaired` if it is corrected manually, is masked, or loses pixels or frames to `crop: auto`."""
    none = ClipSet(scores.clips)
    automatic = repaired(scores, ~none) if any(bound.crop for bound in bounds) else {}
    if verdict == "trimmed":
        return automatic.get("trimmed", none)
    masked = masked_clips(scores, bounds)
    if verdict == "masked":
        return masked.clips if masked else none
    repairs = [corrected_clips(scores), *automatic.values(), masked.clips if masked else none]
    return ClipSet.any_of(scores.clips, repairs)
