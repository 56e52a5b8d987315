"""The columns that a score's bounds are compared with, and the quantiles that statistics give."""

from collections.abc import Sequence

import pyarrow as pa

from curation.dataset import schema
from curation.decisions._clip_view import connect as connect
from curation.decisions._clip_view import quote as quote
from curation.decisions._clip_view import text as text
from curation.decisions._clip_view import view_clips as view_clips
from curation.decisions.by_part import Scores
from curation.decisions.rules import Frames

QUANTILES = (0.0, 0.01, 0.05, 0.1, 0.125, 0.25, 0.5, 0.75, 0.875, 0.9, 0.95, 0.99, 1.0)
TOP = 0.995  # the quantile at which a histogram's axis ends


_LOW = {"any": "low", "all": "high", "mean": "mean"}
_HIGH = {"any": "high", "all": "low", "mean": "mean"}


def low_column(score: schema.Score, frames: Frames) -> str:
    """The value column that a lower bound is compared with."""
    return f"{score.name}|{_LOW[frames]}" if score.kind == "per_frame" else score.name


def high_column(score: schema.Score, frames: Frames) -> str:
    """The value column that an upper bound is compared with."""
    return f"{score.name}|{_HIGH[frames]}" if score.kind == "per_frame" else score.name


def listed_ids(scores: Scores, sets: Sequence[str] | None) -> pa.Array | None:
    """The clip ids of these sets. Raises RulesError."""
    return None if sets is None else pa.concat_arrays(map(scores.sets, sets))
