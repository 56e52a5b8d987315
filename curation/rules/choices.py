"""Manual choices: the clips that a person keeps or drops, whatever the other rules say. They are the rule `by_hand`."""

from collections.abc import Mapping
from dataclasses import replace

from curation.dataset.schema import BY_HAND
from curation.rules.rules import Rule, Rules

Choices = Mapping[str, str]
"""By clip id: `keep`, `drop`, or "" to leave the clip to the rules."""


def choices_of(rules: Rules) -> dict[str, str]:
    """The choices among these rules."""
    rule = _by_hand(rules) or Rule(BY_HAND.name)
    return dict.fromkeys(rule.keep, "keep") | dict.fromkeys(rule.drop, "drop") | dict.fromkeys(rule.reset, "")


def with_changes(rules: Rules, changes: Choices) -> Rules:
    """The rules with these choices changed. One that is taken back is noted, so that saving takes it back too."""
    before = choices_of(rules)
    return _with_only(rules, before | {key: choice for key, choice in changes.items() if choice or key in before})


def merged(rules: Rules, saved: Choices, seen: Choices) -> Rules:
    """The rules with the choices of the decision that they replace: thresholds are soon set again, hundreds of clips
    are not soon looked at again. Their own choices win, and `by_hand: {}` discards all.

    Args:
        seen: what that decision had when these rules were copied from it. Such a choice is not the rules' own: if it
            was changed elsewhere since, that change stays.
    """
    given = choices_of(rules)
    if _by_hand(rules) and not given:
        return _with_only(rules, {})
    own = {key: choice for key, choice in given.items() if choice != seen.get(key)}
    return _with_only(rules, {key: choice for key, choice in {**saved, **own}.items() if choice})


def _by_hand(rules: Rules) -> Rule | None:
    return next((rule for rule in rules.rules if rule.score == BY_HAND.name), None)


def _with_only(rules: Rules, choices: Choices) -> Rules:
    def clips(wanted: str) -> tuple[str, ...]:
        return tuple(key for key, choice in choices.items() if choice == wanted)

    others = tuple(rule for rule in rules.rules if rule.score != BY_HAND.name)
    if not choices:
        return replace(rules, rules=others)
    return replace(rules, rules=(*others, Rule(BY_HAND.name, keep=clips("keep"), drop=clips("drop"), reset=clips(""))))
