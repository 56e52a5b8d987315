"""Ready-made rules."""

from dataclasses import replace
from importlib.resources import files
from itertools import chain
from typing import Any

from curation.data_files import read_yaml
from curation.rules.rules import EXTENDS, Rule, Rules, RulesError

DEFAULT = "clean"
"""The preset of a new job that names none."""
NONE = "none"
TIERS = {"clean": "pretraining", "finetune": "fine-tuning"}
"""The presets of the two tiers, and what each is for."""
LATER_STAGES = ("paper", "finetune")
"""The presets of stages II and III. They add to the job's own decision, on which stage I trains."""
OF_ALL_CLIPS = (NONE, "paper-exact", "paper-text-7")
"""The presets that extend `none`, and so not the job's decision."""


def names() -> list[str]:
    """The presets, sorted."""
    return sorted(
        entry.name.removesuffix(".yaml") for entry in files(__name__).iterdir() if entry.name.endswith(".yaml")
    )


def read(name: str) -> dict[str, Any]:
    """A preset as YAML data. Raises RulesError naming the presets there are.

    One that extends another has that one's rules and crop too, and under `extends` its data.
    """
    if name not in names():
        raise RulesError(f"no preset is called {name!r}; there are: {', '.join(names())}")
    data: dict[str, Any] = read_yaml((files(__name__) / f"{name}.yaml").read_bytes())
    if EXTENDS not in data:
        return data
    base = read(data[EXTENDS])
    return base | data | {"rules": base["rules"] | data["rules"], EXTENDS: base}


def on_top_of(earlier: Rules, later: Rules) -> Rules:
    """Both sets of rules. Manual choices, balancing and the split belong to one decision, and are not taken over."""
    rules = {rule.score: rule for rule in earlier.filters().rules}
    for rule in later.rules:
        rules[rule.score] = stricter(rules.get(rule.score, rule), rule)
    return Rules(tuple(rules.values()), earlier.crop or later.crop, earlier.among)


def stricter(first: Rule, second: Rule) -> Rule:
    """One rule with the bounds of two rules on a number, or without the labels that either drops."""

    def both(key: str) -> list[Any]:
        return [value for rule in (first, second) if (value := getattr(rule, key)) is not None]

    return replace(
        first,
        min=max(both("min"), default=None),
        max=min(both("max"), default=None),
        drop_lowest=max(both("drop_lowest"), default=None),
        drop_highest=max(both("drop_highest"), default=None),
        not_labels=tuple(dict.fromkeys(chain(*both("not_labels")))) or None,
        frames=min(both("frames"), key=("any", "mean", "all").index),
        on_error="drop" if "drop" in both("on_error") else "keep",
    )
