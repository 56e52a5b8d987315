"""The filters that a person has changed in a job's decision stay when the job runs again.

Each filter is followed on its own. Where both the person and the spec have changed one, the spec counts.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from curation.dataset.schema import BY_HAND
from curation.plural import plural
from curation.rules.rules import AMONG, RulesError, parse_rules
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.migrations.run import read_migrated
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.words.formatting import some_of
from pipelines.errors import Refused
from pipelines.job._preset_rules import Gaps
from pipelines.spec import Spec
from pipelines.spec.sections import NEWEST


def filters_in(record: Mapping[str, Any]) -> dict[str, Any]:
    """Return the rules of a decision's record and the keys beside them, without its manual choices."""
    rules = {score: entry["rule"] for score, entry in record["rules"].items() if score != BY_HAND.name}
    among = {AMONG: record[AMONG]} if AMONG in record else {}
    return rules | {"crop": record.get("crop", "off")} | among


def saved_rules(dataset: Dataset, name: str) -> dict[str, Any] | None:
    """The rules of a decision as it was made last, which may be others than the job's; None without one."""
    try:
        return filters_in(read_decision(dataset, name))
    except DatasetError:
        return None


class SavedChanges:
    """The filters of the job's decision that are no longer as the job has saved them."""

    def __init__(self, spec: Spec, dataset: Dataset, scores: Snapshot, gaps: Gaps) -> None:
        self._storage, self._name, self._asked = dataset.storage, spec.decision.name, asked_filters(spec)
        self._before: dict[str, Any] = {}
        self._kept: dict[str, Any] = {}  # None stands for a filter that was removed
        self._overruled: dict[str, Any] = {}
        self._kept_clips: int | None = None  # before a newer preset is adopted
        last, now = read_job_filters(dataset.storage), saved_rules(dataset, self._name)
        if now is None:
            return
        if spec.decision.preset.endswith(NEWEST):
            self._kept_clips = read_decision(dataset, self._name)["clips"]["kept"]
        if last is None:  # someone may have saved a decision during the first run
            last = JobFilters(self._name, {}, {"crop": "off"})
        if last.decision != self._name:
            return
        self._before = _as_saved(spec, last.asked, scores) if last.saved is None else last.saved
        if last.saved is None and (last.asked.keys() - now.keys()).intersection(gaps.in_all_clips):
            # No release could apply these rules, so the decision is that of a still earlier spec.
            self._overruled = {name: rule for name, rule in now.items() if rule != self._before.get(name)}
            return
        if last.saved is None and not scores.clips:
            return  # a decision on no clip has lost the rules on scores that nothing had
        for name in now | self._before:
            if now.get(name) != self._before.get(name):
                keys = ("crop", name) if name == "crop_loss" else (name,)  # `crop` brings that rule
                is_as_before = all(self._asked.get(key) == last.asked.get(key) for key in keys)
                (self._kept if is_as_before else self._overruled)[name] = now.get(name)

    def applied_to(self, rules: Mapping[str, Any]) -> dict[str, Any]:
        """Return the job's rules with these changes."""
        return {name: rule for name, rule in {**rules, **self._kept}.items() if rule is not None}

    def remember(self, record: Mapping[str, Any]) -> list[str]:
        """Note the job's own part of the decision that it has just saved. Returns what the user should know."""
        now = filters_in(record)
        own = now | {name: self._before.get(name) for name in self._kept}
        write_job_filters(self._storage, JobFilters(self._name, self._asked, own))
        replaced = [f"{name} (was {rule or 'off'})" for name, rule in self._overruled.items() if rule != now.get(name)]
        effects = {
            "kept the saved filters that differ from the job's": list(self._kept),
            "the job's filters have changed, and replace the saved ones": replaced,
        }
        lines = [f"{effect}: {some_of(names)}" for effect, names in effects.items() if names]
        if self._kept_clips is not None:
            lines.append(
                f"keeps {plural(record['clips']['kept'], 'clip')} with the newest preset, "
                f"and kept {self._kept_clips} before"
            )
        return [f"decision {self._name}: {line}" for line in lines]


def _as_saved(spec: Spec, asked: Mapping[str, Any], scores: Snapshot) -> dict[str, Any]:
    """Return the filters as a decision records them."""
    saved = {"crop": asked["crop"]}
    for name in sorted(asked, key=lambda name: name != "crop"):  # `crop` brings a rule, which a later one replaces
        with suppress(RulesError):  # the decision cannot have a rule on a score that the dataset lacks
            parsed = parse_rules({"rules": {name: asked[name]}, "on_error": spec.on_error}, scores=scores.filterable)
            saved |= parsed.as_data()["rules"]
    return saved


# ----------------------------------------------------------------------------------------------------------------------
# `.job-filters.json`: the filters that the job last gave its decision. They tell a rerun what a person has changed.

NAME = ".job-filters.json"


class JobFilters(NamedTuple):
    """Rules by score, and `crop`.

    `asked` is what the spec said. `saved` is what the decision made of that, and None after an earlier release's run.
    """

    decision: str
    asked: dict[str, Any]
    saved: dict[str, Any] | None


def asked_filters(spec: Spec) -> dict[str, Any]:
    """Return the rules of the spec's decision, and `crop`."""
    decision = spec.decision.model_dump(mode="json")
    return dict(decision["rules"], crop=decision["crop"] or "off")


def read_job_filters(storage: Storage) -> JobFilters | None:
    """Raises Refused if the file is damaged."""
    try:
        return parse_record(JobFilters, read_migrated(storage, NAME), storage.url(NAME))
    except FileNotFoundError:
        return None
    except DamagedRecord:
        raise Refused(f"{storage.url(NAME)} is damaged; delete it, and run the command again") from None


def write_job_filters(storage: Storage, filters: JobFilters) -> None:
    storage.write(NAME, json.dumps(filters._asdict()).encode())
