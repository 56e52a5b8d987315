"""The rules that look at the kept clips as a whole, as they are written.

copies: {keep: best}
balance: {budget: 10 h, per_source: 20, content: true}
balance: {by: category, fractions: {people: 40%}}
validation_split: {fraction: 5%}
validation_split: {fraction: 5%, split_by: supplier}
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

from curation.lists.as_written import shown

BALANCE, SPLIT = "balance", "validation_split"
COPIES = "copies"
MOST_CLUSTERS = 10_000
_AMOUNT = re.compile(r"\s*(\d{1,15}(?:\.\d{1,9})?)\s*(clips?|s|min|h|%|)\s*")
_PERCENT = re.compile(r"\d{1,3}(\.\d{1,9})? ?%")
_SECONDS = {"s": 1, "min": 60, "h": 3600}


@dataclass(frozen=True)
class Balance:
    """How many of the clips that pass all other rules are kept, and which."""

    budget: int | str | None = None
    """A number of clips, a duration, or a percentage of those clips."""
    per_source: int | None = None
    content: bool = False
    """Draw from clusters of embeddings, so that rare content gets a larger part of the budget."""
    clusters: int | None = None
    best: str | None = None
    """The score whose best clips come first; `NAME:high` or `NAME:low` says which end is better."""
    by: str | None = None
    """A column of labels, whose values get equal parts or their `fractions`."""
    fractions: tuple[tuple[str, str], ...] = ()
    """Values of `by` with their percentages. The other values divide the rest equally."""

    def as_data(self) -> dict[str, Any]:
        data = {key: value for key, value in vars(self).items() if value}
        if self.fractions:
            data["fractions"] = dict(self.fractions)
        return data | {"content": self.content} if self.clusters else data  # which `clusters` alone would imply

    @property
    def weights(self) -> dict[str, Fraction]:
        """`fractions` as parts of 1."""
        return {value: Fraction(percent.removesuffix("%").strip()) / 100 for value, percent in self.fractions}

    @property
    def is_timed(self) -> bool:
        """Whether the budget is a duration. Then `fractions` are of the time, else of the clips."""
        return self.limit(0)[1] is not None

    def limit(self, clips: int) -> tuple[int | None, int | None]:
        """The budget in clips or in microseconds, where so many clips are there to draw from."""
        if self.budget is None:
            return None, None
        amount, unit = _amount(self.budget)
        if unit in _SECONDS:
            return None, round(amount * _SECONDS[unit] * 10**6)
        return int(amount * clips / 100 if unit == "%" else amount), None


def _amount(value: Any) -> tuple[Fraction, str]:
    found = _AMOUNT.fullmatch(str(value)) if isinstance(value, int | float | str) else None
    amount, unit = (Fraction(found[1]), found[2]) if found else (Fraction(0), "")
    whole = unit in (*_SECONDS, "%") or amount.denominator == 1
    if amount <= 0 or not whole or (unit == "%" and amount > 100):
        raise ValueError(f"budget: {shown(value)}; write a number of clips, a duration such as 10 h, or 50%")
    return amount, unit


def _count(spec: Mapping[str, Any], key: str, least: int, most: int) -> int | None:
    value = spec.get(key)
    if value is not None and (type(value) is not int or not least <= value <= most):
        raise ValueError(f"{key}: {shown(value)}; write a whole number from {least} to {most}")
    return value


def read_balance(spec: Mapping[str, Any]) -> Balance:
    """Raises ValueError, whose message begins with the key."""
    keys = list(vars(Balance()))
    if unknown := [key for key in spec if key not in (*keys, "on_error")]:
        raise ValueError(f"{unknown[0]}: unknown key; known: {', '.join(keys)}")
    budget, best, clusters = spec.get("budget"), spec.get("best"), _count(spec, "clusters", 2, MOST_CLUSTERS)
    content = spec.get("content", clusters is not None)
    if budget is not None:
        amount, unit = _amount(budget)
        budget = budget.strip() if unit in (*_SECONDS, "%") else int(amount)
    if not isinstance(content, bool):
        raise ValueError(f"content: {shown(content)}; write true or false")
    if content and budget is None:
        raise ValueError("content: balancing needs a budget to draw, such as budget: 50%")
    if best is not None and not (isinstance(best, str) and re.fullmatch(r"[^:]+(:(high|low))?", best)):
        raise ValueError(f"best: {shown(best)}; write the name of a score, or NAME:high or NAME:low")
    by = spec.get("by")
    if by is not None and not (isinstance(by, str) and by):
        raise ValueError(f"by: {shown(by)}; write the name of one column, such as category")
    if by and content:
        raise ValueError("by: a budget is divided by a column or by content, not by both")
    balance = Balance(budget, _count(spec, "per_source", 1, 10**9), content, clusters, best, by, _fractions(spec))
    if sum(balance.weights.values()) > 1:
        raise ValueError("fractions: they add up to more than 100%")
    return balance


def _fractions(spec: Mapping[str, Any]) -> tuple[tuple[str, str], ...]:
    given = spec.get("fractions")
    if given is None:
        return ()
    if not spec.get("by"):
        raise ValueError("fractions: name the column that has these values, such as by: category")
    if not isinstance(given, Mapping) or not all(_PERCENT.fullmatch(str(each)) for each in given.values()):
        raise ValueError(f"fractions: {shown(given)}; write a percentage for each value, such as {{people: 40%}}")
    return tuple((str(key).lower() if isinstance(key, bool) else str(key), each) for key, each in given.items())
