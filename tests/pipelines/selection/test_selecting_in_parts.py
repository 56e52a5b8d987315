"""Selections over many files give what plain Python gives on all rows, and read no more than they need."""

import math
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

import clipmill
from curation.rules.rules import parse_rules
from curation.storage.memory_cache import MemoryCache
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.diff import diff
from pipelines.catalog.decisions.files import decision_parts, read_rows
from pipelines.catalog.queries import clip_list
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.rows.parts import ClipPart
from pipelines.catalog.scores import part_cache
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.tables.tasks import showing
from pipelines.catalog.verdicts.decide import resolve
from pipelines.catalog.verdicts.outcome import judge
from tests.pipelines.catalog.awkward import awkward_dataset
from tests.pipelines.catalog.stored_scores import stored_scores
from tests.pipelines.many_files import in_files, table_sizes

FIXED = {"motion.coarse": {"min": 0.2}, "sharpness": {"max": 1}}


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    root = tmp_path_factory.mktemp("selecting") / "out"
    awkward_dataset(root, 1, media=True)
    return root


@pytest.fixture
def clips(template, tmp_path):
    with table_sizes(small_files=1):
        yield clipmill.open(shutil.copytree(template, tmp_path / "out"))


def ids(clips):
    return clips.to_arrow(["clip_id"])["clip_id"].to_pylist()


def has_value(value):
    return math.isfinite(value) if isinstance(value, float) else value is not None


def forget_memory():
    part_cache._RESULTS.clear()
    part_cache._COLUMNS.clear()


@pytest.mark.parametrize("descending", [False, True])
@pytest.mark.parametrize("column", ["sharpness", "source_uri", "caption_short"])
def test_each_page_is_that_of_a_stable_sort_with_missing_values_last(clips, monkeypatch, column, descending):
    monkeypatch.setattr(clip_list, "_LEAST_SORTED", 1)
    chosen = clips.where("codec=h264").sort("motion.coarse")
    rows = chosen.to_arrow(["clip_id", column]).to_pylist()
    there = [row for row in rows if has_value(row[column])]
    ordered = sorted(there, key=lambda row: row[column], reverse=descending) + [row for row in rows if row not in there]
    expected = [row["clip_id"] for row in ordered]
    for pages in (slice(2), slice(5, 9), slice(20, 3, -4), slice(-3, None), slice(None)):
        assert ids(chosen.sort(column, descending)[pages]) == expected[pages]


@given(st.lists(st.booleans(), max_size=40), st.integers(0, 45), st.integers(0, 45))
def test_a_set_gives_any_page_of_its_places_and_its_complement(members, start, stop):
    clips = ClipSet.of(np.array(members, bool))
    with patch("pipelines.catalog.scores.clip_set._BLOCK_BYTES", 1):
        assert clips.places(start, stop).tolist() == np.flatnonzero(members)[start:stop].tolist()
    assert (~clips).where.tolist() == [not each for each in members]
    assert len(~clips) == members.count(False)


def test_a_percentage_refers_to_the_selection_before_it(clips):
    chosen = clips.where("source_uri~film 1", "motion.coarse>=0")
    values = sorted(chosen.to_arrow(["motion.coarse"]).column(0).to_pylist())
    halved = chosen.filter({"motion.coarse": {"drop_lowest": "50%"}})
    assert ids(halved) == ids(chosen.filter({"motion.coarse": {"min": values[len(values) // 2]}}))
    assert ids(halved) != ids(clips.filter({"motion.coarse": {"drop_lowest": "50%"}}).where("source_uri~film 1"))


@pytest.mark.parametrize("rows_per_file", [None, pytest.param(7, marks=pytest.mark.long)])
def test_a_decision_selects_and_compares_by_id_after_its_clips_have_moved(clips, rows_per_file):
    root = clips.dataset.storage.root
    clips.decide(FIXED, "first")
    rows = read_rows(clips.dataset, "first")
    kept = set(rows.filter(rows["keep"])["clip_id"].to_pylist())
    if rows_per_file:
        in_files(Path(root), rows_per_file)
    else:
        path = f"{root}/clips/part-00001.parquet"
        table = pq.read_table(path)
        pq.write_table(table.take(np.arange(len(table))[::-1]), path)
    assert set(ids(clips.decision("first"))) == kept
    clips.decide({"motion.coarse": {"min": 0.4}}, "second")
    others, found = set(ids(clips.decision("second"))), diff(root, "first", "second")
    assert (found["both"], found["only_first"]) == (len(kept & others), len(kept - others))
    assert [each["clip_id"] for each in found["clips"]] == sorted(kept ^ others)


def test_rows_of_a_corrected_file_are_those_of_the_whole_file(clips):
    second = ids(clips)[1]
    clips.split_clip(second, 0.25)
    whole = clips.to_arrow(["clip_id", "start_s"]).to_pylist()
    assert len(whole) == 121
    assert [{"clip_id": clips[at].clip_id, "start_s": clips[at].start_s} for at in range(5)] == whole[:5]


def columns_read(work):
    with patch.object(ClipPart, "read", autospec=True, side_effect=ClipPart.read) as read:
        work()
    return {name for call in read.call_args_list for name in call.args[1]}


def test_a_moved_threshold_reads_only_its_own_score_also_in_another_process(clips):
    def kept(low):
        scores = Snapshot(clips.dataset, Edits(clips.dataset))
        return judge(scores, resolve(scores, parse_rules(FIXED | {"motion.coarse": {"min": low}}))).kept

    clips.decide(FIXED)
    forget_memory()
    assert columns_read(lambda: kept(0.3)) <= {"motion_coarse", "motion_coarse_error", "duration_s", "gate"}
    with_cache = kept(0.3)
    forget_memory()
    shutil.rmtree(clips.dataset.storage.path("cache"))
    assert kept(0.3).is_same(with_cache)


def test_dropping_the_first_clip_manually_writes_one_file_of_the_decision(clips):
    clips.decide(FIXED)
    before = set(decision_parts(clips.dataset, "default"))
    with patch("pipelines.catalog.decisions.files.pq.write_table", side_effect=pq.write_table) as write:
        clips.decision()[:1].drop()
    assert write.call_count == len(set(decision_parts(clips.dataset, "default")) - before) == 1


def test_an_ended_query_leaves_nothing_half_counted_and_threads_agree(clips):
    scores, rules = clips.catalog.now(), {"motion.coarse": {"drop_lowest": "25%"}, "balance": {"per_source": 2}}

    def stop(step, done, parts):
        if done == 2:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), showing(stop):
        scores.read(["motion.coarse"])
    with ThreadPoolExecutor(4) as pool:
        found = list(pool.map(lambda _: judge(scores, resolve(scores, parse_rules(rules))).digest, range(4)))
    whole = stored_scores(clips.dataset.clips())
    whole.read(["motion.coarse"])
    assert set(found) == {judge(whole, resolve(whole, parse_rules(rules))).digest}
    assert scores.measured["motion.coarse"] == whole.measured["motion.coarse"]


def test_selecting_and_editing_copy_no_table_from_an_object_store(template):
    dataset = Dataset(f"memory://{template}")
    dataset.storage.fs.put(str(template), dataset.storage.base, recursive=True)
    with patch.object(type(dataset.storage), "download", side_effect=AssertionError):
        clips = clipmill.open(dataset.storage.url())
        clip_id = clips.where("motion.coarse>0.2").sort("sharpness")[0].clip_id
        assert clips.set_captions({clip_id: "mine"}) == 1
        assert ids(clips.where("caption=mine")) == [clip_id]
    dataset.storage.fs.rm(dataset.storage.base, recursive=True)


def test_the_memory_cache_forgets_what_was_used_longest_ago():
    memory = MemoryCache(10)
    memory.put("a", 1, 4)
    memory.put("b", 2, 4)
    memory.get("a")
    memory.put("c", 3, 4)
    assert [memory.get(key) for key in "abc"] == [1, None, 3]
