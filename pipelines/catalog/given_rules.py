"""Rules as a person gives them: a mapping, a YAML file or the name of a preset."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from curation.data_files import read_yaml
from curation.decisions import presets
from curation.decisions.rules import Rules, RulesError, parse_rules
from pipelines.catalog.snapshot import Snapshot

GivenRules = Rules | Mapping[str, Any] | str | Path


def read_rules(given: GivenRules, snapshot: Snapshot, say: Callable[[str], None]) -> Rules:
    """The rules for this dataset. `say` is told which of a preset's were left out. Raises RulesError or OSError."""
    scores = snapshot.scores
    if isinstance(given, Path) or (isinstance(given, str) and given.endswith((".yaml", ".yml"))):
        try:
            return parse_rules(read_yaml(Path(given).read_bytes()), scores=scores.filterable)
        except ValueError as error:
            raise RulesError(f"{given}: {error}") from None
    if not isinstance(given, str):
        return parse_rules(given, scores=scores.filterable)
    rules, left_out = presets.fitted(given, scores)
    if left_out:
        say(f"preset {given}: left out, because no clip has the score: {', '.join(left_out)}")
    return rules
