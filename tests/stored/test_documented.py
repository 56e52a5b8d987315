"""A program that follows the last release's manual keeps working."""

import re

import pytest

from tests.stored.documented import listed, offered

pytestmark = pytest.mark.quick


def uses(words: list[str]) -> set[str]:
    """Return each way in which the words let a program name something."""
    found = set()
    for word in words:
        name, equals, choices = word.removesuffix("!").partition("=")
        found |= {name + equals + choice for choice in ["", *choices.split("|")]}
        found.add(name.partition("@")[0] + equals)
    return found - {""}


def required(words: list[str]) -> set[str]:
    return {re.match(r"@?[^@=!]*", word)[0] for word in words if word.endswith("!")}


def breaks(before: list[str], now: list[str]) -> list[str]:
    with_any_value = tuple(word for word in now if word.endswith("="))
    gone = [each for each in uses(before) - uses(now) if not each.startswith(with_any_value)]
    faults = [f"{each} is gone" for each in sorted(gone)]
    return faults + [f"{each} must be given now" for each in sorted(required(now) - required(before))]


def test_all_that_the_manual_showed_is_there_and_takes_what_it_took():
    today, faults = offered(), []
    for name, words in listed().items():
        found = breaks(words, today[name]) if name in today else ["is gone"]
        faults += [f"{name}: {fault}" for fault in found]
    assert not faults, "\n".join(["See the top of tests/stored/documented.txt.", *faults])


@pytest.mark.parametrize(
    ("before", "now", "faults"),
    [
        ("a@1! b", "a@1 b@2 c", []),
        ("--a=x|y", "--a=x|y|z --b", []),
        ("--a=x|y", "--a=", []),
        ("a@1 b@2", "b@1 a", ["a@1 is gone", "b@2 is gone"]),
        ("a@1", "a@1! b!", ["a must be given now", "b must be given now"]),
        ("@1!", "@1! @2!", ["@2 must be given now"]),
        ("--a=x|y", "--a=y", ["--a=x is gone"]),
        ("--a", "--a=", ["--a is gone"]),
    ],
)
def test_a_break_is_told_from_an_addition(before, now, faults):
    assert breaks(before.split(), now.split()) == faults
