"""Which clips satisfy a condition such as `height>=720`, `camera=static` or `caption~dog`."""

import re
from collections.abc import Sequence
from decimal import Decimal
from difflib import get_close_matches
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import Score
from curation.lists.numbers import EXACT_FLOATS
from curation.rules.columns import BOOLEAN, Column, has_integers, precision
from curation.rules.rules import Rule
from curation.scorers.captions.kinds import CAPTIONS
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.rows.journal import CAPTION, TRANSCRIPT, Edits
from pipelines.catalog.scores.by_part import select_clips
from pipelines.catalog.scores.clip_ids import with_ids
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.bounds import judged_score
from pipelines.catalog.verdicts.reasons import passing_and_breaking

# ----------------------------------------------------------------------------------------------------------------------
# The texts of a part's clips as people see them: with the edits of captions and transcripts.

CAPTION_COLUMNS = [f"caption_{kind}" for kind in CAPTIONS]


class Text(NamedTuple):
    """A text column, or `CAPTION` for the one that `clip_caption` chooses. `edited` has `clip_id` and the new texts."""

    column: str
    edited: pa.Table | None = None

    @classmethod
    def of(cls, column: str, edits: Edits | None) -> Text:
        """Return a column with its edits, if it can have any."""
        if edits is None or column not in (CAPTION, TRANSCRIPT):
            return cls(column)
        return cls(column, edits.captions() if column == CAPTION else edits.transcripts())


def texts_in(part: PartScores, text: Text) -> pa.ChunkedArray:
    """Return each clip's text, or null."""
    if text.column == CAPTION:
        kinds = [pc.if_else(pc.equal(kind, ""), None, kind) for kind in part.stored(CAPTION_COLUMNS).columns]
    else:
        kinds = [part.stored([text.column]).column(0)]
    if text.edited:
        rows = pc.index_in(part.stored(["clip_id"])["clip_id"], text.edited["clip_id"])
        kinds.insert(0, text.edited.column(1).take(rows))
    return pc.coalesce(*(kind.cast(pa.large_string()) for kind in kinds))


# ----------------------------------------------------------------------------------------------------------------------

_CONDITION = re.compile(r"\s*([\w.\-]+)\s*(>=|<=|!=|!~|==|=|>|<|~)\s*(.*?)\s*", re.S)
MANUAL = ("caption", "edited", "tag")
"""What conditions can name besides columns: the caption as exported, whether a text is edited, and the tags."""


def column_of(scores: Snapshot, name: str) -> Score:
    """The score or column of that name, with dots or underscores. Raises DatasetError."""
    for each in scores.filterable:
        if name in (each.name, each.column):
            return each
    known = [each.name for each in scores.filterable] + list(MANUAL)
    near = get_close_matches(name, known, 3)
    hint = f"did you mean {' or '.join(near)}?" if near else "`clipmill browse DATASET --columns` lists them"
    raise DatasetError(f"no column is called {name!r}; {hint}")


def compared_score(scores: Snapshot, number: Score, crop: bool) -> Score:
    """Return the `judged_score` of a numeric column, without a pass over the clips where that can tell nothing."""
    twin = scores.by_name.get(f"{number.name}.cropped") if crop else None
    if twin is None:
        return number
    return twin if isinstance(twin, Column) else judged_score(scores, number.name, crop)  # a formula has every value


def satisfying(scores: Snapshot, edits: Edits, condition: str, crop: bool) -> ClipSet:
    """Return the clips that satisfy a condition. A clip without a value satisfies only `!=` and `!~`.

    Raises:
        DatasetError: it is no condition, or does not fit its column.
    """
    match = _CONDITION.fullmatch(condition)
    if match is None:
        raise DatasetError(f"{condition!r} is not a condition; write e.g. height>=720, camera=static or caption~dog")
    name, sign, value = match.groups()
    is_negated, sign = sign.startswith("!"), {"==": "="}.get(sign, sign).removeprefix("!")
    column = None if name in MANUAL else column_of(scores, name)
    is_text = column is None or column.kind == "label"
    allowed = ("=",) if name in ("tag", "edited") else ("=", "~") if is_text else (">=", "<=", ">", "<", "=")
    if sign not in allowed:
        signs = [*allowed, *(f"!{each}" for each in allowed if each in ("=", "~"))]
        raise DatasetError(f"{condition}: {name} takes {', '.join(signs)}")
    if column is None:
        found = _with_manual(scores, edits, name, sign, value, condition)
    elif is_text:
        found = _with_label(scores, edits, column, sign, value, condition)
    else:
        found = _with_number(scores, compared_score(scores, column, crop), sign, value, condition)
    return ~found if is_negated else found


def _with_number(scores: Snapshot, score: Score, sign: str, value: str, condition: str) -> ClipSet:
    """`=`, `>=` and `<=` select the clips that pass such a rule, and `<` and `>` those that break it."""
    number = float(_number(value, precision(score), condition))
    if has_integers(score) and abs(number) >= EXACT_FLOATS:
        number = int(Decimal(value))
    low = number if sign in ("=", ">=", "<") else None
    high = number if sign in ("=", "<=", ">") else None
    passing, breaking = passing_and_breaking(scores, score, Rule(score.name, min=low, max=high))
    return breaking if sign in ("<", ">") else passing


def _with_label(scores: Snapshot, edits: Edits, column: Score, sign: str, value: str, condition: str) -> ClipSet:
    if sign == "=" and column.labels:
        _check(value, column.labels, condition)
    if column.name == "clip_id" and sign == "=":
        return with_ids(scores, [value])
    if isinstance(column, Column) or (sign == "=" and not value):
        return _with_text(scores, Text.of(column.column, edits), sign, value)
    score = scores.score(column.name)
    if sign == "=":
        return passing_and_breaking(scores, score, Rule(score.name, labels=(value,)))[0]
    scored, _ = passing_and_breaking(scores, score, Rule(score.name))  # a label beside an error is no value
    return scored & _with_text(scores, Text(column.column), sign, value)


def _with_manual(scores: Snapshot, edits: Edits, name: str, sign: str, value: str, condition: str) -> ClipSet:
    if name == "tag":
        _check(value, list(edits.tags()), condition)
        return with_ids(scores, edits.tagged(value))
    if name == "edited":
        _check(value, BOOLEAN, condition)
        edited = with_ids(scores, edits.captions()["clip_id"]) | with_ids(scores, edits.transcripts()["clip_id"])
        return edited if value == "true" else ~edited
    return _with_text(scores, Text.of(CAPTION, edits), sign, value)


def _with_text(scores: Snapshot, text: Text, sign: str, value: str) -> ClipSet:
    return select_clips(scores, _has_text, text, sign, value, step=f"searching {text.column}")


def _has_text(part: PartScores, text: Text, sign: str, value: str) -> np.ndarray:
    texts = texts_in(part, text).fill_null("")
    found = pc.equal(texts, pa.scalar(value)) if sign == "=" else pc.match_substring(texts, value, ignore_case=True)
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
