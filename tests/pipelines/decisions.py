"""Saving a decision in one call."""

from typing import Any

from curation.rules.rules import parse_rules
from pipelines.catalog.dataset import Dataset
from pipelines.selection.clips import open_clips


def decide(dataset: str | Dataset, rules: Any, name: str) -> dict[str, Any]:
    """Apply rules, or their YAML data, to every clip and save the decision. Returns its record."""
    clips = open_clips(dataset)
    return clips.decide(parse_rules(rules, scores=clips.catalog.now().filterable), name)
