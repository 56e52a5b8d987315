"""Rules as a person gives them: a mapping, a YAML file or the name of a preset.

A mapping or file with `extends: NAME` starts from the rules of that decision, or if there is none, of that preset.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from curation.clips.delivery import MAX_LOSS
from curation.data_files import naming_odd_spaces, read_yaml
from curation.dataset.schema import BY_HAND
from curation.lists.as_written import shown
from curation.rules import presets
from curation.rules.choices import choices_of, with_changes
from curation.rules.repairs import OVERLAYS
from curation.rules.rules import AMONG, EXTENDS, NO_MASKS, Rules, RulesError, is_decision, parse_rules
from curation.rules.sampling_rules import COPIES
from curation.weights.retired import retired_model
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import names, read_decision, saved_name
from pipelines.catalog.migrations.run import read_migrated
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.bounds import judged_score, read_for

PARTLY_APPLIED = "these rules apply only to the clips that have their score"
_PERCENTAGES = {"drop_lowest", "drop_highest"}
GivenRules = Rules | Mapping[str, Any] | str | Path
Say = Callable[[str], object]


def read_rules(given: GivenRules, dataset: Dataset, scores: Snapshot, say: Say) -> Rules:
    """The rules for this dataset. `say` is told which of a preset's were left out. Raises RulesError or OSError."""
    if isinstance(given, Path) or (isinstance(given, str) and given.endswith((".yaml", ".yml"))):
        try:
            return rules_of_data(read_yaml(Path(given).read_bytes()), dataset, scores, say)
        except ValueError as error:
            raise RulesError(f"{given}: {error}") from None
    if isinstance(given, str):
        return preset_rules(given, scores, say, dataset)
    return rules_of_data(given, dataset, scores, say)


def preset_rules(name: str, scores: Snapshot, say: Say, dataset: Dataset | None = None) -> Rules:
    """A preset's rules, as far as the dataset has their scores; see also `with_job_rules`."""
    rules, left_out = fitted(name, scores)
    if left_out:
        say(f"preset {name}: left out, because no clip of this dataset has the score: {', '.join(left_out)}")
    if partly := partly_measured(rules.as_data()["rules"], scores, crop=rules.crop):
        say(f"preset {name}: {PARTLY_APPLIED}: {', '.join(partly)}")
    return rules if dataset is None else with_job_rules(name, rules, dataset, scores, say)


def with_job_rules(preset: str, rules: Rules, dataset: Dataset, scores: Snapshot, say: Say) -> Rules:
    """Add the job's own decision to the rules of a later stage's preset, so that no stage undoes its cleaning.

    The clips that a person has dropped there stay dropped.
    """
    if preset not in presets.LATER_STAGES:
        return rules
    name = _job_decision(dataset)
    if not saved_name(dataset, name):
        return rules
    job, data = parse_rules(read_decision(dataset, name), scores=scores.filterable), presets.read(preset)
    if data.get(OVERLAYS) in NO_MASKS:
        job = replace(job, rules=tuple(rule for rule in job.rules if rule.score != OVERLAYS))
    base = presets.on_top_of(job, _fitted(data[EXTENDS], scores)[0]) if EXTENDS in data else job
    dropped = {clip_id: choice for clip_id, choice in choices_of(job).items() if choice == "drop"}
    combined = with_changes(replace(presets.on_top_of(base, rules), among=base), dropped)
    if set(combined.rules) != set(rules.rules):
        say(f"preset {preset}: added to the rules of the job's decision {name}")
    return combined


def later_stages(dataset: Dataset, name: str) -> list[str]:
    """Return the saved decisions that leave out what a person drops in this one."""
    later = [each for each in names(dataset) if each in presets.LATER_STAGES and each != name]
    return later if later and name == _job_decision(dataset) else []


def _job_decision(dataset: Dataset) -> str:
    with suppress(FileNotFoundError, ValueError, KeyError, TypeError):  # a merged dataset has no job
        return str(read_yaml(read_migrated(dataset.storage, "job.yaml"))["decision"]["name"])
    return "default"


def rules_of_data(data: Any, dataset: Dataset, scores: Snapshot, say: Say, base: Rules | None = None) -> Rules:
    """Rules from their YAML data, on top of what they extend, or else of `base`."""
    with naming_odd_spaces(data, RulesError):
        if isinstance(data, Mapping) and EXTENDS in data:
            if base is not None:
                raise RulesError(f"{EXTENDS}: these rules extend {shown(data[EXTENDS])} already; leave the preset out")
            base = _extended(data[EXTENDS], dataset, scores, say)
            data = {key: value for key, value in data.items() if key != EXTENDS}
        own = parse_rules(data, scores=scores.filterable)
        return own if base is None else _on_top(base, own, _as_written(data))


def _extended(name: Any, dataset: Dataset, scores: Snapshot, say: Say) -> Rules:
    if isinstance(name, str) and saved_name(dataset, name):
        return parse_rules(read_decision(dataset, name), scores=scores.filterable)
    if name in presets.names():
        return preset_rules(name, scores, say, dataset)
    there = ", ".join(dict.fromkeys([*names(dataset), *presets.names()]))
    raise RulesError(f"{EXTENDS}: no decision or preset is called {shown(name)}; there are: {there}")


def _as_written(data: Any) -> Mapping[str, Any]:
    """The rules and `crop` by name, in data that `parse_rules` takes."""
    if not data:
        return {}
    if is_decision(data):
        return dict(data["rules"], crop=data.get("crop")) | {key: data[key] for key in data.keys() & {AMONG}}
    return {**data, **(data.get("rules") or {})}


def _on_top(base: Rules, own: Rules, written: Mapping[str, Any]) -> Rules:
    """A rule replaces the base's on the same score, and an empty one removes it. Manual choices add up."""
    crop = (base.crop or own.crop) if written.get("crop") is None else own.crop
    rules = {rule.score: rule for rule in base.rules}
    if base.crop and not crop:
        del rules["crop_loss"]
    if not crop or written.get(OVERLAYS) in NO_MASKS:
        rules.pop(OVERLAYS, None)
    for name in (name for name, rule in written.items() if rule is None):
        rules.pop(name, None)
    for rule in own.rules:
        adds_choices = rule.score == BY_HAND.name and choices_of(own)
        is_default = rule.score == "crop_loss" and written.get("crop_loss") is None  # it came with `crop: auto`
        if not ((adds_choices or is_default) and rule.score in rules):
            rules[rule.score] = rule
    combined = Rules(tuple(rules.values()), crop, own.among if AMONG in written else base)
    return with_changes(combined, choices_of(own)) if choices_of(own) else combined


def fitted(name: str, scores: Snapshot) -> tuple[Rules, list[str]]:
    """The preset's rules for this dataset, and the scores whose rules were left out because nothing measured them."""
    return _fitted(presets.read(name), scores)


def _fitted(data: Mapping[str, Any], scores: Snapshot) -> tuple[Rules, list[str]]:
    wanted: Mapping[str, Any] = data["rules"]
    if data.get("crop") == "auto":
        wanted = {"crop_loss": None, **wanted}
    known = {score.name for score in scores.filterable}
    scores.read("near_duplicate" if rule == COPIES else rule for rule in wanted)

    def is_measured(rule: str) -> bool:
        score = "near_duplicate" if rule == COPIES else rule
        return score in known and bool(scores.measured[scores.score(score).name].scored)

    kept = {each: rule for each, rule in wanted.items() if is_measured(each)}
    crop = data.get("crop") if "crop_loss" in kept else None
    kept = keeping_unmeasured(kept, partly_measured(kept, scores, crop=bool(crop)))
    rules = parse_rules({"rules": kept, "on_error": data["on_error"], "crop": crop}, scores=scores.filterable)
    if EXTENDS in data:
        rules = replace(rules, among=_fitted(data[EXTENDS], scores)[0])
    return rules, [each for each in wanted if each not in kept]


def partly_measured(rules: Mapping[str, Any], scores: Snapshot, *, crop: bool) -> list[str]:
    """The rules whose score some clips have, while others have neither a value nor an error.

    Percentages of a model's score are not among them: a job may run a model only on the clips that it still keeps.
    A retired model's are, since new clips cannot get it; unless it failed on some clips, which must stay dropped.
    """

    def is_for_all_clips(name: str) -> bool:
        if not _PERCENTAGES.intersection(rules[name] or ()) or scores.score(name).role is None:
            return True
        stored = scores.provenance(scores.score(name))
        return not stored.failed and any(map(retired_model, stored.models))

    names = [name for name in rules if name != COPIES and is_for_all_clips(name)]
    score_of = {name: "crop_area" if name == "crop_loss" else name for name in names}
    read_for(scores, list(score_of.values()), crop)
    counts = {name: scores.measured[judged_score(scores, score, crop).name] for name, score in score_of.items()}
    return [name for name, count in counts.items() if count.scored + count.failed and count.unscored > count.failed]


def keeping_unmeasured(rules: Mapping[str, Any], names: Iterable[str]) -> dict[str, Any]:
    """The rules, of which the named ones keep a clip without a value. `crop_loss` may be None, for its default."""
    return {**rules, **{name: (rules[name] or {"max": MAX_LOSS}) | {"on_error": "keep"} for name in names}}
