"""Stored records: unknown keys do no harm, and a newer format is never taken for damage."""

import json
import math
from dataclasses import dataclass
from typing import NamedTuple

import pytest

from curation.stored_records import DamagedRecord, NewerFormat, parse_record


@dataclass
class Inner:
    name: str
    loss: float = 0.0


class Outer(NamedTuple):
    parts: tuple[Inner, ...]


def test_unknown_keys_are_ignored_at_every_depth():
    inner = {"name": "not UTF-8: \udcff", "loss": math.inf, "later": 1}
    expected = Inner(inner["name"], math.inf)
    assert parse_record(Inner, json.dumps(inner), "a.json") == expected
    assert parse_record(Outer, json.dumps({"format": 1, "parts": [inner], "later": 1}), "a.json") == Outer((expected,))


@pytest.mark.parametrize("data", [b"", b"\xff", b'["a"]', b"{}", b'{"name": 1}', b'{"name": "a", "format": null}'])
def test_damage_names_the_file(data):
    with pytest.raises(DamagedRecord, match=r"^a\.json is damaged \(.+\)$"):
        parse_record(Inner, data, "a.json")


def test_a_newer_format_is_refused_whatever_its_keys():
    with pytest.raises(NewerFormat, match=r"a\.json was written by a newer Clipmill"):
        parse_record(Inner, '{"format": 2}', "a.json")
    assert parse_record(Inner, '{"format": 2, "name": "a"}', "a.json", newest=2) == Inner("a")
