"""Up to 0.11, a dataset did not store its preset. The rules in its `job.yaml` tell which version it was made with."""

from pathlib import Path
from typing import Any

from curation.data_files import read_yaml
from pipelines.catalog.dataset import Dataset

Preset = dict[str, Any]


def preset_of_job(_: dict[str, Any], dataset: Dataset) -> dict[str, Preset] | None:
    """Return by name the released preset that is nearest to the job's rules."""
    if not all(map(dataset.storage.exists, ("job.yaml", "sources"))):
        return None
    decision = read_yaml(dataset.storage.read("job.yaml")).get("decision", {})
    released = read_yaml(Path(__file__).with_name("released_presets.yaml").read_bytes())
    rules, found = decision.get("rules", {}), {}

    def distance(version: Preset) -> tuple[int, int]:
        differing = sum(version["rules"].get(score) != rule for score, rule in rules.items())
        return differing, len(version["rules"].keys() - rules.keys())

    for name, versions in released.items():
        nearest = min(reversed(versions.values()), key=distance)
        shared = sum(rules.get(score) == rule for score, rule in nearest["rules"].items())
        is_likely = "preset" not in decision and 2 * shared > len(nearest["rules"])  # 0.3 stored no name
        if decision.get("preset") == name or is_likely:
            found[name] = nearest
    return found or None
