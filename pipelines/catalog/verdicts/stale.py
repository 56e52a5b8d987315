"""Stale scores: those that saw another crop of a clip than a decision delivers, or saw it before a correction.

A score records its crop in `<column>_scored_on`. Null is the whole frame, which is what releases without that field
showed to every scorer.
"""

import shlex
from collections import Counter
from collections.abc import Callable, Iterable

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.advice import Advised
from curation.clips.correction import CORRECTION, MANUAL_CROP, correction_of
from curation.clips.delivery import BOX_COLUMNS, boxes
from curation.dataset.schema import CLIPS
from curation.scoring.column import SCORED_ON

_RANGE = ("clean_start_frame", "clean_end_frame")
_NAMED = 12  # scores in a warning


def recorded(clips: pa.Schema) -> list[str]:
    """The scores that record their crop."""
    return [field.name for field in clips if b"scored_on" in (field.metadata or {})]


def columns_to_read(scores: Iterable[str]) -> list[str]:
    """Those that tell whether these scores are stale."""
    records = (score + end for score in scores for end in (SCORED_ON, "_model", "_error"))
    return [*BOX_COLUMNS, *MANUAL_CROP, *_RANGE, CORRECTION, *records]


def stale_scores(clips: pa.Table, scores: Iterable[str], crop_limit: float | None) -> dict[str, np.ndarray]:
    """For each of these `recorded` scores, a bool (clips,) that is true where it saw another crop; and for
    any score, where it was measured before a correction."""
    delivered = _delivered_crops(clips, crop_limit)
    found = {}
    for score in scores:
        seen = pc.fill_null(clips[score + SCORED_ON].cast(pa.string()), "")
        found[score] = np.array(pc.and_(pc.is_valid(clips[f"{score}_model"]), pc.not_equal(seen, delivered)))
    for place in np.flatnonzero(clips[CORRECTION].is_valid()).tolist() if CORRECTION in clips.column_names else ():
        correction = correction_of({CORRECTION: clips[CORRECTION][place].as_py()})
        for score in correction.stale if correction else ():
            found.setdefault(score, np.zeros(clips.num_rows, bool))[place] = True
    return found


def stale_warnings(
    parts: Callable[[list[str]], Iterable[pa.Table]],
    schema: pa.Schema,
    crop_limit: float | None,
    dataset: str,
    decision: str,
) -> list[str]:
    """What an export says if its clips have stale scores: one line, or none.

    Args:
        parts: gives these columns of the exported clips, a table at a time.
        schema: of the dataset's clips.
    """
    found = count_stale(parts(columns_to_read(recorded(schema))), schema, crop_limit)
    return stale_words(*found, dataset, decision)


def count_stale(parts: Iterable[pa.Table], schema: pa.Schema, crop_limit: float | None) -> tuple[int, Counter[str]]:
    """How many of these clips have a stale score, and how many by score."""
    checked = recorded(schema)
    affected, scores = 0, Counter[str]()
    for clips in parts:
        any_stale = np.zeros(clips.num_rows, bool)
        for score, stale in stale_scores(clips, checked, crop_limit).items():
            with_value = stale & np.asarray(pc.is_null(clips[f"{score}_error"])) if score in checked else stale
            scores[score] += int(with_value.sum())
            any_stale |= with_value
        affected += int(any_stale.sum())
    return affected, scores


def stale_words(affected: int, scores: Counter[str], dataset: str, decision: str) -> list[str]:
    """`stale_warnings`, given what `count_stale` found."""
    if not affected:
        return []
    command = f"clipmill score {shlex.quote(dataset)} --decision {shlex.quote(decision)}"
    own = [score for score in +scores if score not in CLIPS.names]
    named = ", ".join(list(+scores)[:_NAMED]) + (", ..." if len(+scores) > _NAMED else "")
    fact = (
        f"{affected} {'clip has' if affected == 1 else 'clips have'} stale scores, measured on another crop or time "
        f"range than the exported one"
    )
    advice = f" ({named}); update them with `{command}`"
    if own:  # no page can name a scorer's code
        return [Advised(fact, f"{advice}, adding --scorer for {', '.join(own)}")]
    return [Advised(fact, advice, "rescore")]


def _delivered_crops(clips: pa.Table, crop_limit: float | None) -> pa.Array:
    """Each clip's crop and clean range as a score records them; empty for the whole clip."""
    names = {*BOX_COLUMNS, *MANUAL_CROP}.intersection(clips.column_names)
    numbers = {name: np.asarray(clips[name].cast(pa.float64())) for name in names}
    found = boxes(numbers, crop_limit)
    is_cropped = (found[:, 2] != numbers["width"]) | (found[:, 3] != numbers["height"])
    written = pc.binary_join_element_wise(*(pa.array(side).cast(pa.string()) for side in found.T), ",")
    crops = pc.if_else(pa.array(is_cropped), written, "")
    if crop_limit is None or _RANGE[0] not in clips.column_names:
        return crops
    edges = (clips[name].combine_chunks().cast(pa.string()) for name in _RANGE)
    return pc.coalesce(pc.binary_join_element_wise(written, *edges, ","), crops)
