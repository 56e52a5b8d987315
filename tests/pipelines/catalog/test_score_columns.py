"""Score columns of many clips: every count and rank exact, also over many blocks."""

import duckdb
import numpy as np
import pyarrow as pa
import pytest

from curation.dataset import schema
from curation.rules.rules import parse_rules
from pipelines.catalog.scores.score_columns import ROWS, over_blocks, scattered
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.decide import resolve
from pipelines.catalog.verdicts.outcome import outcome
from tests.pipelines.catalog.stored_scores import stored_scores

pytestmark = pytest.mark.quick


@pytest.fixture(scope="module")
def clips() -> pa.Table:
    """More clips than several blocks hold, so that threads share them."""
    rng = np.random.default_rng(1)
    n = 4 * ROWS + 12_345
    motion = np.round(rng.gamma(1.2, 0.4, n), 2).astype(np.float32)  # many equal values
    none = rng.random(n) < 0.1
    camera = np.array(["static", "horizontal", "zooming"])[rng.integers(0, 3, n)]
    columns = {
        "clip_id": pa.array(np.char.zfill(rng.permutation(n).astype(str), 32)),
        "source_id": pa.array((np.arange(n) // 7).astype(str)),
        "duration_s": pa.array(np.round(rng.uniform(1, 9, n), 3)),
        "gate": pa.array(np.full(n, "black"), mask=rng.random(n) > 0.05),
        "motion_coarse": pa.array(motion, mask=none),
        "camera": pa.array(camera),
    }
    arrays = [columns[f.name] if f.name in columns else pa.nulls(n, f.type) for f in schema.CLIPS]
    return pa.Table.from_arrays(arrays, schema=schema.CLIPS)


@pytest.fixture(scope="module")
def many(clips: pa.Table) -> Snapshot:
    return stored_scores(clips)


def test_counts_over_many_blocks_are_what_duckdb_says(clips: pa.Table, many: Snapshot) -> None:
    rules = parse_rules({"motion.coarse": {"drop_lowest": "25%", "max": 1.5}, "camera": {"not_in": ["horizontal"]}})
    bounds = resolve(many, rules)
    motion = f"motion_coarse >= {bounds[0].low}::FLOAT AND motion_coarse <= 1.5::FLOAT"
    condition = f"gate IS NULL AND {motion} AND camera != 'horizontal'"
    table = duckdb.from_arrow(clips.select(["gate", "motion_coarse", "camera", "duration_s"]))
    count, seconds = table.filter(condition).aggregate("count(*), sum(duration_s)").fetchall()[0]
    kept = outcome(many, bounds).kept
    assert kept[0] == count
    assert kept[1] == pytest.approx(seconds, abs=1e-6)
    ordered = np.sort(clips["motion_coarse"].drop_null().to_numpy())
    assert bounds[0].low == pytest.approx(float(ordered[len(ordered) // 4]))


def test_more_reasons_than_a_table_has_bits_give_the_same_counts(
    clips: pa.Table, many: Snapshot, monkeypatch: pytest.MonkeyPatch
) -> None:
    bounds = resolve(many, parse_rules({"motion.coarse": {"min": 0.2, "max": 1.0}, "camera": {"in": ["static"]}}))
    dense = outcome(many, bounds)
    monkeypatch.setattr("pipelines.catalog.verdicts.outcome._DENSE_BITS", 0)
    grouped = outcome(stored_scores(clips), bounds)  # `many` has kept its answer
    for name in ("masks", "clips", "us"):
        np.testing.assert_array_equal(getattr(dense, name), getattr(grouped, name))


def test_a_choice_of_places_is_spread_and_grows_without_changing() -> None:
    where = np.zeros(10_000, bool)
    where[2_000:9_000] = True
    few, more = scattered(np.flatnonzero(where), 20), scattered(np.flatnonzero(where), 60)
    assert more[:20] == few
    assert all(where[place] for place in more)
    assert max(np.diff(sorted([2_000, *more, 9_000]))) < 400
    assert sorted(scattered(np.flatnonzero(where), 10**6)) == list(range(2_000, 9_000))


def test_blocks_are_answered_in_order() -> None:
    rows = 6 * ROWS + 1
    found = over_blocks(rows, lambda block: (block.start, block.stop))
    assert [start for start, _ in found] == list(range(0, rows, ROWS))
    assert found[-1] == (6 * ROWS, rows)
