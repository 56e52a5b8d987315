"""The options of `clipmill decide` for the rules `balance` and `validation_split`, and what it prints of these."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import click

from curation.rules.rules import Rules, parse_rule, parse_validation
from curation.rules.sampling_rules import BALANCE, SPLIT
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.shared_split import with_saved_split
from pipelines.catalog.words.formatting import clip_count, clock, count, counted, percent, rule_words

_OPTIONS = (
    click.option("--budget", metavar="AMOUNT", help="Keep only the best clips: 5000, '10 h' or 50%."),
    click.option("--per-source", type=int, metavar="N", help="Keep at most N clips of each video."),
    click.option(
        "--balance-content/--no-balance-content",
        "content",
        default=None,
        help="Spread the budget over clusters of similar clips.",
    ),
    click.option("--balance-by", "by", metavar="COLUMN", help="Keep equally many clips of each value of a column."),
    click.option(
        "--validation", metavar="AMOUNT", help="Hold out so many videos, such as 2, or a percentage, in every decision."
    ),
    click.option(
        "--split-by",
        metavar="COLUMN",
        help="With --validation: hold out whole values, such as suppliers; '' for videos.  [default: as before]",
    ),
)


def options(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command these options."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def given(chosen: dict[str, Any]) -> dict[str, Any]:
    """The options that were used."""
    return {key: value for key, value in chosen.items() if value is not None}


def with_saved_column(chosen: dict[str, Any], dataset: Dataset, name: str) -> dict[str, Any]:
    """Return the options with the column that the split follows, so that another amount does not drop it."""
    if chosen["validation"] is None or chosen["split_by"] is not None:
        return chosen
    saved = with_saved_split(dataset, Rules(), name).on(SPLIT)
    return chosen | {"split_by": saved and saved.split_by}


def applied(rules: Rules, chosen: dict[str, Any]) -> Rules:
    """The rules with what the options say. Raises RulesError."""
    by_name, asked = {rule.score: rule for rule in rules.rules}, given(chosen)
    if "split_by" in asked and "validation" not in asked:
        raise click.UsageError("--split-by needs --validation: how many values to hold out, or a percentage")
    if "validation" in asked:
        by_name[SPLIT] = parse_validation(asked.pop("validation"), asked.pop("split_by", None) or None)
    if asked:
        saved = by_name[BALANCE].as_data() if BALANCE in by_name else {}
        if asked.get("by", saved.get("by")) != saved.get("by"):
            saved.pop("fractions", None)  # they are of another column's values
        by_name[BALANCE] = parse_rule(BALANCE, saved | asked)
    return replace(rules, rules=tuple(by_name.values()))


def lines(summary: dict[str, Any]) -> list[str]:
    """What the two rules did, for a terminal."""
    found = []
    if rule := summary["rules"].get(BALANCE):
        dropped = clip_count(rule["clips"]["dropped_alone"])
        found.append(f"  balance: {rule_words(rule['rule'] | rule['resolved'])}; drops {dropped}")
        if drawn := rule.get("drawn"):
            found.append(f"  drawn: {', '.join(f'{value} {percent(part)}' for value, part in drawn.items())}")
    if rule := summary["rules"].get(SPLIT):
        for name, side in rule["splits"].items():
            videos = counted(side["sources"], "video")
            advice = "" if side["clips"] else f"; {_way_to_fill(rule)}"
            found.append(f"  {name}: {clip_count(side['clips'])} of {videos}, {clock(side['seconds'])}{advice}")
        if lacking := rule["clips"].get("without_value"):
            found.append(f"  without a {rule['rule']['split_by']}, so split by their videos: {clip_count(lacking)}")
        if dropped := rule["clips"]["dropped_alone"]:
            found.append(f"  dropped from validation as near-duplicates of training clips: {count(dropped)}")
    return found


def _way_to_fill(rule: dict[str, Any]) -> str:
    """Return the advice for a split with an empty side."""
    if column := rule["rule"].get("split_by"):
        return f"this decision keeps no clip of a {column} on that side"
    if sum(side["sources"] for side in rule["splits"].values()) > 1:
        return "give --validation a number of videos, such as 1"
    return "a split needs kept clips of two different videos, so add videos or loosen the rules"
