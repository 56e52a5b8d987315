"""Which saved decisions are a tier. Their rules say so, whatever they are called."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from curation.rules import presets
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import job_decision, names, read_decision


def tier_of(decision: Mapping[str, Any]) -> str | None:
    """Return the strictest tier by most of whose scores a decision filters.

    It need not have all, nor the same thresholds: people adapt a tier, and presets gain scores. Percentages do not
    count, since they are on the scores of models that few datasets have.
    """
    found, earlier = None, set[str]()
    for preset in presets.TIERS:
        rules = presets.read(preset)["rules"]
        added = {score for score, rule in rules.items() if "drop_lowest" not in rule} - earlier
        if 2 * len(added & decision["rules"].keys()) > len(added):
            found = preset
        earlier |= added
    return found


def tier_decisions(dataset: Dataset, preset: str) -> list[str]:
    """Return the saved decisions of this tier."""
    found = []
    for name in names(dataset):
        with suppress(DatasetError):  # whatever opens that decision says what is wrong with it
            if tier_of(read_decision(dataset, name)) == preset:
                found.append(name)
    return found


def later_stages(dataset: Dataset, name: str) -> list[str]:
    """Return the saved decisions that leave out what a person drops in this one."""
    others = [each for each in names(dataset) if each != name]
    if not others or name != job_decision(dataset)["name"]:
        return []
    later = {*presets.LATER_STAGES, *tier_decisions(dataset, "finetune")}
    return [each for each in others if each in later]
