"""Ready-made rules for a job's decision. A dataset keeps its preset, in the version that it was made with."""

import json
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any

from curation.rules import presets
from curation.rules.repairs import OVERLAYS
from curation.rules.rules import AMONG
from curation.scorers import checks
from curation.scorers.overlays.scorer import Overlays
from curation.storage.storage import Storage
from curation.storage.store_cache import as_listed
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.migrations.run import read_migrated
from pipelines.catalog.words.formatting import some_of
from pipelines.spec._job import Spec
from pipelines.spec._reading import SpecError, parse_spec
from pipelines.spec.changes import resolve
from pipelines.spec.checks import stored_checks
from pipelines.spec.earlier_job import earlier_dataset
from pipelines.spec.sections import NEWEST

PRESET_FILE = ".preset.json"
Preset = Mapping[str, Any]
"""A preset's YAML data."""


@as_listed()
def with_preset(spec: Spec, say: Callable[[str], object] = lambda line: None) -> Spec:
    """Add the rules of the spec's preset, for the scores that the job computes and has no rule on.

    What the spec leaves to `auto` is as in its dataset. Doing it again changes nothing.
    """
    dataset = earlier_dataset(spec)
    stored = _stored_spec(dataset)
    if spec.input.opt_out == "auto":
        skips = stored is None or stored.input.opt_out == "skip"
        spec = spec.with_input(opt_out="skip" if skips else "record")
    if spec.scores.checks == "auto" and (state := stored_checks(dataset)):
        spec = spec.with_checks(state)
    if spec.decision.preset == "auto":
        spec = _with_default(spec, stored, say)
    elif spec.decision.preset == presets.NONE:
        spec = _without_former_preset(spec, stored)
    adopts, name = spec.decision.preset.endswith(NEWEST), spec.decision.preset_name
    newest = presets.read(name)
    kept = version_in(dataset, name)
    if stored and stored.decision.preset_name == name:
        kept = _as_applied(kept, stored)
        if stored.decision.rules.get(AMONG) == {} and not adopts:  # its percentages stay of all clips
            spec = spec.with_decision(rules={AMONG: {}} | spec.decision.rules)
    if not (changes := _changes(kept, newest, spec)):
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
    return _with_rules(spec.with_decision(rules=rules), name, newest, say)


def _stored_spec(dataset: str) -> Spec | None:
    try:
        return resolve(dataset, ())
    except SpecError:  # no job, or `open_output` names what is wrong with it
        return None


def _own_rules(stored: Spec) -> dict[str, Any]:
    """Return the rules of a dataset's job that are not from its preset."""
    preset = version_in(stored.output, stored.decision.preset_name)
    not_own = preset["rules"] | {AMONG: {}}
    return {score: rule for score, rule in stored.decision.rules.items() if rule != not_own.get(score)}


def _with_default(spec: Spec, stored: Spec | None, say: Callable[[str], object]) -> Spec:
    """Name the preset of a spec that names none. If it has no rules either, it gets the dataset's."""
    if stored is None:
        return spec.with_decision(preset=presets.DEFAULT)
    name = stored.decision.preset_name
    spec = spec.with_decision(preset=name)
    if "rules" in spec.decision.model_fields_set:
        return spec
    if own := _own_rules(stored):
        say(f"this dataset keeps its own rules on {some_of(own.keys())}. To drop them, add --preset {name}")
    if spec.decision.crop is None:
        spec = spec.with_decision(crop=stored.decision.crop)
    return _with_rules(spec, name, {"rules": own, "on_error": stored.on_error}, say)


def _without_former_preset(spec: Spec, stored: Spec | None) -> Spec:
    """A spec that is the dataset's `job.yaml`, as with `--add`, has the rules of the former preset written out."""
    if stored is None or stored.decision.rules != spec.decision.rules:
        return spec
    own = _own_rules(stored)
    has_presets_crop = "crop" in presets.read(stored.decision.preset_name) and OVERLAYS not in own
    return spec.with_decision(rules=own, crop=None if has_presets_crop else spec.decision.crop)


def _as_applied(preset: Preset, stored: Spec) -> Preset:
    """Return the preset without its crop and its rules on overlays, if the dataset skipped them for lack of OCR."""
    lacks_only_ocr = stored.scores.motion == "coarse" and stored.scores.text.implementation == "off"
    if not lacks_only_ocr or stored.decision.crop is not None or "crop" not in preset:
        return preset
    of_overlays = {column.name for column in Overlays.columns}
    rules = {score: rule for score, rule in preset["rules"].items() if score not in of_overlays}
    return {"rules": rules, "on_error": preset["on_error"]}


def version_in(dataset: str, name: str) -> Preset:
    """Return a preset as a dataset has it, or the newest version if it has another or none. Raises SpecError."""
    try:
        storage = Storage(dataset)
        stored = parse_record(dict, read_migrated(storage, PRESET_FILE), storage.url(PRESET_FILE))
    except DamagedRecord as error:
        raise SpecError(f"{error}; restore it, or delete it to take the newest version of the preset") from None
    except OSError, ValueError, ImportError:  # no job, or `open_output` names what is wrong with it
        stored = {}
    return stored.get(name) or presets.read(name)


def store_preset(storage: Storage, spec: Spec) -> None:
    """Note in a job's dataset which version of its preset it has."""
    name, adopts = spec.decision.preset_name, spec.decision.preset.endswith(NEWEST)
    preset = presets.read(name) if adopts else version_in(earlier_dataset(spec), name)
    storage.update(PRESET_FILE, json.dumps({name: preset}).encode())


def _changes(before: Preset, after: Preset, spec: Spec) -> dict[str, str]:
    """Return, by score, how its rule has changed. Those on checks that the job does not make do not count."""

    def words(rule: Mapping[str, Any] | None) -> str:
        return ", ".join(f"{key} {value}" for key, value in rule.items()) if rule else "off"

    old, new = before["rules"], after["rules"]
    unchecked = () if spec.scores.checks == "on" else checks.COLUMNS
    changed = (score for score in old | new if old.get(score) != new.get(score) and score not in unchecked)
    return {score: f"{score} from {words(old.get(score))} to {words(new.get(score))}" for score in changed}


def _with_rules(spec: Spec, name: str, preset: Preset, say: Callable[[str], object]) -> Spec:
    if "on_error" not in spec.model_fields_set:
        spec = spec.model_copy(update={"on_error": preset["on_error"]})
    if "crop" in preset and spec.decision.crop is None:
        if off := spec.why_off("crop_area"):
            say(f"preset {name}: not cropping: {off}")
        else:
            spec = spec.with_decision(crop=preset["crop"])
    skipped = defaultdict[str, list[str]](list)
    for score, rule in preset["rules"].items():
        if score in spec.decision.rules:
            continue
        if score in checks.COLUMNS:
            if spec.scores.checks in ("off", "skipped"):  # the summary speaks of those
                continue
        # Whether the inputs have captions is not known yet, and a preset's rule must not refuse the job later.
        elif off := spec.with_input_columns({}).why_off(score):
            skipped[off].append(score)
            continue
        data = spec.model_dump(mode="json")
        data["decision"]["rules"][score] = rule
        try:
            spec = spec.with_decision(rules=parse_spec(data, name).decision.rules)
        except SpecError as error:
            skipped[str(error).rpartition(f"{score}: ")[2]].append(score)
    for reason, scores in skipped.items():
        say(f"preset {name}: skipping the {'rule' if len(scores) == 1 else 'rules'} on {', '.join(scores)}: {reason}")
    return spec
