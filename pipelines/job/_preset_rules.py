"""Fit a job's preset to a dataset whose earlier clips lack some of its scores.

A preset gains rules with each release, and a dataset keeps the scores that it was made with. A rule that the user wrote
is never changed.
"""

from collections.abc import Collection
from dataclasses import dataclass, field

import yaml

from curation.clips.delivery import MAX_LOSS
from curation.decisions import presets
from curation.decisions.by_part import Scores
from curation.decisions.copies import was_compared
from curation.decisions.reasons import judged_score, read_for
from curation.decisions.sampling_rules import COPIES
from pipelines.catalog.dataset import Dataset
from pipelines.job.spec import Spec
from pipelines.job.spec.changes import stored_job

_CROP = "crop"


@dataclass
class Gaps:
    """The rules of a preset, and its `crop`, for which a dataset lacks scores."""

    in_all_clips: list[str] = field(default_factory=list)
    in_some_clips: list[str] = field(default_factory=list)

    def warnings(self, spec: Spec) -> list[str]:
        """What the user should know about the decision, with the command that closes the gaps."""
        effects = {
            "left out, because no clip of this dataset has the score": self.in_all_clips,
            "applied only to the clips that have the score, which earlier clips lack": self.in_some_clips,
        }
        way_out = f"To apply them to all clips, run `clipmill score {spec.output}` and then this command again"
        return [
            f"preset {spec.decision.preset}: {effect}: {', '.join(names)}. {way_out}"
            for effect, names in effects.items()
            if names
        ]


def find_gaps(spec: Spec, scores: Scores, deferred: Collection[str]) -> Gaps:
    """The gaps for the job's preset. The rules `deferred` read scores that only some clips are meant to have."""
    gaps = Gaps()
    if spec.decision.preset == "off" or not scores.ungated:
        return gaps
    preset, decision = presets.read(spec.decision.preset), spec.decision
    names = [name for name, rule in preset["rules"].items() if decision.rules.get(name) == rule]
    crops = decision.crop == "auto"
    score_of = {name: name for name in names if name != COPIES}
    if crops and _CROP in preset and "crop_loss" not in decision.rules:
        score_of[_CROP] = "crop_area"
    read_for(scores, list(score_of.values()), crops)
    for name, score_name in score_of.items():
        score = judged_score(scores, score_name, crops)
        measured = scores.measured[score.name]
        if not measured.scored and not measured.failed:
            gaps.in_all_clips.append(name)
        elif measured.unscored > measured.failed and name not in deferred:
            gaps.in_some_clips.append(name)
    if COPIES in names and not was_compared(scores):
        gaps.in_all_clips.append(COPIES)
    return gaps


def without_gaps(spec: Spec, gaps: Gaps) -> Spec:
    """The spec whose decision drops no clip for a score that was never measured for it."""
    rules = {name: rule for name, rule in spec.decision.rules.items() if name not in gaps.in_all_clips}
    for name in gaps.in_some_clips:
        if name == _CROP:
            rules = {"crop_loss": {"max": MAX_LOSS, "on_error": "keep"}} | rules
        else:
            rules[name] = rules[name] | {"on_error": "keep"}
    crop = None if _CROP in gaps.in_all_clips else spec.decision.crop
    return spec.model_copy(update={"decision": spec.decision.model_copy(update={"rules": rules, "crop": crop})})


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
        decision[_CROP] = None
    dataset.storage.write("job.yaml", yaml.safe_dump(job, sort_keys=False).encode())
