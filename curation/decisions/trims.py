"""The time that `crop: auto` trims off clips. Whole milliseconds add up to the same in any parts and order."""

from collections.abc import Mapping
from typing import Any

import numpy as np

from curation.decisions.part_scores import PartScores
from curation.decisions.score_table import ScoreTable


def trimmed_ms(part: PartScores) -> np.ndarray:
    """Return what each clip loses by `crop: auto`: int32 (clips,)."""

    def compute() -> np.ndarray:
        whole, left = (part.column(part.score(name).name) for name in ("duration_s", "duration_s.cropped"))
        return np.asarray(np.round(1000 * np.nan_to_num(whole - left)), np.int32)

    return np.asarray(part.once("trimmed_ms", compute))


def delivered_us(part: PartScores, is_trimmed: bool) -> np.ndarray:
    """Return each clip's duration as it is delivered, in microseconds. `is_trimmed` is true with `crop: auto`."""
    return part.columns.us - 1000.0 * trimmed_ms(part) if is_trimmed else part.columns.us


def recorded_yield_s(decision: Mapping[str, Any]) -> float:
    """Return the seconds that a saved decision delivers. Its `seconds` are those of the untrimmed clips."""
    return max(0.0, float(decision["seconds"]["kept"] - decision.get("trimmed_s", 0.0)))


def delivered_s(scores: ScoreTable, places: np.ndarray, crop_limit: float | None) -> float:
    """Return the duration of the clips at these places, as delivered. `crop_limit` is None without `crop: auto`."""
    return float(delivered_us(scores, crop_limit is not None)[places].sum() / 1e6)
