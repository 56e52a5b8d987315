"""The flawed captions of a dataset: repaired, withheld, or from before captions were checked."""

import math
import shlex
from collections import Counter
from collections.abc import Iterable
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.advice import Advised
from curation.scorers.captions.answers.check import FLAWS, NONE
from curation.scorers.captions.caption_flaws import BAD_ANSWERS, flaw
from curation.scorers.captions.scorer import ANY_CAPTION

COUNTED_COLUMNS = [f"{column}{ending}" for column in ANY_CAPTION for ending in ("_flaw", "_repair", "_error")]
"""What `count_flaws` reads."""
CHECKED_COLUMNS = [f"{column}{ending}" for column in ANY_CAPTION for ending in ("", "_flaw", "_repair")]
"""What `unrepaired` reads."""
_MOST_CHECKED = 2000  # clips of a table; checking one takes as long as exporting it
_BAD_ANSWER = f"^({'|'.join(BAD_ANSWERS)})"


def is_bad_answer(errors: pa.ChunkedArray) -> np.ndarray:
    """Return which of these errors stand for an unusable answer."""
    return np.asarray(pc.match_substring_regex(errors, _BAD_ANSWER).fill_null(False), bool)


def without_answers(errors: pa.ChunkedArray) -> pa.ChunkedArray:
    """Return errors without the answers that they quote, so that there are few different ones to count."""
    return pc.replace_substring_regex(errors, rf"(?s){_BAD_ANSWER}(: \w+)?: “.*", r"\1\2")


def count_flaws(clips: pa.Table) -> dict[str, int]:
    """Count the captions by `COLUMN FLAW OUTCOME`."""
    counts = {}
    for column in ANY_CAPTION:
        flaws, has_error = clips[f"{column}_flaw"], clips[f"{column}_error"].is_valid()
        outcomes = {
            "repaired": clips[f"{column}_repair"],
            "withheld": flaws.filter(has_error),
            "unrepaired": flaws.filter(pc.invert(has_error)),
        }
        for outcome, found in outcomes.items():
            for each in pc.value_counts(found.drop_null()).to_pylist():
                if each["values"] != NONE:
                    counts[f"{column} {each['values']} {outcome}"] = each["counts"]
    return counts


def flaw_rows(parts: Iterable[dict[str, int]]) -> list[dict[str, Any]]:
    """Add up results of `count_flaws`. Each row's `where` is the condition that selects its clips in Browse."""
    total = Counter[str]()
    for counts in parts:
        total.update(counts)
    rows = []
    for column in ANY_CAPTION:
        for kind in FLAWS:
            for outcome, ending in (("withheld", "flaw"), ("unrepaired", "flaw"), ("repaired", "repair")):
                if clips := total[f"{column} {kind} {outcome}"]:
                    where = f"{column}_{ending}={kind}"
                    rows.append({"column": column, "flaw": kind, "outcome": outcome, "clips": clips, "where": where})
    return rows


def unrepaired(clips: pa.Table) -> dict[str, np.ndarray]:
    """Return for each caption column which clips have a flawed caption that no repair has seen.

    Those without a flag are checked again, because the stored flags miss most refusals and all markup.
    """
    found = {}
    for column in ANY_CAPTION:
        is_unchecked = _is_unchecked(clips, column)
        found[column] = is_unchecked & np.asarray(pc.not_equal(clips[f"{column}_flaw"], NONE).fill_null(False), bool)
        for place in np.flatnonzero(is_unchecked & ~found[column]):
            found[column][place] = flaw(clips[column][place].as_py()) is not None
    return found


def count_unrepaired(clips: pa.Table, edited: pa.ChunkedArray) -> int:
    """Count the clips that have such a caption, except those with these ids, whose captions a person has replaced.

    Of many clips, evenly spaced ones are checked, and the count is an estimate.
    """
    clips = clips.select(CHECKED_COLUMNS).filter(pc.invert(pc.is_in(clips["clip_id"], edited.cast(pa.string()))))
    unchecked = np.flatnonzero(np.any([_is_unchecked(clips, column) for column in ANY_CAPTION], axis=0))
    if not len(unchecked):
        return 0
    sample = clips.take(unchecked[:: math.ceil(len(unchecked) / _MOST_CHECKED)])
    return round(float(np.any(list(unrepaired(sample).values()), axis=0).mean()) * len(unchecked))


def _is_unchecked(clips: pa.Table, column: str) -> np.ndarray:
    return np.asarray(pc.and_(clips[column].is_valid(), clips[f"{column}_repair"].is_null()), bool)


def unrepaired_warning(clips: int, dataset: str, decision: str) -> list[str]:
    """Return what an export says of so many clips."""
    if not clips:
        return []
    command = shlex.join(["clipmill", "score", dataset, "--decision", decision, "--only", "flawed-captions"])
    fact = (
        f"{clips} {'clip has' if clips == 1 else 'clips have'} a flawed caption that was never checked, such as a "
        f"refusal, a loop or a preamble, which is exported unchanged (in a large dataset, the number is an estimate)"
    )
    return [Advised(fact, f"; caption them again with `{command}`", "recaption")]
