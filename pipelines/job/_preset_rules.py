"""Fit a job's preset to a dataset whose earlier clips lack some of its scores.

A preset gains rules with each release, and a dataset keeps the scores that it was made with. A rule that the user wrote
is never changed.
"""

import shlex
from dataclasses import dataclass, field
from typing import Any

import yaml

from curation.clips.delivery import MAX_LOSS
from curation.rules import presets
from curation.rules.repairs import OVERLAYS
from curation.rules.rules import AMONG, EXTENDS
from curation.rules.sampling_rules import COPIES
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.given_rules import PARTLY_APPLIED, keeping_unmeasured, partly_measured
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.spec import Spec
from pipelines.spec.changes import stored_job
from pipelines.spec.presets import Preset, version_in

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
