"""What the preset `clean` would do to a dataset: the closing lines of a job that has no rules."""

import shlex

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.given_rules import fitted
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.queries.parted_scores import whole_scores
from pipelines.catalog.verdicts.decide import resolve, summary
from pipelines.catalog.words.formatting import clip_count, count, repair_words


def clean_preview(dataset: Dataset, decision: str) -> list[str]:
    """Lines for a terminal; none where the preset's scores are not measured. Nothing is written."""
    scores = whole_scores(open_catalog(dataset))
    rules, _ = fitted("clean", scores)
    if not rules.rules:
        return []
    found = summary(scores, resolve(scores, rules))
    dropped = scores.ungated - found["clips"]["kept"]
    drops = {name: rule["clips"]["dropped_alone"] for name, rule in found["rules"].items()}
    drops["unscored"] = max(rule["clips"]["unscored"] for rule in found["rules"].values())
    reasons = ", ".join(f"{name} {count(n)}" for name, n in sorted(drops.items(), key=lambda each: -each[1]) if n)
    repairs = repair_words(found)
    return [
        "This job has no filters. The preset clean would",
        f"  drop    {count(dropped)} of {clip_count(scores.ungated)}" + f" ({reasons})" * bool(reasons),
        *[f"  repair  {repairs}"] * bool(repairs),
        *[f"Score the unscored clips first: clipmill score {shlex.quote(str(dataset))}"] * bool(drops["unscored"]),
        f"Apply it: {commands_for_preset(dataset, decision, 'clean')}",
    ]


def commands_for_preset(dataset: Dataset, decision: str, preset: str) -> str:
    """The commands that give a decision this preset's rules in place of its own, and bring its shards up to date."""
    place = shlex.quote(str(dataset))
    decide = f"clipmill decide {place} --preset {preset} --name {decision}"
    return f"{decide} && clipmill export {place} --decision {decision}"
