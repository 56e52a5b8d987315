"""A dataset has one validation split, or one decision would train on the videos that another holds out.

It is the split of the job's decision. A decision that was saved with another one keeps that.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from curation.rules.rules import Rule, Rules, RulesError, parse_rule, parse_rules
from curation.rules.sampling_rules import SPLIT
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import (
    bounds_of,
    check_name,
    job_decision,
    names,
    read_decision,
    save,
    with_choices,
)
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.transaction import transaction
from pipelines.catalog.verdicts.bounds import Bound
from pipelines.catalog.verdicts.decide import resolve

Splits = dict[str, Rule | None]
"""By the name of each decision that can be read."""


def save_decision(
    dataset: Dataset,
    scores: Snapshot,
    rules: Rules,
    name: str,
    seen: Rules | None = None,
    say: Callable[[str], object] = lambda line: None,
) -> dict[str, Any]:
    """As `write_decision`, but with the dataset's split. A new split in these rules becomes the dataset's.

    `say` is told which other decisions that changes.
    """
    check_name(name)
    with transaction(dataset):
        splits, job = _saved_splits(dataset), job_decision(dataset)["name"]
        shared = _shared(splits, job)
        if name != job and shared:
            rules = with_saved_split(dataset, rules, name)
        rules = parse_rules(_with_same_videos(dataset, rules, job).as_data(), scores=scores.filterable)
        asked, rules = rules.on(SPLIT), with_choices(dataset, rules, name, seen)
        bounds = resolve(scores, rules)
        if shared and _would_release_videos(asked, _split_among(bounds), shared, name == job):
            say("the dataset's split stays, as that number would move held-out videos into training")
            rules = replace(rules, rules=tuple(shared if rule.score == SPLIT else rule for rule in rules.rules))
            bounds = resolve(scores, rules)
        split = _split_among(bounds)
        rule = split.rule if split else None
        is_new = rule != splits.get(job) if name == job else rule not in (None, *splits.values())
        if is_new and job in splits:
            if shared and rule and shared != rule:
                say("this replaces the dataset's split, so videos can change sides")
            # The job's decision is the last, so that the same command finishes an interrupted change.
            others = sorted(splits.keys() - {name}, key=lambda other: (other == job, other))
            following = [other for other in others if splits[other] in (None, shared) and splits[other] != rule]
            for other in following:
                _set_split(dataset, scores, other, split, say)
        return save(dataset, scores, bounds, name)


def _split_among(bounds: Iterable[Bound]) -> Bound | None:
    return next((bound for bound in bounds if bound.rule.score == SPLIT), None)


def _would_release_videos(asked: Rule | None, found: Bound | None, shared: Rule, is_jobs: bool) -> bool:
    """A number counts the videos that one decision keeps, so it says nothing of the others, nor where it is not met."""
    if asked is None or asked.videos is None or found is None or asked.split_by != shared.split_by:
        return False
    return (found.rule.fraction or 0) < (shared.fraction or 0) and not (is_jobs and found.rule.fraction)


def with_saved_split(dataset: Dataset, rules: Rules, name: str) -> Rules:
    """Give rules without a split that of the decision which they replace, or else the dataset's."""
    if rules.on(SPLIT):
        return rules
    splits = _saved_splits(dataset)
    split = splits.get(name) or _shared(splits, job_decision(dataset)["name"])
    return replace(rules, rules=(*rules.rules, split)) if split else rules


def _saved_splits(dataset: Dataset) -> Splits:
    splits: Splits = {}
    for name in names(dataset):
        with suppress(DatasetError):  # whatever opens that decision says what is wrong with it
            entry = read_decision(dataset, name)["rules"].get(SPLIT)
            splits[name] = parse_rule(SPLIT, entry["rule"]) if entry else None
    return splits


def _shared(splits: Splits, job: str) -> Rule | None:
    """Return the dataset's split. Up to 0.12, only another decision than the job's may have got one."""
    if job not in splits:
        return None
    return splits[job] or next(filter(None, splits.values()), None)


def _with_same_videos(dataset: Dataset, rules: Rules, job: str) -> Rules:
    """To ask a stricter decision for as many videos as the job's holds out must not move any."""
    asked = rules.on(SPLIT)
    if asked is None or asked.videos is None or asked.split_by:
        return rules
    with suppress(DatasetError, KeyError):
        entry = read_decision(dataset, job)["rules"][SPLIT]
        saved = parse_rule(SPLIT, entry["rule"])
        if entry["splits"]["validation"]["sources"] == asked.videos and not saved.split_by:
            same = replace(asked, videos=None, fraction=saved.fraction)
            return replace(rules, rules=tuple(same if rule is asked else rule for rule in rules.rules))
    return rules


def _set_split(
    dataset: Dataset, scores: Snapshot, name: str, split: Bound | None, say: Callable[[str], object]
) -> None:
    """Save a decision with the thresholds that it has recorded, and with this split."""
    record = read_decision(dataset, name)
    try:
        bounds = [bound for bound in bounds_of(scores, record) if bound.rule.score != SPLIT]
    except RulesError as error:
        say(f"decision {name} keeps its split, as its rules cannot be applied: {error}")
        return
    if split:
        among = bounds[0].among if bounds else None
        bounds.append(replace(split, crop=record.get("crop") == "auto", among=among))
    save(dataset, scores, bounds, name)
    say(f"decision {name} has {'this split too' if split else 'no split either'}; export it again")
