"""The rules of a job's decision, where the dataset has clips or a decision already."""

import json
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import yaml

from curation.clips.delivery import MAX_LOSS
from curation.dataset.schema import BY_HAND
from curation.plural import plural
from curation.rules import presets
from curation.rules.repairs import OVERLAYS
from curation.rules.rules import AMONG, EXTENDS, RulesError, parse_rules
from curation.rules.sampling_rules import COPIES, SPLIT
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.decisions.given_rules import PARTLY_APPLIED, keeping_unmeasured, partly_measured
from pipelines.catalog.migrations.run import read_migrated
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.words.formatting import some_of
from pipelines.errors import Refused
from pipelines.spec import Spec
from pipelines.spec.changes import stored_job
from pipelines.spec.presets import Preset, version_in
from pipelines.spec.sections import NEWEST

# ----------------------------------------------------------------------------------------------------------------------
# Fit a job's preset to a dataset whose earlier clips lack some of its scores.
#
# A preset gains rules with each release, and a dataset keeps the scores that it was made with. A rule that the user
# wrote is never changed.

_CROP = "crop_loss"  # the rule that `crop: auto` brings
_SCORES = {_CROP: "crop_area", COPIES: "near_duplicate"}


@dataclass
class Gaps:
    """The rules of a preset for which a dataset lacks scores."""

    in_all_clips: list[str] = field(default_factory=list)
    in_some_clips: list[str] = field(default_factory=list)

    def warnings(self, spec: Spec) -> list[str]:
        """What the user should know about the decision, with the command that closes the gaps."""
        effects = {
            "left out, because no clip of this dataset has the score": self.in_all_clips,
            PARTLY_APPLIED: self.in_some_clips,
        }
        command = f"clipmill score {shlex.quote(spec.output)}"
        way_out = f"To apply them to all clips, run `{command}` and then this command again"
        return [
            f"preset {spec.decision.preset_name}: {effect}: {', '.join(names)}. {way_out}"
            for effect, names in effects.items()
            if names
        ]


def find_gaps(spec: Spec, scores: Snapshot) -> Gaps:
    """The gaps for the job's preset."""
    if not scores.ungated:
        return Gaps()
    preset, decision = version_in(spec.output, spec.decision.preset_name), spec.decision
    of_preset = [*preset["rules"].items(), *presets.read(decision.preset_name)["rules"].items()]
    rules = {name: rule for name, rule in of_preset if decision.rules.get(name) == rule}
    crops = decision.crop == "auto"
    if crops and "crop" in preset and _CROP not in decision.rules:
        rules = {_CROP: None} | rules
    in_some_clips = partly_measured(rules, scores, crop=crops)
    scores.read(rules)
    return Gaps([name for name in rules if not _was_measured(scores, name)], in_some_clips)


def _was_measured(scores: Snapshot, rule: str) -> bool:
    """Whether any clip has a value or an error for the score that a rule reads."""
    measured = scores.measured[scores.score(_SCORES.get(rule, rule)).name]
    return bool(measured.scored or measured.failed)


def without_gaps(spec: Spec, gaps: Gaps) -> Spec:
    """The spec whose decision drops no clip for a score that was never measured for it, and whose rules
    say among which clips their percentages are taken."""
    rules: dict[str, Any] = {_CROP: None} if _CROP in gaps.in_some_clips else {}
    rules |= {name: rule for name, rule in spec.decision.rules.items() if name not in gaps.in_all_clips}
    changes: dict[str, Any] = {"rules": keeping_unmeasured(rules, gaps.in_some_clips)}
    if _CROP in gaps.in_all_clips:
        changes["crop"] = None
    return _extending_preset(spec.with_decision(**changes))


def _extending_preset(spec: Spec) -> Spec:
    decision = spec.decision
    if AMONG in decision.rules:
        return spec

    def rules_of(preset: Preset) -> dict[str, Any]:
        """Those that the job applies too, with its way of treating unscored clips."""
        rules: dict[str, Any] = {}
        for name, rule in preset["rules"].items():
            if name in decision.rules:
                rules[name] = rule | {"on_error": decision.rules[name].get("on_error", spec.on_error)}
        if "crop" in preset and decision.crop == "auto":
            own = decision.rules.get(_CROP, {})
            rules[_CROP] = rules.get(_CROP, {"max": MAX_LOSS}) | {"on_error": own.get("on_error", spec.on_error)}
            rules["crop"] = "auto"
        if OVERLAYS in decision.rules:
            rules[OVERLAYS] = decision.rules[OVERLAYS]
        return rules | {AMONG: rules_of(preset[EXTENDS]) if EXTENDS in preset else None}

    preset = rules_of(version_in(spec.output, decision.preset_name))
    return spec.with_decision(rules={**decision.rules, AMONG: preset})


def record_left_out(dataset: Dataset, gaps: Gaps) -> None:
    """Take the rules that were left out from `job.yaml`, so that its decision still answers to the preset's name.

    The next run takes them from the preset again.
    """
    if not gaps.in_all_clips:
        return
    job = stored_job(dataset.storage.url())
    decision = job["decision"]
    decision["rules"] = {name: rule for name, rule in decision["rules"].items() if name not in gaps.in_all_clips}
    if _CROP in gaps.in_all_clips:
        decision["crop"] = None
    dataset.storage.write("job.yaml", yaml.safe_dump(job, sort_keys=False).encode())


# ----------------------------------------------------------------------------------------------------------------------
# The filters that a person has changed in a job's decision stay when the job runs again.
#
# Each filter is followed on its own. Where both the person and the spec have changed one, the spec counts.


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
        self._split: dict[str, Any] = {}  # as it was resolved: counting videos again would move some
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
        if SPLIT in now and self._asked.get(SPLIT) == last.asked.get(SPLIT):
            self._split = {SPLIT: now[SPLIT]}
        for name in now | self._before:
            if now.get(name) != self._before.get(name):
                keys = ("crop", name) if name == "crop_loss" else (name,)  # `crop` brings that rule
                is_as_before = all(self._asked.get(key) == last.asked.get(key) for key in keys)
                (self._kept if is_as_before else self._overruled)[name] = now.get(name)

    def applied_to(self, rules: Mapping[str, Any]) -> dict[str, Any]:
        """Return the job's rules with these changes."""
        return {name: rule for name, rule in {**rules, **self._split, **self._kept}.items() if rule is not None}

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
    storage.update(NAME, json.dumps(filters._asdict()).encode())
