"""Stored records: unknown keys do no harm, and a newer format is never taken for damage."""

import json
import math
from dataclasses import asdict, dataclass
from typing import NamedTuple

import pytest

from curation.dataset.copies import LATENTS_NOTE
from curation.dataset.parts import read_parts
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, NewerFormat, parse_record
from model.data.origins import latents_note
from pipelines.catalog.rows.corrected_rows import read_footage
from pipelines.dashboard.run.folder import RunFolder
from pipelines.inputs.partition import hashes_secrets, read_seen
from pipelines.job.job_rules import read_job_filters
from pipelines.job.lowered_minimum import read_lowered
from pipelines.job.status.live import Progress, describe, read_live
from pipelines.report.usage import Usage, add_usage, read_usage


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


@pytest.mark.parametrize(
    ("name", "read", "fields"),
    [
        ("parts.json", read_parts, {"parts": [{"key": "a", "uri": "b", "later": 1}], "copied": True}),
        (".job-filters.json", read_job_filters, {"decision": "default", "asked": {}, "saved": None}),
        (".short-shots.json", read_lowered, {"before_s": 2, "now_s": 1}),
        ("partition.json", read_seen, {"inputs": 2, "digest": 2**64 - 1}),
        ("partition.json", lambda storage: hashes_secrets(storage.root), {}),
        ("progress.json", read_live, asdict(describe(Progress()))),
        (LATENTS_NOTE, lambda storage: latents_note(storage.root)["frames"], {"frames": 2}),
        ("data.json", lambda storage: RunFolder(storage.root).data(), {"exports": []}),
    ],
)
def test_the_records_of_a_dataset_follow_these_rules(tmp_path, name, read, fields):
    def read_with(**more):
        (tmp_path / name).write_text(json.dumps(fields | more))
        return read(Storage(tmp_path))

    assert read_with(later=1) == read_with() is not None
    with pytest.raises(NewerFormat, match=name):
        read_with(format=2)


def test_newer_totals_are_neither_shown_nor_replaced(tmp_path):
    (tmp_path / "usage.json").write_text('{"format": 2}')
    add_usage(Storage(tmp_path), Usage())
    assert read_usage(Storage(tmp_path)) is None
    assert (tmp_path / "usage.json").read_text() == '{"format": 2}'


def test_a_corrected_cut_may_have_unknown_keys():
    fields = {"clips": {"b": 8, "a": 8}, "start": 0, "end": 12, "start_s": 0.0, "end_s": 0.5}
    assert json.dumps(read_footage(json.dumps(fields | {"later": 1}))._asdict()) == json.dumps(fields)
