"""The time that `crop: auto` trims off clips. Whole milliseconds add up to the same in any parts and order."""

import numpy as np

from curation.decisions.part_scores import PartScores
from curation.decisions.score_table import ScoreTable


def trimmed_ms(part: PartScores) -> np.ndarray:
    """Return what each clip loses by `crop: auto`: int32 (clips,)."""

    def compute() -> np.ndarray:
        whole, left = (part.column(part.score(name).name) for name in ("duration_s", "duration_s.cropped"))
        return np.asarray(np.round(1000 * np.nan_to_num(whole - left)), np.int32)

    return np.asarray(part.once("trimmed_ms", compute))


def delivered_s(scores: ScoreTable, places: np.ndarray, crop_limit: float | None) -> float:
    """Return the duration of the clips at these places, as delivered. `crop_limit` is None without `crop: auto`."""
    lost_ms = 0 if crop_limit is None else trimmed_ms(scores)[places].sum()
    return float(scores.columns.us[places].sum() / 1e6 - lost_ms / 1000)
