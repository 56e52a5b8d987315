"""Cases of a test, of which CI runs some: sweeps over two or more parameters, and lists that the test does not own."""

from collections.abc import Collection, Mapping
from itertools import product
from typing import Any

import pytest


def sweep(axes: Mapping[str, Collection[Any]]) -> pytest.MarkDecorator:
    """Like a `parametrize` for each axis. CI has every value once or more, and `make test-long` the rest."""
    names = [name for axis in axes for name in axis.split(", ")]
    values = [[each if ", " in axis else (each,) for each in its] for axis, its in axes.items()]
    diagonal = {tuple(step % len(its) for its in values) for step in range(max(map(len, values)))}
    cases = []
    for places in product(*(range(len(its)) for its in values)):
        arguments = [each for its, place in zip(values, places, strict=True) for each in its[place]]
        cases.append(pytest.param(*arguments, marks=() if places in diagonal else pytest.mark.long))
    return pytest.mark.parametrize(names, cases)


def with_long(values: Collection[Any], *long: Any) -> list[Any]:
    """All values of one parameter as cases for `parametrize`, with the mark `long` on those that follow them."""
    if unknown := [each for each in long if each not in values]:
        raise ValueError(f"{unknown[0]!r} is to be a long case, but is not among the values")
    return [pytest.param(each, marks=pytest.mark.long if each in long else ()) for each in values]
