"""Clips filtered and sorted by any column, source, verdict or search, as places in a `ScoreTable`."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from difflib import get_close_matches

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.correction import CORRECTION
from curation.dataset.schema import CAPTIONS, Score, clip_caption
from curation.decisions.columns import BOOLEAN, Column, precision
from curation.decisions.decide import Marked, Outcome, marked, outcome, outcome_of, repairs
from curation.decisions.reasons import OCCASIONAL, Bound, has_masks, judged_score, masked_clips, passes_and_breaks
from curation.decisions.rules import Rule
from curation.decisions.score_table import ScoreTable, high_column
from curation.fetch.signed_urls import last_segment, names_signed_url
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.rows.journal import CAPTION, TRANSCRIPT, Edits
from pipelines.catalog.search.find import Found, Question, read_columns
from pipelines.catalog.words.filters import ALL_OF, ANY_OF, FIRST, ONLY, filters_of

_CONDITION = re.compile(r"\s*([\w.\-]+)\s*(>=|<=|!=|!~|==|=|>|<|~)\s*(.*?)\s*", re.S)
_CAPTIONS = [f"caption_{kind}" for kind in CAPTIONS]
_FEW = 1000  # clips whose rows are picked out of the files; for more, whole columns are faster
MANUAL = ("caption", "edited", "tag")
"""What conditions can name besides columns: the caption as exported, whether a text is edited, and the tags."""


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
class Listing:
    places: np.ndarray
    similarity: np.ndarray | None = None  # of a search, by place
    notes: list[str] = field(default_factory=list)
    cutoff: float | None = None
    crop: bool = False  # whether values were those after `crop: auto`
    telling_frame: Callable[[int], int] | None = None  # as in `Found`


def listed(
    scores: ScoreTable,
    edits: Edits,
    bounds: Sequence[Bound],
    query: Query,
    find: Callable[[Question, int], Found],
    crop: bool = False,
) -> Listing:
    """Answer a query; `bounds` give the verdicts. Raises DatasetError.

    With `crop`, or bounds of a decision with `crop: auto`, conditions and order are on the cropped clips, as rules are.
    """
    crop = crop or any(bound.crop for bound in bounds)
    wanted = np.ones(scores.clips, bool)
    for condition in query.where:
        wanted &= _holds(scores, edits, condition, crop)
    if query.source:
        wanted &= of_source(scores, source_id(scores, query.source))
    if query.verdict:
        wanted &= _with_verdict(scores, bounds, query.verdict)
    result = Listing(np.flatnonzero(wanted), crop=crop)
    if query.question or query.search.strip():
        by_cosine = query.min_similarity is not None
        if by_cosine and query.min_probability is not None:
            raise DatasetError("give either a minimum probability or a minimum similarity")
        found = find(replace(query.question or Question(query.search), by_cosine=by_cosine), max(1, scores.clips))
        matches = found.matching(query.min_similarity if by_cosine else query.min_probability)
        places = np.asarray(matches.places, np.int64)
        similarity = np.full(scores.clips, np.nan, np.float32)
        similarity[places] = matches.likeness
        result = Listing(places[wanted[places]], similarity, matches.notes, matches.cutoff, crop, matches.telling_frame)
    if query.sort:
        result.places = ordered(scores, edits, result.places, query.sort, crop)
    return result


def ordered(scores: ScoreTable, edits: Edits, places: np.ndarray, sort: str, crop: bool = False) -> np.ndarray:
    """The places in the order of a column, descending with `-` before it. Equal values keep their order."""
    descending, name = sort.startswith("-"), sort.removeprefix("-")
    if name in ("edited", "tag"):
        raise DatasetError(f"clips cannot be sorted by {name}, only filtered")
    values = None if name == "caption" else values_of(scores, name, crop)
    if values is None:
        texts = captions(scores, edits) if name == "caption" else _shown_texts(scores, edits, column_of(scores, name))
        order = pc.array_sort_indices(texts.take(places), "descending" if descending else "ascending")
        return places[np.asarray(order)]
    return places[np.argsort(-values[places] if descending else values[places], kind="stable")]


def sort_values(scores: ScoreTable, result: Listing, sort: str) -> tuple[np.ndarray | None, list[str]]:
    """What to show beside sorted clips: numbers by place, or the name of a text column to read, or neither."""
    name = sort.removeprefix("-")
    if name in ("", "caption"):
        return result.similarity, []
    numbers = values_of(scores, name, result.crop)
    return numbers, [column_of(scores, name).column] * (numbers is None)


def column_of(scores: ScoreTable, name: str) -> Score:
    """The score or column of that name, with dots or underscores. Raises DatasetError."""
    for each in scores.filterable:
        if name in (each.name, each.column):
            return each
    known = [each.name for each in scores.filterable] + list(MANUAL)
    near = get_close_matches(name, known, 3)
    hint = f"did you mean {' or '.join(near)}?" if near else "`clipmill browse DATASET --columns` lists them"
    raise DatasetError(f"no column is called {name!r}; {hint}")


def values_of(scores: ScoreTable, name: str, crop: bool = False) -> np.ndarray | None:
    """A numeric column by place, NaN without a value; of a per-frame score its maximum. None for text."""
    column = column_of(scores, name)
    if column.kind == "label":
        return None
    return scores.column(high_column(judged_score(scores, column.name, crop), "any"))


def _texts(scores: ScoreTable, column: Score) -> pa.ChunkedArray:
    parts = [table[column.column].cast(pa.large_string()) for _, table in scores.stream([column.column])]
    return pa.chunked_array([chunk for part in parts for chunk in part.chunks], pa.large_string())


def captions(scores: ScoreTable, edits: Edits | None = None) -> pa.ChunkedArray:
    """Every clip's caption by place, as `clip_caption` chooses it; without `edits`, the unedited one."""
    edited, chunks = edits.captions() if edits else None, []
    for _, table in scores.stream(["clip_id", *_CAPTIONS]):
        kinds = [pc.if_else(pc.equal(table[name], ""), None, table[name]) for name in _CAPTIONS]
        if edited:
            kinds.insert(0, edited.column(1).take(pc.index_in(table["clip_id"], edited["clip_id"])))
        chunks += pc.coalesce(*kinds).cast(pa.large_string()).chunks
    return pa.chunked_array(chunks, pa.large_string())


def _shown_texts(scores: ScoreTable, edits: Edits, column: Score) -> pa.ChunkedArray:
    """`_texts`, with the edits of transcripts."""
    texts = _texts(scores, column)
    if column.name != TRANSCRIPT or not len(edited := edits.transcripts()):
        return texts
    ids, values = (each.cast(pa.large_string()) for each in edited.columns)
    return pc.coalesce(values.take(pc.index_in(_texts(scores, column_of(scores, "clip_id")), ids)), texts)


def clip_ids(scores: ScoreTable, places: np.ndarray) -> list[str]:
    """The ids of these clips."""
    found: list[str] = _texts(scores, column_of(scores, "clip_id")).take(places).to_pylist()
    return found


def originals(scores: ScoreTable, places: np.ndarray, field: str = CAPTION) -> dict[str, str | None]:
    """The unedited captions or transcripts of these clips, by clip id."""
    if field == TRANSCRIPT:
        texts = _texts(scores, column_of(scores, field)).take(places).to_pylist()
        return dict(zip(clip_ids(scores, places), texts, strict=True))
    if len(places) <= _FEW:
        rows = read_columns(scores, places.tolist(), ["clip_id", *_CAPTIONS])
        return {row["clip_id"]: clip_caption(row) for row in rows}
    return dict(zip(clip_ids(scores, places), captions(scores).take(places).to_pylist(), strict=True))


def places_of(scores: ScoreTable, ids: Sequence[str]) -> np.ndarray:
    """The places of clips. Raises DatasetError for an id that is not in the dataset."""
    found = pc.index_in(pa.array(ids, pa.large_string()), _texts(scores, column_of(scores, "clip_id")))
    if found.null_count:
        raise DatasetError(f"no clip has the id {ids[found.to_pylist().index(None)]!r}")
    return np.asarray(found, np.int64)


def _among(scores: ScoreTable, ids: pa.Array | pa.ChunkedArray) -> np.ndarray:
    return np.asarray(pc.is_in(_texts(scores, column_of(scores, "clip_id")), ids.cast(pa.large_string())), bool)


def _holds(scores: ScoreTable, edits: Edits, condition: str, crop: bool) -> np.ndarray:
    """Which clips satisfy a condition. A clip without a value satisfies only `!=` and `!~`."""
    match = _CONDITION.fullmatch(condition)
    if match is None:
        raise DatasetError(f"{condition!r} is not a condition; write e.g. height>=720, camera=static or caption~dog")
    name, sign, value = match.groups()
    negated, sign = sign.startswith("!"), {"==": "="}.get(sign, sign).removeprefix("!")
    column = None if name in MANUAL else column_of(scores, name)
    is_text = column is None or column.kind == "label"
    allowed = ("=",) if name in ("tag", "edited") else ("=", "~") if is_text else (">=", "<=", ">", "<", "=")
    if sign not in allowed:
        signs = [*allowed, *(f"!{each}" for each in allowed if each in ("=", "~"))]
        raise DatasetError(f"{condition}: {name} takes {', '.join(signs)}")
    if column is None:
        found = _holds_manual(scores, edits, name, sign, value, condition)
    elif name == TRANSCRIPT:
        found = _has_text(_shown_texts(scores, edits, column), sign, value)
    elif is_text and (sign == "~" or not (value or column.labels)):  # no rule says "contains", or "has no text"
        found = _has_text(_texts(scores, column), sign, value)
        if sign == "~" and not isinstance(column, Column):  # a label beside an error is no value
            found &= passes_and_breaks(scores, Rule(column.name), crop)[0]
    else:
        passes, breaks = passes_and_breaks(scores, _rule(column, sign, value, condition), crop)
        found = breaks if sign in ("<", ">") else passes
    return np.asarray(found != negated)


def _rule(column: Score, sign: str, value: str, condition: str) -> Rule:
    """The rule that a condition stands for: `=`, `>=` and `<=` select the clips that pass it, `<` and `>` those that
    break it."""
    if column.kind == "label":
        if column.labels:
            _check(value, column.labels, condition)
        return Rule(column.name, labels=(value,))
    number = float(_number(value, precision(column), condition))
    low = number if sign in ("=", ">=", "<") else None
    high = number if sign in ("=", "<=", ">") else None
    return Rule(column.name, min=low, max=high)


def _holds_manual(scores: ScoreTable, edits: Edits, name: str, sign: str, value: str, condition: str) -> np.ndarray:
    if name == "tag":
        _check(value, list(edits.tags()), condition)
        return _among(scores, edits.tagged(value))
    if name == "edited":
        _check(value, BOOLEAN, condition)
        edited = _among(scores, edits.captions()["clip_id"]) | _among(scores, edits.transcripts()["clip_id"])
        return np.asarray(edited == (value == "true"))
    return _has_text(captions(scores, edits), sign, value)


def _has_text(texts: pa.ChunkedArray, sign: str, value: str) -> np.ndarray:
    texts = texts.fill_null("")
    found = pc.equal(texts, value) if sign == "=" else pc.match_substring(texts, value, ignore_case=True)
    return np.array(found, bool)


def _number(text: str, kind: type[np.floating], condition: str) -> np.floating:
    try:
        with np.errstate(over="ignore"):
            number = kind(float(text))
    except ValueError:
        number = kind("nan")
    if not np.isfinite(number):
        raise DatasetError(f"{condition}: {text!r} is not a number")
    return number


def _check(value: str, known: Sequence[str], what: str) -> None:
    if value not in known:
        raise DatasetError(f"{what}: there is no {value!r}; there are: {', '.join(known) or 'none yet'}")


def source_id(scores: ScoreTable, name: str) -> str:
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


def of_source(scores: ScoreTable, source: str) -> np.ndarray:
    """Which clips are from the source with this id: bool (clips,)."""
    ((number,),) = scores.con.execute("SELECT hash(?::VARCHAR)", [source]).fetchall()
    return np.asarray(scores.source == np.uint64(number))


def verdicts(scores: ScoreTable, bounds: Sequence[Bound], result: Outcome | None = None) -> dict[str, int]:
    """The number of clips that are kept, are dropped, are kept and repaired, and have each reason.

    `result` is the outcome of the bounds, if the caller has it already.
    """
    result = result or outcome(scores, bounds)
    counts = {"kept": result.kept[0], "dropped": result.all[0] - result.kept[0]}
    counts["repaired"] = int(np.count_nonzero(_with_verdict(scores, bounds, "repaired")))
    if has_masks(bounds):
        counts["masked"] = int(np.count_nonzero(_with_verdict(scores, bounds, "masked")))
    return counts | {each.text: result.total(result.has([each]))[0] for each in result.reasons}


def _repaired(scores: ScoreTable, bounds: Sequence[Bound]) -> np.ndarray:
    """Which clips are corrected manually, or lose pixels or frames to `crop: auto`."""

    def corrected() -> np.ndarray:
        found = np.zeros(scores.clips, bool)
        for rows, table in scores.stream([CORRECTION]):
            found[rows] = table[CORRECTION].is_valid()
        return found

    automatic = repairs(scores).values() if any(bound.crop for bound in bounds) else ()
    return np.asarray(np.logical_or.reduce([scores.once("corrected clips", corrected), *automatic]))


def _masked(scores: ScoreTable, bounds: Sequence[Bound]) -> np.ndarray:
    masked = masked_clips(scores, bounds)
    return masked.clips.where if masked else np.zeros(scores.clips, bool)


def _with_verdict(scores: ScoreTable, bounds: Sequence[Bound], verdict: str) -> np.ndarray:
    with marked(scores, bounds) as marks:
        if verdict in ("kept", "dropped"):
            return np.asarray(marks.keeps == (verdict == "kept"))
        if verdict == "repaired":
            return np.asarray(marks.keeps & (_repaired(scores, bounds) | _masked(scores, bounds)))
        if verdict == "trimmed":
            return np.asarray(marks.keeps & repairs(scores)["trimmed"] & any(bound.crop for bound in bounds))
        if verdict == "masked":
            return np.asarray(marks.keeps & _masked(scores, bounds))
        if verdict.startswith((FIRST, ONLY)):
            return _without_other_filters(scores, marks, verdict)
        return np.asarray(np.logical_and.reduce([with_any_reason(marks, part) for part in verdict.split(ALL_OF)]))


def with_any_reason(marks: Marked, verdict: str) -> np.ndarray:
    """Return which clips have any of these reasons, which `ANY_OF` joins. Raises DatasetError."""
    reasons = {each.text: each for each in marks.reasons}
    found = np.zeros(len(marks.keeps), bool)
    for text in verdict.split(ANY_OF):
        if text in reasons:
            found |= marks.has(reasons[text])
        elif text not in OCCASIONAL:
            known = ", ".join(["kept", "dropped", "repaired", "trimmed", "masked", *reasons])
            raise DatasetError(f"verdict: there is no {text!r}; there are: {known}")
    return found


def _without_other_filters(scores: ScoreTable, marks: Marked, verdict: str) -> np.ndarray:
    own = verdict.partition(":")[2]
    found = with_any_reason(marks, own)
    for other in filters_of(outcome_of(scores, marks.reasons, marks.masks), scores.known):
        if not any(reason.text in own.split(ANY_OF) for reason in other.reasons):
            found &= ~with_any_reason(marks, other.alone.verdict)
        elif verdict.startswith(FIRST):
            break
    return found
