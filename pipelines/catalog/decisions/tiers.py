"""Which saved decisions are a tier. Their rules say so, whatever they are called."""

from contextlib import suppress

from curation.rules import presets
from curation.rules.rules import EXTENDS
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import job_decision, names, read_decision, saved_name
from pipelines.catalog.decisions.given_rules import fitted
from pipelines.catalog.scores.snapshot import Snapshot


def tier_decisions(dataset: Dataset, scores: Snapshot, preset: str) -> list[str]:
    """Return the decisions that filter by most of the scores which this preset adds; first the one with its name.

    They need not have all, nor the same thresholds: people adapt a tier, and presets and datasets gain scores.
    """
    data = presets.read(preset)
    own = {rule.score for rule in fitted(preset, scores)[0].rules}
    if EXTENDS in data:
        own -= {"crop_loss", *data[EXTENDS]["rules"]}
    first = (saved_name(dataset, preset), job_decision(dataset)["name"])
    there = names(dataset)
    found = []
    for name in dict.fromkeys([*(each for each in first if each in there), *there]):
        with suppress(DatasetError):  # whatever opens that decision says what is wrong with it
            shared = own & read_decision(dataset, name)["rules"].keys()
            if 2 * len(shared) > len(own) or (name == preset and 2 * len(shared) == len(own)):
                found.append(name)
    return found


def later_stages(dataset: Dataset, scores: Snapshot, name: str) -> list[str]:
    """Return the saved decisions that leave out what a person drops in this one."""
    others = [each for each in names(dataset) if each != name]
    if not others or name != job_decision(dataset)["name"]:
        return []
    later = {*presets.LATER_STAGES, *tier_decisions(dataset, scores, "finetune")}
    return [each for each in others if each in later]
