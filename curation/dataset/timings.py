"""Where the CPU time of a scoring stage is recorded in the table of sources."""

import json
from collections import Counter
from collections.abc import Mapping
from typing import Any

import pyarrow as pa

from curation.scoring.scorer import STAGES

_CUSTOM = "scorer:"


def clock_of(stage: str) -> str:
    """The name under which a stage reports: a built-in stage has a column, the others share `by_scorer_s`."""
    return f"{stage}_s" if stage in STAGES else _CUSTOM + stage


def add_timings(row: dict[str, Any], spent: Mapping[str, float]) -> None:
    """Add what stages have reported to a source's row."""
    for name, seconds in spent.items():
        if name.startswith(_CUSTOM):
            stage, name, times = name.removeprefix(_CUSTOM), "scorers_s", json.loads(row.get("by_scorer_s") or "{}")
            row["by_scorer_s"] = json.dumps(times | {stage: times.get(stage, 0.0) + seconds}, sort_keys=True)
        row[name] = (row.get(name) or 0.0) + seconds


def custom_timings(sources: pa.Table) -> dict[str, float]:
    """The CPU time of each stage of users' scorers, over all sources."""
    total: Counter[str] = Counter()
    for times in sources["by_scorer_s"].drop_null():
        total.update(json.loads(times.as_py()))
    return dict(total)
