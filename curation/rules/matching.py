"""Whether values break a rule: labels in bulk, and one clip at a time for gates."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.lists.numbers import is_large_integer
from curation.rules.columns import BUILT_IN, Column, precision
from curation.rules.rules import Rule
from curation.scoring.finished_clip import FinishedClip

_AS_LIKE = str.maketrans({"*": "%", "?": "_", "%": r"\%", "_": r"\_", "\\": "\\\\"})


def refused(rule: Rule, labels: pa.Array | pa.ChunkedArray) -> np.ndarray:
    """Which of these texts or booleans the rule drops: bool (n,). A null is not refused."""
    labels = labels.cast(pa.string())
    found = np.zeros(len(labels), bool)
    for listed, wanted in ((rule.labels, True), (rule.not_labels, False)):
        if listed is not None:
            found |= np.asarray(pc.is_in(labels, pa.array(listed, pa.string()))) != wanted
    for patterns, wanted in ((rule.matches, True), (rule.not_matches, False)):
        if patterns is not None:
            found |= _matches(labels, patterns) != wanted
    return found & np.asarray(labels.is_valid(), bool)


def _matches(labels: pa.Array | pa.ChunkedArray, patterns: Sequence[str]) -> np.ndarray:
    hits = (pc.match_like(labels, each.translate(_AS_LIKE), ignore_case=True) for each in patterns)
    return np.asarray(np.any([np.asarray(hit.fill_null(False)) for hit in hits], axis=0))


def breaks(rule: Rule, row: Mapping[str, Any]) -> bool:
    """Whether a clip's row breaks the absolute part of a rule, exactly as a decision would find once the row is stored.

    A value that is missing, has an error or is not finite breaks nothing.
    """
    score, name = BUILT_IN.get(rule.score), rule.score.replace(".", "_")
    value = row.get(name)
    if not isinstance(score, Column):
        value = value if row.get(f"{name}_error") is None else None
    elif score.formula is not None and name not in row:
        value = score.numbers(pa.table({each: [row.get(each)] for each in score.reads}))
    if value is None:
        return False
    if rule.min is None and rule.max is None:
        return isinstance(value, str | bool) and bool(refused(rule, pa.array([value]))[0])
    if is_large_integer(value):
        return (rule.min is not None and value < rule.min) or (rule.max is not None and value > rule.max)
    kind = precision(score)
    with np.errstate(over="ignore"):
        values = np.asarray(value, kind).ravel()
    if not (len(values) and np.isfinite(values).all()):
        return False
    low, high, mean = values.min(), values.max(), kind(values.mean(dtype=np.float64))
    low, high = {"any": (low, high), "all": (high, low), "mean": (mean, mean)}[rule.frames]
    return bool((rule.min is not None and low < kind(rule.min)) or (rule.max is not None and high > kind(rule.max)))


# ----------------------------------------------------------------------------------------------------------------------
# Gates: rules that stop a clip during the job, so that later stages do not work on it.


def apply_gates(clip: FinishedClip, gates: Sequence[Rule]) -> None:
    """Record the first gate that the clip breaks. A missing value breaks none."""
    row = clip.row | {"media_size": len(clip.data)}
    clip.row["gate"] = row.get("gate") or next((gate.score for gate in gates if breaks(gate, row)), None)
