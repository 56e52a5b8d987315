"""Rules as a person gives them: a mapping, a YAML file or the name of a preset.

A mapping or file with `extends: NAME` starts from the rules of that decision, or if there is none, of that preset.
A decision whose rules extend nothing starts from the job's decision. `none` names all stored clips.
"""

from collections.abc import Callable, Iterable, Mapping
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
from curation.rules.rules import AMONG, EXTENDS, NO_MASKS, Rule, Rules, RulesError, is_decision, parse_rules
from curation.rules.sampling_rules import COPIES, SPLIT
from curation.scorers import checks
from curation.weights.retired import retired_model
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import job_decision, names, read_decision, saved_name, with_choices
from pipelines.catalog.decisions.shared_split import with_saved_split
from pipelines.catalog.scores.clip_ids import with_ids
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.bounds import judged_score, read_for
from pipelines.catalog.verdicts.decide import as_compared, resolve
from pipelines.catalog.verdicts.outcome import judge

PARTLY_APPLIED = "these rules apply only to the clips that have their score"
_PERCENTAGES = {"drop_lowest", "drop_highest"}
_BOUNDS = ("min", "max", "drop_lowest", "drop_highest", "labels", "not_labels", "matches", "not_matches")
GivenRules = Rules | Mapping[str, Any] | str | Path
Say = Callable[[str], object]


def read_rules(given: GivenRules, dataset: Dataset, scores: Snapshot, say: Say, saved_as: str | None = None) -> Rules:
    """The rules for this dataset. `say` is told which of a preset's were left out. Raises RulesError or OSError.

    `saved_as`: the decision that they are for. They then build on the job's decision, unless they are complete.
    """
    if isinstance(given, Path) or (isinstance(given, str) and given.endswith((".yaml", ".yml"))):
        try:
            return rules_of_data(read_yaml(Path(given).read_bytes()), dataset, scores, say, saved_as=saved_as)
        except ValueError as error:
            raise RulesError(f"{given}: {error}") from None
    if isinstance(given, str):
        rules = preset_rules(given, scores, say, dataset, saved_as)
        return with_saved_split(dataset, rules, saved_as) if saved_as else rules
    return rules_of_data(given, dataset, scores, say, saved_as=saved_as)


def preset_rules(
    name: str, scores: Snapshot, say: Say, dataset: Dataset | None = None, saved_as: str | None = None
) -> Rules:
    """A preset's rules, as far as the dataset has their scores; see also `with_job_rules`."""
    rules, left_out = fitted(name, scores)
    if left_out := [name for name in left_out if name not in checks.COLUMNS]:  # the job's summary speaks of those
        say(f"preset {name}: left out, because no clip of this dataset has the score: {', '.join(left_out)}")
    if partly := partly_measured(rules.as_data()["rules"], scores, crop=rules.crop):
        say(f"preset {name}: {PARTLY_APPLIED}: {', '.join(partly)}")
    return rules if dataset is None else with_job_rules(name, rules, dataset, scores, say, saved_as)


def with_job_rules(
    preset: str, rules: Rules, dataset: Dataset, scores: Snapshot, say: Say, saved_as: str | None = None
) -> Rules:
    """Add the job's own decision to the rules of a preset, so that no other decision undoes its cleaning.

    The clips that a person has dropped there stay dropped.
    """
    name = job_decision(dataset)["name"]
    is_added = preset in presets.LATER_STAGES or saved_as not in (None, name)
    if preset in presets.OF_ALL_CLIPS or not is_added or not saved_name(dataset, name):
        return rules
    job, data = parse_rules(read_decision(dataset, name), scores=scores.filterable), presets.read(preset)
    if data.get(OVERLAYS) in NO_MASKS:
        job = job.without(OVERLAYS)
    base = presets.on_top_of(job, _fitted(data[EXTENDS], scores)[0]) if EXTENDS in data else job
    combined = replace(presets.on_top_of(base, rules), among=base)
    choices = _chosen(job, "drop")
    if preset not in presets.LATER_STAGES:  # these leave out what is in doubt
        choices |= _staying_keeps(job, combined, scores)
    combined = with_changes(combined, choices)
    if set(combined.rules) != set(rules.rules):
        say(f"preset {preset}: added to the rules of the job's decision {name}")
    return combined


def start_of(dataset: Dataset, scores: Snapshot, name: str) -> Rules:
    """Return the rules that a decision builds on: those of the job's decision.

    That one itself builds on the filters that its job names, so a rule that is deleted from a file does not stay.
    """
    job = job_decision(dataset)
    try:
        record = read_decision(dataset, job["name"])
    except DatasetError:
        if name != job["name"] and saved_name(dataset, job["name"]):
            raise
        return Rules()
    rules = parse_rules(record, scores=scores.filterable)
    if name == job["name"]:
        crops = rules.crop and (job.get("crop") == "auto" or OVERLAYS in job["rules"])
        named = {*job["rules"], "crop_loss"} if crops else job["rules"].keys() - {"crop_loss"}
        own = tuple(rule for rule in rules.rules if rule.score in named)
        return Rules(own, crops, rules.among if own else None).without(BY_HAND.name, SPLIT)
    dropped_there = _chosen(with_choices(dataset, Rules(), name), "drop")
    choices = {key: choice for key, choice in choices_of(rules).items() if choice == "drop" or key not in dropped_there}
    return with_changes(rules.without(BY_HAND.name, SPLIT), choices)


def narrowed(base: Rules, own: Rules, scores: Snapshot, written: Mapping[str, Any] | None = None) -> Rules:
    """Return both sets of rules. On one score, the base keeps the bounds that `own` does not set.

    `written`: the data of `own`, which can remove a rule or the crop.
    """
    with_bounds = replace(own, rules=tuple(_with_bounds_of(base.on(rule.score), rule) for rule in own.rules))
    without_keeps = with_changes(base.without(BY_HAND.name), _chosen(base, "drop"))
    combined = _on_top(without_keeps, with_bounds, written or {})
    if own.on(BY_HAND.name) and not choices_of(own):  # `by_hand: {}`
        return combined
    keeps = _staying_keeps(base, combined, scores)
    return with_changes(combined, keeps | choices_of(own)) if keeps else combined


def _with_bounds_of(earlier: Rule | None, rule: Rule) -> Rule:
    if earlier is None:
        return rule
    return replace(rule, **{key: getattr(earlier, key) for key in _BOUNDS if getattr(rule, key) is None})


def _chosen(rules: Rules, wanted: str) -> dict[str, str]:
    return {clip_id: choice for clip_id, choice in choices_of(rules).items() if choice == wanted}


def _staying_keeps(base: Rules, combined: Rules, scores: Snapshot) -> dict[str, str]:
    """Return the base's manual keeps that pass the added filters. They were chosen against the base's alone."""
    keeps = _chosen(base, "keep")
    added = [rule for rule in combined.filters().rules if rule not in base.rules]
    if not keeps or not added:
        return keeps
    bounds = []
    for bound in resolve(scores, combined.filters()):
        rule, earlier = bound.rule, base.on(bound.rule.score) or Rule(bound.rule.score)
        if rule in added:
            is_low_new = bound.low != as_compared(earlier.min) and rule.drop_lowest != 0
            is_high_new = bound.high != as_compared(earlier.max) and rule.drop_highest != 0
            bounds.append(
                replace(bound, low=bound.low if is_low_new else None, high=bound.high if is_high_new else None)
            )
    passing = judge(scores, bounds).kept & with_ids(scores, list(keeps))
    ids = scores.take_rows(passing.places(), ["clip_id"])["clip_id"].to_pylist()
    return dict.fromkeys(ids, "keep")


def rules_of_data(
    data: Any, dataset: Dataset, scores: Snapshot, say: Say, base: Rules | None = None, saved_as: str | None = None
) -> Rules:
    """Rules from their YAML data, on top of what they extend, or else of `base`. `saved_as`: as for `read_rules`."""
    with naming_odd_spaces(data, RulesError):
        if isinstance(data, Mapping) and EXTENDS in data:
            if base is not None:
                raise RulesError(f"{EXTENDS}: these rules extend {shown(data[EXTENDS])} already; leave the preset out")
            base = extended(data[EXTENDS], dataset, scores, say, saved_as)
            data = {key: value for key, value in data.items() if key != EXTENDS}
        rules = parse_rules(data, scores=scores.filterable)
        if isinstance(data, Rules):
            return rules
        written = _as_written(data)
        if base is not None:
            rules = _on_top(base, rules, written)
        elif saved_as and not is_decision(data):
            rules = narrowed(start_of(dataset, scores, saved_as), rules, scores, written)
        return with_saved_split(dataset, rules, saved_as) if saved_as and SPLIT not in written else rules


def extended(name: Any, dataset: Dataset, scores: Snapshot, say: Say, saved_as: str | None = None) -> Rules:
    """Return the rules of the decision with this name, or else of the preset. Raises RulesError."""
    if isinstance(name, str) and saved_name(dataset, name):
        return parse_rules(read_decision(dataset, name), scores=scores.filterable)
    if name in presets.names():
        return preset_rules(name, scores, say, dataset, saved_as)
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
