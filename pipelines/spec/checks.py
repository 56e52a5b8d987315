"""Whether a pretrained model checks a job's clips. That is settled before the work, and `job.yaml` records it."""

import os
import shlex
from contextlib import suppress

from curation.rules import presets
from curation.scorers.checks import COLUMNS
from curation.weights.fetch import is_at_hand
from curation.weights.implementations import CLIP_B32
from pipelines.errors import Refused
from pipelines.spec._job import Spec
from pipelines.spec._reading import SpecError
from pipelines.spec.changes import stored_job
from pipelines.spec.earlier_job import earlier_dataset


def with_settled_checks(spec: Spec) -> Spec:
    """Return the spec without `scores.checks: auto`, and without a preset's rules on checks that are not made.

    This may download the model.

    Raises:
        Refused: a rule of the user's needs a check that cannot be made.
    """
    if spec.scores.checks == "auto":
        spec = spec.with_checks(stored_checks(earlier_dataset(spec)) or _for_new_dataset(spec))
    if spec.scores.checks == "on" or {*spec.gates, *spec.decision.rules}.isdisjoint(COLUMNS):
        return spec
    rules = dict(spec.decision.rules)
    for name in COLUMNS:
        of_presets = [presets.read(tier)["rules"][name] for tier in presets.TIERS]
        if name in spec.gates or rules.pop(name, None) not in (None, *of_presets):
            raise Refused(f"the rule on {name} needs scores.checks=on, and that is {spec.scores.checks}")
    return spec.with_decision(rules=rules)


def _for_new_dataset(spec: Spec) -> str:
    if spec.scores.motion != "coarse" or os.environ.get("CLIPMILL_CHECKS") == "off":
        return "off"
    return "on" if is_at_hand(CLIP_B32) else "skipped"


def stored_checks(dataset: str) -> str | None:
    """Return `scores.checks` of a dataset's job, or None if there is none. Up to 0.12, no job made any."""
    with suppress(SpecError, AttributeError):  # `open_output` names what is wrong with the job
        stored = stored_job(dataset).get("scores", {}).get("checks")
        return str(stored) if stored in ("on", "skipped") else "off"
    return None


def with_rules_of_new_checks(spec: Spec) -> Spec:
    """If the spec turns the checks of its dataset on, add the rules that today's version of its preset has on them."""
    if spec.scores.checks != "on" or stored_checks(spec.output) == "on":
        return spec
    of_preset = presets.read(spec.decision.preset_name)["rules"]
    added = {name: of_preset[name] for name in COLUMNS if name in of_preset}
    return spec.with_decision(rules=spec.decision.rules | added)


def skipped_check_lines(spec: Spec) -> list[str]:
    """Say what the finished job has not looked for, unless that was asked."""
    if stored_checks(spec.output) != "skipped":
        return []
    return [
        "No pretrained model has checked these clips for large lettering, cards and collages, or footage on its side.",
        f"To add that (one download, of 605 MB): clipmill score {shlex.quote(spec.output)} --set scores.checks=on",
    ]
