"""Saving a decision in one call."""

from typing import Any

from curation.rules.rules import parse_rules
from pipelines.api.clips import clips_of
from pipelines.catalog.dataset import Dataset


def decide(dataset: str | Dataset, rules: Any, name: str) -> dict[str, Any]:
    """Apply rules, or their YAML data, to every clip and save the decision. Returns its record."""
    clips = clips_of(dataset)
    return clips.decide(parse_rules(rules, scores=clips.catalog.now().filterable), name)
