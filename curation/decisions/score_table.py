"""The scores of every candidate clip, as DuckDB sees them: the Parquet rows, and a narrow numeric table beside them.

Relations in the connection:

    clips   the Parquet rows with every column of `schema.CLIPS` (null where an older dataset lacks it) and the
            dataset's extra columns
    scores  one row per clip, in the order of the files: `us` (duration, microseconds), `gate` (0 or the number of the
            gate), `source` (hash of source_id), `place` (the row, counted over all files), `missing` (bit i: no value
            for the i-th known score), and per score its value columns: NAME for a number, NAME|low NAME|high NAME|mean
            for one value per frame, NAME as a code for a label

`scores` is a view of the arrays of `curation.decisions.score_columns`, which hold no value but finite numbers: DuckDB
sees null elsewhere. Seconds are summed as whole microseconds, so that sums do not depend on the order in which they are
added.
"""

# In every module that names DuckDB's types: an evaluated annotation keeps the type alive for as long as any library
# holds one of the module's functions, and DuckDB then prints a list of "leaked" objects at exit.
from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa

from curation.dataset import schema
from curation.decisions._clip_view import connect as connect
from curation.decisions._clip_view import quote as quote
from curation.decisions._clip_view import text as text
from curation.decisions._clip_view import view_clips as view_clips
from curation.decisions.by_part import Scores
from curation.decisions.rules import Frames
from curation.moved import former

__getattr__ = former(__name__, "curation.decisions._released")

QUANTILES = (0.0, 0.01, 0.05, 0.1, 0.125, 0.25, 0.5, 0.75, 0.875, 0.9, 0.95, 0.99, 1.0)
TOP = 0.995  # the quantile at which a histogram's axis ends


_LOW = {"any": "low", "all": "high", "mean": "mean"}
_HIGH = {"any": "high", "all": "low", "mean": "mean"}


def low_column(score: schema.Score, frames: Frames) -> str:
    """The column of `scores` that a lower bound is compared with."""
    return f"{score.name}|{_LOW[frames]}" if score.kind == "per_frame" else score.name


def high_column(score: schema.Score, frames: Frames) -> str:
    """The column of `scores` that an upper bound is compared with."""
    return f"{score.name}|{_HIGH[frames]}" if score.kind == "per_frame" else score.name


def listed_ids(scores: Scores, sets: Sequence[str] | None) -> pa.Array | None:
    """The clip ids of these sets. Raises RulesError."""
    return None if sets is None else pa.concat_arrays(map(scores.sets, sets))
