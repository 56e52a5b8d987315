"""What the presets of the two tiers do or would do to a dataset. Nothing is written."""

import shlex
from typing import Any, NamedTuple

from curation.rules import presets
from curation.rules.rules import Rules, RulesError, parse_rules
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision, saved_name
from pipelines.catalog.decisions.given_rules import fitted, preset_rules
from pipelines.catalog.decisions.tiers import tier_decisions
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.trims import recorded_yield_s
from pipelines.catalog.statistics.filters import recorded_filters
from pipelines.catalog.verdicts.decide import resolve
from pipelines.catalog.verdicts.outcome import outcome
from pipelines.catalog.verdicts.records import summary
from pipelines.catalog.words.formatting import clip_count, clock, count, repair_words


class Tier(NamedTuple):
    """What a tier keeps: as its `decision` was saved, or if there is none, by the `rules` of its preset."""

    preset: str
    purpose: str
    clips: int
    seconds: float
    main_filter: str  # the one that drops most clips, if any does
    decision: str | None
    rules: Rules | None
    is_name_taken: bool  # a decision with other rules has the preset's name


def tiers(dataset: Dataset, scores: Snapshot) -> list[Tier]:
    """Return both tiers; none for a dataset without the scores of `clean`, or whose decisions cannot be applied."""
    if not fitted(presets.DEFAULT, scores)[0].rules:
        return []
    try:
        return [_tier(dataset, scores, preset) for preset in presets.TIERS]
    except DatasetError, RulesError:  # whatever opens that decision says what is wrong with it
        return []


def _tier(dataset: Dataset, scores: Snapshot, preset: str) -> Tier:
    rules = preset_rules(preset, scores, lambda line: None, dataset)
    decision = saved_name(dataset, preset)
    is_name_taken = decision == preset and not _has_filters(read_decision(dataset, preset), rules, scores)
    if decision is None or is_name_taken:
        others = tier_decisions(dataset, preset)
        decision = next((name for name in others if _has_filters(read_decision(dataset, name), rules, scores)), None)
    if decision:
        record = read_decision(dataset, decision)
    else:
        decision, record = None, summary(scores, resolve(scores, rules))
    named = recorded_filters(record, scores.known).items()
    main = next((name for score, name in named if record["rules"][score]["clips"]["dropped_alone"]), "")
    kept = record["clips"]["kept"], recorded_yield_s(record)
    return Tier(preset, presets.TIERS[preset], *kept, main, decision, None if decision else rules, is_name_taken)


def _has_filters(record: dict[str, Any], rules: Rules, scores: Snapshot) -> bool:
    """Whether a saved decision filters by these rules, and perhaps by more."""
    saved = parse_rules(record, scores=scores.filterable)
    return saved.crop >= rules.crop and set(saved.rules).issuperset(rules.filters().rules)


def tier_lines(dataset: Dataset) -> list[str]:
    """Lines for a job's summary."""
    lines = []
    for tier in tiers(dataset, open_catalog(dataset).now()):
        if not tier.clips:
            state = f"most often: {tier.main_filter}"
        elif tier.decision:
            state = f"decision {tier.decision}"
        else:
            advice = f"decision {tier.preset} has other rules; replace it" if tier.is_name_taken else "save it"
            state = f"{advice}: " + shlex.join(["clipmill", "decide", str(dataset), "--preset", tier.preset])
        kept = f"{clip_count(tier.clips):>12}  {clock(tier.seconds):>8}"
        lines.append(f"  {tier.preset:<8}  for {tier.purpose}  {kept}  {state}")
    return ["Tiers:", *lines] if lines else []


def clean_preview(dataset: Dataset, decision: str) -> list[str]:
    """Lines for the summary of a job that has no rules; none where the preset's scores are not measured."""
    scores = open_catalog(dataset).now()
    rules, _ = fitted("clean", scores)
    if not rules.rules:
        return []
    bounds = resolve(scores, rules)
    found, result = summary(scores, bounds), outcome(scores, bounds)
    dropped = scores.ungated - found["clips"]["kept"]
    drops = {name: rule["clips"]["dropped_alone"] for name, rule in found["rules"].items()}
    drops["unscored"], _ = result.total(result.has([each for each in result.reasons if each.unscored and each.drops]))
    has_unscored = any(bound.unscored for bound in bounds)
    reasons = ", ".join(f"{name} {count(n)}" for name, n in sorted(drops.items(), key=lambda each: -each[1]) if n)
    repairs = repair_words(found)
    lines = [
        "This job has no filters. The preset clean would",
        f"  drop    {count(dropped)} of {clip_count(scores.ungated)}" + f" ({reasons})" * bool(reasons),
        *[f"  repair  {repairs}"] * bool(repairs),
        *[f"Score the unscored clips first: clipmill score {shlex.quote(str(dataset))}"] * has_unscored,
    ]
    if found["clips"]["kept"]:  # else its export would be refused
        lines.append(f"Apply it: {commands_for_preset(dataset, decision, 'clean')}")
    return lines


def commands_for_preset(dataset: Dataset, decision: str, preset: str) -> str:
    """The commands that give a decision this preset's rules in place of its own, and bring its shards up to date."""
    decide = shlex.join(["clipmill", "decide", str(dataset), "--preset", preset, "--name", decision])
    export = shlex.join(["clipmill", "export", str(dataset), "--decision", decision])
    return f"{decide} && {export}"
