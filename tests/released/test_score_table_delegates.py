"""`ScoreTable`, which only released programs make: its columns, rows, ranks and marks."""

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

from curation.dataset import schema
from curation.decisions._released import ScoreTable, marked
from curation.decisions.decide import resolve
from curation.decisions.rules import parse_rules
from curation.decisions.score_columns import Ranked

pytestmark = pytest.mark.quick
KNOWN = tuple(each for each in schema.SCORES if each.name in ("motion.coarse", "camera", "text_area"))
NAN, INF = math.nan, math.inf


def rows_of(values: Sequence[tuple[Any, Any, Any, Any]]) -> pa.Table:
    """Clips with (motion, camera, text areas, gate); an error stands where a value is the exception's text."""
    rows = []
    for i, (motion, camera, areas, gate) in enumerate(values):
        row = dict.fromkeys(schema.CLIPS.names) | {"clip_id": f"{i:032x}", "source_id": "a", "duration_s": 1.5 + i}
        failed = motion == "failed"
        row |= {
            "motion_coarse": None if failed else motion,
            "motion_coarse_error": "odd: one frame" if failed else None,
        }
        rows.append(row | {"camera": camera, "text_area": areas, "gate": gate})
    return pa.Table.from_pylist(rows, schema.CLIPS)


def test_only_finite_numbers_are_values_whatever_file_they_come_from(tmp_path: Path) -> None:
    first = rows_of([(0.5, "zooming", [0.1, 0.3], None), (NAN, "horizontal", [0.2], None), ("failed", None, [], None)])
    second = rows_of(
        [
            (INF, "static", [0.1, None], "black"),
            (None, "horizontal", [0.3, NAN, 0.1], None),
            (-1.0, "zooming", [0.7, 0.1, 0.4], None),
        ]
    )
    for number, table in enumerate((first, second)):
        pq.write_table(table, tmp_path / f"part-{number}.parquet")
    with_fewer = second.drop_columns(["watermark", "watermark_error", "watermark_model"])
    pq.write_table(with_fewer, tmp_path / "part-1.parquet")  # as an older clipmill wrote it
    table = ScoreTable([str(tmp_path / f"part-{number}.parquet") for number in (0, 1)], scores=KNOWN)
    columns = table.columns
    np.testing.assert_array_equal(columns.values["motion.coarse"], np.float32([0.5, NAN, NAN, NAN, NAN, -1]))
    np.testing.assert_array_equal(columns.values["text_area|low"], np.float32([0.1, 0.2, NAN, NAN, NAN, 0.1]))
    np.testing.assert_array_equal(columns.values["text_area|high"], np.float32([0.3, 0.2, NAN, NAN, NAN, 0.7]))
    np.testing.assert_array_almost_equal(columns.values["text_area|mean"], np.float32([0.2, 0.2, NAN, NAN, NAN, 0.4]))
    assert [["", *columns.labels["camera"]][code] for code in columns.values["camera"]] == [
        "zooming", "horizontal", "", "static", "horizontal", "zooming",
    ]  # fmt: skip
    assert columns.gates == ["black"]
    assert columns.gate.tolist() == [0, 0, 0, 1, 0, 0]
    assert columns.us.tolist() == [1.5e6, 2.5e6, 3.5e6, 1.5e6, 2.5e6, 3.5e6]
    measured = table.measured["motion.coarse"]
    assert (measured.scored, measured.failed, measured.not_measured) == (2, 3, 1)
    assert table.provenance(KNOWN[0]).examples == {"odd": "odd: one frame"}
    assert table.con.execute('SELECT count("motion.coarse"), sum("motion.coarse") FROM scores').fetchall() == [
        (2, -0.5)
    ]


def test_rows_are_those_of_the_files_with_their_embeddings_or_without(tmp_path: Path) -> None:
    clips = rows_of([(float(i), "static", [0.1], None) for i in range(6)])
    vectors = pa.array([np.float16([i, 1]) for i in range(6)], pa.list_(pa.float16()))
    clips = clips.set_column(clips.column_names.index("embedding"), "embedding", vectors)
    paths = [str(tmp_path / f"part-{number}.parquet") for number in (0, 1)]
    for number, path in enumerate(paths):
        pq.write_table(clips.slice(3 * number, 3), path)
    wanted = [clips.slice(i, 1).to_pylist()[0] | {"place": i} for i in (4, 0, 2)]
    for source in (paths, clips):
        table = ScoreTable(source, scores=KNOWN)
        whole, short = table.rows([4, 9, 0, 2]), table.rows([4, 9, 0, 2], embeddings=False)
        assert [{name: row[name] for name in wanted[0]} for row in whole] == wanted
        large = ("embedding", "copy_signature")
        assert short == [{name: each for name, each in row.items() if name not in large} for row in whole]


@given(
    st.lists(st.one_of(st.sampled_from([0.0, -0.0, 0.5, NAN]), st.floats(width=32, allow_nan=True)), max_size=60),
    st.integers(1, 5),
)
def test_ranks_are_those_of_the_sorted_values(values: list[float], step: int) -> None:
    column = np.array([NAN if math.isinf(value) else value for value in values], np.float32)
    ordered = np.sort(column[~np.isnan(column)])
    ranked = Ranked(column, (0.0, 0.5, 1.0), step)
    assert ranked.count == len(ordered)
    assert [ranked.at(place) for place in range(len(ordered))] == ordered.tolist()
    for bound in ordered:
        assert ranked.below(bound) == (ordered < bound).sum()
        assert ranked.above(bound) == (ordered > bound).sum()


def test_marks_say_which_clips_a_rule_keeps() -> None:
    table = ScoreTable(rows_of([(float(i), "static", [0.1], None) for i in range(4)]), scores=KNOWN)
    with marked(table, resolve(table, parse_rules({"motion.coarse": {"drop_lowest": "25%"}}))) as marks:
        assert marks.keeps.tolist() == [False, True, True, True]
        assert table.con.execute(f"SELECT sum(keep) FROM {marks.relation}").fetchall() == [(3,)]
        assert marks.has(marks.reasons[0]).tolist() == [True, False, False, False]
