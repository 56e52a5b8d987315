"""Ready-made rules for a job's decision. A dataset keeps the version of its preset that it was made with."""

from collections.abc import Callable, Mapping
from typing import Any

from curation.rules import presets
from curation.rules.rules import RulesError
from pipelines.catalog.words.formatting import some_of
from pipelines.spec._job import Spec
from pipelines.spec._reading import SpecError, parse_spec
from pipelines.spec.changes import stored_job
from pipelines.spec.earlier_job import earlier_dataset
from pipelines.spec.sections import NEWEST

Preset = Mapping[str, Any]
"""A preset's YAML data."""


def with_own_preset(spec: Spec, say: Callable[[str], object] = lambda line: None) -> Spec:
    """Add the rules of the preset that the spec names. Doing it again changes nothing."""
    return spec if spec.decision.preset_name == "off" else with_preset(spec, spec.decision.preset, say)


def with_preset(spec: Spec, name: str, say: Callable[[str], object]) -> Spec:
    """Add a preset's rules for the scores that the job computes and has no rule on. Raises SpecError."""
    spec = spec.model_copy(update={"decision": spec.decision.model_copy(update={"preset": name})})
    adopts, name = name.endswith(NEWEST), spec.decision.preset_name
    try:
        newest = presets.read(name)
    except RulesError as error:
        raise SpecError(f"--preset: {error}") from None
    kept = version_in(earlier_dataset(spec), name, spec.decision.rules)
    if not (changes := _changes(kept, newest)):
        return _with_rules(spec, name, newest, say)
    if not adopts:
        say(
            f"preset {name}: this dataset keeps the rules that it was made with; a newer version changes "
            f"{some_of(changes.keys())}. To adopt it, run the job with --preset {name}{NEWEST}"
        )
        return _with_rules(spec, name, kept, say)
    rules = dict(spec.decision.rules)
    adopted = {score: words for score, words in changes.items() if rules.get(score) in (None, kept["rules"].get(score))}
    rules |= {score: newest["rules"].get(score) for score in adopted.keys() & rules.keys()}
    rules = {score: rule for score, rule in rules.items() if rule is not None}
    effect = "; ".join(adopted.values()) or "your own rules replace all its changes"
    say(f"preset {name}: adopting the newer version: {effect}")
    spec = spec.model_copy(update={"decision": spec.decision.model_copy(update={"rules": rules})})
    return _with_rules(spec, name, newest, say)


def version_in(dataset: str, name: str, own_rules: Mapping[str, Any]) -> Preset:
    """Return the version of a preset that the rules in a dataset's `job.yaml` are from; the newest if it has none.

    Args:
        own_rules: those that replace the preset's in this run. They say the least about the version.
    """
    versions = presets.versions(name)
    try:
        decision = stored_job(dataset)["decision"]
        stored = dict(decision["rules"])
    except (SpecError, KeyError, TypeError, ValueError):  # no job, or `open_output` names what is wrong with it
        return versions[-1]

    def distance(version: Preset) -> tuple[int, int, int]:
        differing = {score for score, rule in stored.items() if version["rules"].get(score) != rule}
        return len(differing - own_rules.keys()), len(differing), len(version["rules"].keys() - stored.keys())

    nearest = min(reversed(versions), key=distance)
    if "preset" in decision:
        return nearest if decision["preset"] == name else versions[-1]
    shared = [score for score, rule in nearest["rules"].items() if stored.get(score) == rule]  # 0.3 stored no name
    return nearest if 2 * len(shared) > len(nearest["rules"]) else versions[-1]


def _changes(before: Preset, after: Preset) -> dict[str, str]:
    """Return, by score, how its rule has changed."""

    def words(rule: Mapping[str, Any] | None) -> str:
        return ", ".join(f"{key} {value}" for key, value in rule.items()) if rule else "off"

    old, new = before["rules"], after["rules"]
    changed = (score for score in old | new if old.get(score) != new.get(score))
    return {score: f"{score} from {words(old.get(score))} to {words(new.get(score))}" for score in changed}


def _with_rules(spec: Spec, name: str, preset: Preset, say: Callable[[str], object]) -> Spec:
    if "on_error" not in spec.model_fields_set:
        spec = spec.model_copy(update={"on_error": preset["on_error"]})
    if "crop" in preset and spec.decision.crop is None:
        if off := spec.why_off("crop_area"):
            say(f"preset {name}: not cropping: {off}")
        else:
            spec = spec.model_copy(update={"decision": spec.decision.model_copy(update={"crop": preset["crop"]})})
    for score, rule in preset["rules"].items():
        # Whether the inputs have captions is not known yet, and a preset's rule must not refuse the job later.
        if score not in spec.decision.rules and (off := spec.with_input_columns({}).why_off(score)):
            say(f"preset {name}: skipping the rule on {score}: {off}, so no clip has this score")
            continue
        data = spec.model_dump(mode="json")
        data["decision"]["rules"].setdefault(score, rule)
        try:
            spec = spec.model_copy(update={"decision": parse_spec(data, name).decision})
        except SpecError as error:
            reason = str(error).rpartition(f"{score}: ")[2]
            say(f"preset {name}: skipping the rule on {score}: {reason}")
    return spec
