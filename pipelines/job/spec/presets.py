"""Ready-made rules for a job's decision."""

from collections.abc import Callable

from curation.decisions import presets
from curation.decisions.rules import RulesError
from pipelines.job.spec import Spec, SpecError, parse_spec


def with_own_preset(spec: Spec, say: Callable[[str], object] = lambda line: None) -> Spec:
    """Add the rules of the preset that the spec names. Doing it again changes nothing."""
    return spec if spec.decision.preset == "off" else with_preset(spec, spec.decision.preset, say)


def with_preset(spec: Spec, name: str, say: Callable[[str], object]) -> Spec:
    """Add a preset's rules for the scores that the job computes and has no rule on. Raises SpecError."""
    try:
        preset = presets.read(name)
    except RulesError as error:
        raise SpecError(f"--preset: {error}") from None
    spec = spec.model_copy(update={"decision": spec.decision.model_copy(update={"preset": name})})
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
