"""The numbered migrations of a dataset. Add one at the end of `STEPS`, and never change one that was released."""

import base64
import copy
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa

from curation.data_files import read_yaml
from curation.dataset.job_inputs import JobInputs, input_folders
from curation.dataset.large_columns import id_numbers
from curation.fetch.passwords import hidden_in_spec, remember_spec
from curation.lists.layout import plain_name
from curation.rules.sampling_rules import SPLIT
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.migrations.inputs import UNCOMPARED, mark_inputs

# ----------------------------------------------------------------------------------------------------------------------
# Up to 0.11, a dataset did not store its preset. The rules in its `job.yaml` tell which version it was made with.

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


# ----------------------------------------------------------------------------------------------------------------------

Record = dict[str, Any]


class Step(NamedTuple):
    """A change of one JSON or YAML file of a dataset.

    Attributes:
        migrate: returns the record in today's form, or None if it has that form. It writes nothing to the dataset. It
            may read other files, in whichever form they are, but no more of the tables than their footers or one file.
        creates: it runs if the file is missing, on an empty record. Otherwise it runs if the file is there.
    """

    file: str
    migrate: Callable[[Record, Dataset], Record | None]
    creates: bool = False


def _filters_of_finished_job(_: Record, dataset: Dataset) -> Record | None:
    """Up to 0.4, a job did not note the filters that it gave its decision. They are those of its spec."""
    if not all(map(dataset.storage.exists, ("job.yaml", "report.html"))):
        return None
    decision = read_yaml(dataset.storage.read("job.yaml"))["decision"]
    asked = decision["rules"] | {"crop": decision.get("crop") or "off"}
    return {"decision": decision["name"], "asked": asked, "saved": None}


def _partition_by_whole_urls(partition: Record, _: Dataset) -> Record | None:
    """Up to 0.6, a URL's signature counted for its partition. The videos must stay in theirs."""
    return None if "hashes_secrets" in partition else partition | {"hashes_secrets": True}


def _marks_by_number(marks: Record, _: Dataset) -> Record | None:
    """Up to 0.7, the cache of recurring marks listed whole ids, and not which of them were its examples."""

    def encoded(clip_ids: list[str]) -> str:
        numbers = id_numbers(pa.chunked_array([clip_ids], pa.string()))
        return base64.b64encode(numbers.astype("<u8").tobytes()).decode()

    if not isinstance(marks["searched"], list):
        return None
    searched = encoded(marks["searched"])
    return marks | {"searched": searched, "examples": searched, "showing": list(map(encoded, marks["showing"]))}


def _inputs_of_job(_: Record, dataset: Dataset) -> Record | None:
    """Up to 0.11, only job.yaml named the inputs, and no record said which columns are from sidecars."""
    if not dataset.storage.exists("job.yaml"):
        return None
    given = read_yaml(dataset.storage.read("job.yaml")).get("input", {})
    columns = tuple(map(plain_name, given.get("columns") or ()))
    return asdict(JobInputs(input_folders(given.get("uris", ())), columns))


def _percentages_of_all_clips(job: Record, dataset: Dataset) -> Record | None:
    """Up to 0.11, a job's percentages were of all clips, and not of those that its preset keeps."""
    decision = job.get("decision", {})
    rules = decision.get("rules", {})
    has_percentages = any(rule.keys() & {"drop_lowest", "drop_highest"} for rule in rules.values())
    if not has_percentages or "percentages_among" in rules or not dataset.storage.list("decisions"):
        return None
    return job | {"decision": decision | {"rules": rules | {"percentages_among": {}}}}


def _refused_by_older_versions(job: Record, _: Dataset) -> Record | None:
    """Up to 0.11, no release reads `format.json`. None of them runs, scores or merges a job of version 2."""
    return job | {"version": 2} if job.get("version", 1) == 1 else None


def _job_without_passwords(job: Record, _: Dataset) -> Record | None:
    """Up to 0.11, the inputs had their passwords. These move to the user's folder, or the job would lose them."""
    if not remember_spec(job, replaces=False):
        raise ValueError("the user's folder cannot keep its passwords")  # so the next transaction tries again
    hidden = hidden_in_spec(job)
    return None if hidden == job else hidden


def _job_without_second_names(job: Record, _: Dataset) -> Record | None:
    """Up to 0.12, a job had `resources.round`, which did nothing, and could name retired versions of some scores."""
    migrated = copy.deepcopy(job)
    migrated.get("resources", {}).pop("round", None)
    scores = migrated.get("scores", {})
    text = scores.get("text")
    if isinstance(text, dict) and text.get("implementation") in ("fast_v1", "fast_v2", "fast_v3"):
        text["implementation"] = "fast"
    for score in ("sharpness", "block_damage", "copy_signature"):
        if scores.get("versions", {}).get(score) == 1:
            scores["versions"][score] = "auto"
    return None if migrated == job else migrated


STEPS = {
    2: Step(".job-filters.json", _filters_of_finished_job, creates=True),
    3: Step("partition.json", _partition_by_whole_urls),
    4: Step("cache/marks.json", _marks_by_number),
    5: Step(".inputs.json", _inputs_of_job, creates=True),
    6: Step("job.yaml", _percentages_of_all_clips),
    7: Step(UNCOMPARED, mark_inputs, creates=True),
    8: Step(".preset.json", preset_of_job, creates=True),
    9: Step("job.yaml", _refused_by_older_versions),
    10: Step("job.yaml", _job_without_passwords),
    11: Step("job.yaml", _job_without_passwords),  # 0.12 left their tokens and signatures
    12: Step("job.yaml", _job_without_second_names),
}
"""By the format that each leads to."""


def migrated_decision(decision: Record) -> Record:
    """Up to 0.11, every split had `duplicates: all`. One that dropped clips keeps that way, and so its verdicts.

    The record is inside the decision's table, so this is no step: readers apply it until the decision is saved again.
    """
    split = decision["rules"].get(SPLIT)
    if split and "duplicates" not in split and split["clips"]["dropped_alone"]:
        split["rule"] = split["rule"] | {"duplicates": "all"}
    return decision
