"""Where a table's rows go as it grows: each once, in few files, and sorted as the format promises."""

from collections import Counter

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pipelines.catalog.tables.layout import FilePlan, Layout
from pipelines.catalog.tables.spill import spilling
from tests.examples import examples

KEPT = pa.schema({"file": pa.int32(), "key": pa.string(), "size": pa.int64()})


def added(con, table, new, layout):
    """A table is the rows of each key, by file."""
    files = table | {"new": new}
    rows = [(file, key, size) for file, keys in enumerate(files.values()) for key, size in keys.items()]
    con.register("kept", pa.Table.from_pylist([dict(zip(KEPT.names, row, strict=True)) for row in rows], KEPT))
    plan = FilePlan(con, list(files), layout)
    planned = {name: Counter() for name in plan.names}
    for name, keys in planned.items():
        for piece in plan.file(name).pieces.to_pylist():
            keys[piece["key"]] += piece["size"]
    return planned


def videos(random, count, clips):
    return Counter({random.bytes(8).hex(): clips for _ in range(count)})


@pytest.mark.long
@examples(15)
@given(st.lists(st.dictionaries(st.text("abcd", min_size=1, max_size=3), st.integers(1, 9), max_size=9), max_size=6))
def test_every_video_is_in_one_file_and_a_table_of_few_files_is_sorted(additions):
    con, table, expected, layout = spilling(), {}, Counter(), Layout(rows_per_file=20, sorted_files=3)
    for new in additions:
        table = added(con, table, new, layout)
        expected.update(new)
        found = [item for keys in table.values() for item in keys.items()]
        assert sorted(found) == sorted(expected.items())
        if expected.total() <= 60:
            assert found == sorted(found)


def test_a_new_video_changes_one_file_of_a_sorted_table():
    con, random, layout = spilling(), np.random.default_rng(0), Layout(1000, 8)
    before = added(con, {}, videos(random, 450, 10), layout)
    after = added(con, before, videos(random, 1, 10), layout)
    assert (len(after), sum(after[name] != before[name] for name in after)) == (5, 1)


def test_a_table_of_one_long_file_is_divided_and_stays_so_while_it_grows():
    con, random, layout = spilling(), np.random.default_rng(0), Layout(122_880, 8)
    one_file = {"part-00000.parquet": Counter(dict(sorted(videos(random, 1000, 100).items())))}
    table = added(con, one_file, {}, layout)
    assert [keys.total() for keys in table.values()] == [12_500] * 8
    for _ in range(3):
        before, table = table, added(con, table, videos(random, 1, 100), layout)
        assert (len(table), sum(table[name] != before[name] for name in table)) == (8, 1)


@pytest.mark.long
def test_many_small_additions_leave_few_files_and_the_full_ones_alone():
    con, random, layout = spilling(), np.random.default_rng(0), Layout(1000, 8)
    table = first = added(con, {}, videos(random, 100, 100), layout)
    for _ in range(60):
        table = added(con, table, videos(random, 1, 10), layout)
        assert len(table) <= len(first) + 3
    assert all(table[name] == first[name] for name in first)
