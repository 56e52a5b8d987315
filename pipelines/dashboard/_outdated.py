"""Says on every page that a saved decision is behind the dataset: its file and its shards then have other clips."""

from typing import Any

from pipelines.catalog.decisions.files import bounds_of, outdated
from pipelines.catalog.words import formatting
from pipelines.dashboard.datasets import OpenDataset
from pipelines.dashboard.page import part


def outdated_words(record: dict[str, Any], clips: int) -> str:
    """Why a decision is behind a dataset that now has so many clips."""
    then = record["clips"]
    why = "The scores have changed since it was saved."
    if then["candidates"] != clips:
        before = formatting.clip_count(then["candidates"])
        why = f"It was saved when the dataset had {before}; now it has {formatting.count(clips)}."
    kept = formatting.clip_count(then["kept"])
    return f"The decision {record['name']} is outdated. {why} Its exports get the {kept} that it kept then."


def outdated_notice(data: OpenDataset, record: dict[str, Any] | None, link: str, *, is_judged: bool = False) -> str:
    """Return the notice as HTML, or nothing.

    Args:
        is_judged: the page applies the decision to all clips anyway. Otherwise only a large dataset's number of clips
            is compared, because changed scores show only in a pass over its files.
    """
    if record is None:
        return ""
    scores = data.parts
    is_behind = record["clips"]["candidates"] != scores.clips
    if not is_behind and (is_judged or scores.sample_stride is None):
        is_behind = outdated(scores, bounds_of(scores, record), record)
    return part("outdated", outdated_words(record, scores.clips), record["name"], link) if is_behind else ""
