"""A dataset that is decided part by part gives what it gives in one piece."""

import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner
from hypothesis import example, given, settings
from hypothesis import strategies as st

from curation.dataset.column_reader import ColumnReader, SchemaError
from curation.dataset.schema import SOURCES
from curation.rules.rules import RulesError, parse_rules
from pipelines.api.clips import clips_of
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions import files as _parts
from pipelines.catalog.decisions.diff import diff
from pipelines.catalog.decisions.files import bounds_of, decision_parts, open_decision, read_decision, read_rows
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.rows import parts
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.scores import part_cache, snapshot
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.statistics import distributions
from pipelines.catalog.statistics import funnel as other_columns
from pipelines.catalog.statistics.funnel import per_source, statistics
from pipelines.catalog.tables.tasks import showing
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.verdicts.decide import resolve
from pipelines.changes.removal.remove import Incomplete, remove_videos
from pipelines.commands import _on_cluster
from pipelines.commands.decide import decide_command
from pipelines.report.page import write_report
from tests.pipelines.catalog.awkward import RULES, awkward_dataset
from tests.pipelines.job.kill_points import before_each_change
from tests.pipelines.many_files import table_sizes
from tests.synthetic import exchange_scores

FIXED = {"motion.coarse": {"min": 0.2}, "camera": {"not_in": ["zooming"]}}


@contextmanager
def in_parts() -> Iterator[None]:
    with table_sizes(small_files=1):
        yield


@pytest.fixture
def large(tmp_path: Path) -> Iterator[Path]:
    awkward_dataset(tmp_path / "large", 1)
    with in_parts():
        yield tmp_path / "large"


def saved(root: Path | str) -> dict[str, Any]:
    """The decision `default`, and its statistics."""
    catalog = open_catalog(root)
    record, scores = read_decision(catalog.dataset, "default"), catalog.now().with_all_scores()
    bounds = bounds_of(scores, record)
    return {
        "record": record,
        "rows": read_rows(catalog.dataset, "default").to_pylist(),
        "statistics": statistics(scores, bounds),
        "sources": [batch.to_pylist() for batch in per_source(scores, bounds)],
    }


def assert_same_both_ways(root: Path, work: Callable[[Path], object]) -> None:
    other = Path(shutil.copytree(root, root.with_name("in-parts")))
    work(root)
    expected = saved(root)
    with in_parts():
        work(other)
        assert saved(other) == expected
    assert len(decision_parts(Dataset(root), "default")) == 1 < len(decision_parts(Dataset(other), "default"))
    assert not (root / "cache").exists()


@pytest.mark.long
@settings(max_examples=4, deadline=None, derandomize=True)
@given(
    seed=st.integers(0, 1000),
    rules=st.fixed_dictionaries({}, optional={name: st.sampled_from(forms) for name, forms in RULES.items()}),
    is_manual=st.booleans(),
)
@example(seed=1, rules={name: forms[0] for name, forms in RULES.items()}, is_manual=True)
@example(seed=2, rules={name: RULES[name][-1] for name in ("copies", "validation_split", "balance")}, is_manual=True)
def test_many_parts_give_the_decision_and_statistics_of_one(
    tmp_path_factory: pytest.TempPathFactory, seed: int, rules: dict[str, Any], is_manual: bool
) -> None:
    root = tmp_path_factory.mktemp("property") / "whole"
    ids = awkward_dataset(root, seed)
    manual = {"by_hand": {"keep": [*ids[::17], "gone"], "drop": ids[5::17]}} if is_manual else {}
    assert_same_both_ways(root, lambda path: clips_of(path).decide(rules | manual))


def remove_a_video(root: Path) -> None:
    with suppress(Incomplete):  # a decision may keep a copy of one of its clips
        remove_videos(root, ["/films/film 4.mp4"], False, lambda _: True, lambda _: None)


@pytest.mark.long
@pytest.mark.parametrize("is_outdated", [pytest.param(False, marks=pytest.mark.long), True])
def test_corrections_choices_and_removals_give_the_same_in_parts(tmp_path: Path, is_outdated: bool) -> None:
    ids = awkward_dataset(tmp_path / "whole", 3, media=True)

    def work(root: Path) -> None:
        clips = clips_of(root)
        clips.decide({name: RULES[name][0] for name in ("motion.coarse", "copies", "validation_split")})
        clips[10:12].drop()
        if is_outdated:
            exchange_scores(root)
        clips.crop_clip(ids[0], (0.0, 0.0, 0.5, 1.0))
        clips.split_clip(ids[70], 0.25)
        remove_a_video(root)

    with patch("pipelines.store.commit.ROWS_PER_FILE", 32):
        assert_same_both_ways(tmp_path / "whole", work)


@pytest.mark.parametrize("name", ["sharpness", "media_size", "text_area"])
def test_every_rank_is_exact(large: Path, name: str) -> None:
    parted = open_catalog(large).now()
    column = name + "|mean" * (parted.score(name).kind == "per_frame")
    values = np.concatenate(list(parted.map(PartScores.column, column, step="reading values")))
    expected = np.sort(values[~np.isnan(values)]).tolist()
    parted.find_ranks((column, place) for place in range(len(expected)))
    assert [parted.ranked(column).at(place) for place in range(parted.ranked(column).count)] == expected


@given(st.lists(st.lists(st.booleans(), max_size=20), min_size=1, max_size=5))
def test_a_set_of_clips_is_joined_and_cut_at_any_row(pieces: list[list[bool]]) -> None:
    starts = np.cumsum([0, *map(len, pieces)]).tolist()
    whole = [each for piece in pieces for each in piece]
    joined = ClipSet.joined(starts, (np.packbits(np.array(piece, bool)) for piece in pieces))
    assert joined.where.tolist() == whole
    assert [joined.of_part(rows).where.tolist() for rows in map(slice, starts, starts[1:])] == pieces
    assert ClipSet.at(starts[-1], [np.flatnonzero(joined.where)]).has(np.arange(starts[-1])).tolist() == whole


def test_the_next_process_reads_the_sum_of_the_parts_surveys(large: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def surveyed() -> tuple[Any, ...]:
        part_cache._RESULTS.clear()
        scores = Snapshot(Dataset(large), Edits(Dataset(large)))
        scores.read(score.name for score in scores.known)
        provenances = [scores.provenance(score) for score in scores.known]
        return scores.measured, scores.labels, scores.sample, provenances, scores.ranked("sharpness").count

    monkeypatch.setattr(snapshot, "_SAMPLED_ABOVE", 1)
    first = surveyed()
    with patch.object(snapshot, "survey_part", side_effect=AssertionError):
        np.testing.assert_equal(surveyed(), first)
    max(large.glob("clips/*.parquet"), key=os.path.getsize).unlink()
    assert surveyed()[0] != first[0]


def files_read(root: Path, rules: dict[str, Any]) -> set[str]:
    with patch.object(parts.ClipPart, "read", autospec=True, side_effect=parts.ClipPart.read) as read:
        clips_of(root).decide(rules)
    return {call.args[0].name for call in read.call_args_list}


def test_fixed_thresholds_read_only_the_files_that_are_new_or_changed(large: Path, tmp_path: Path) -> None:
    assert len(files_read(large, FIXED)) == 5
    assert not files_read(large, FIXED)
    awkward_dataset(tmp_path / "more", 2, files=2)
    shutil.copy(tmp_path / "more/clips/part-00000.parquet", large / "clips/part-00009.parquet")
    assert files_read(large, FIXED) == {"part-00009.parquet"}
    exchange_scores(large)
    assert len(files_read(large, FIXED)) == 6
    record = read_decision(Dataset(large), "default")
    with patch.object(parts, "SMALL_FILES", 100):
        assert clips_of(large).decide(FIXED) == record
    assert not any((large / "decisions/parts").iterdir())


@pytest.fixture
def sampled(monkeypatch: pytest.MonkeyPatch) -> None:
    """As for millions of clips: samples, and rounded axes."""
    monkeypatch.setattr(distributions, "ROUNDED_FROM", 1)
    monkeypatch.setattr(distributions, "CORRELATED", 25)
    monkeypatch.setattr(other_columns, "READ", 25)


def add_a_file(root: Path, edit: Callable[[pa.Table], pa.Table] = lambda clips: clips) -> None:
    """Three clips of a new video, with the scores of stored ones."""
    clips, number = pq.read_table(root / "clips/part-00001.parquet")[:3], 10 + len(list((root / "clips").iterdir()))
    for name, ids in (("clip_id", [f"{number}{k:030d}" for k in range(3)]), ("source_id", [f"{number}" * 16] * 3)):
        clips = clips.set_column(clips.schema.get_field_index(name), clips.field(name), [ids])
    pq.write_table(edit(clips), root / f"clips/part-{number:05d}.parquet")
    source = pq.read_table(root / "sources/part-00000.parquet").to_pylist()[0]
    source |= {"source_id": f"{number}" * 16, "source_uri": f"/new/{number}.mp4", "status": "ok", "clips": 3}
    pq.write_table(pa.Table.from_pylist([source], SOURCES), root / f"sources/part-{number:05d}.parquet")


def faster(clips: pa.Table) -> pa.Table:
    field = clips.field("motion_coarse")
    return clips.set_column(clips.schema.get_field_index(field.name), field, pa.array([90, 91, 92], field.type))


@pytest.mark.usefixtures("sampled")
def test_statistics_read_only_the_files_that_are_new(large: Path) -> None:
    def read_for_statistics() -> set[str]:
        clips_of(large).decide(FIXED)
        with patch.object(parts.ClipPart, "read", autospec=True, side_effect=parts.ClipPart.read) as read:
            saved(large)
        return {call.args[0].name for call in read.call_args_list if not call.args[1][0].startswith("caption_")}

    assert len(read_for_statistics()) == 5
    add_a_file(large)
    assert read_for_statistics() == {"part-00015.parquet"}


@pytest.mark.long
@pytest.mark.usefixtures("sampled")
def test_reused_statistics_are_those_from_scratch_after_every_change(tmp_path: Path) -> None:
    ids, rules = awkward_dataset(tmp_path, 3, media=True), dict(FIXED)
    changes: dict[str, Callable[[], object]] = {
        "nothing": lambda: None,
        "more videos": lambda: add_a_file(tmp_path),
        "videos that move an axis": lambda: add_a_file(tmp_path, faster),
        "another threshold": lambda: rules.update({"motion.coarse": {"min": 0.3}}),
        "other scores": lambda: exchange_scores(tmp_path),
        "a correction": lambda: clips_of(tmp_path).split_clip(ids[0], 0.25),
        "a removal": lambda: remove_a_video(tmp_path),
    }
    before = None
    for change, make in changes.items():
        with in_parts(), patch("pipelines.store.commit.ROWS_PER_FILE", 32):
            make()
            clips_of(tmp_path).decide(rules)
            reused = saved(tmp_path)
        assert reused == saved(tmp_path) != before, change  # in one piece, nothing is stored
        before = reused


def test_a_damaged_cache_and_lost_rows_are_made_again(large: Path) -> None:
    record, rows = clips_of(large).decide(FIXED), read_rows(Dataset(large), "default")
    shutil.rmtree(large / "decisions/parts")
    with pytest.raises(OSError, match="is missing; try again, or make the decision again"):
        read_rows(Dataset(large), "default")
    for entry in sorted((large / "cache/decisions").iterdir())[::2]:
        entry.write_text("{")
    assert clips_of(large).decide(FIXED) == record
    assert read_rows(Dataset(large), "default") == rows


def test_a_stored_table_that_is_cut_short_is_made_again(large: Path) -> None:
    clips_of(large).decide(FIXED)
    expected = saved(large)
    for entry in (large / "cache/decisions").iterdir():
        entry.write_bytes(entry.read_bytes()[:-20])
    assert saved(large) == expected


def test_an_interrupted_save_leaves_the_earlier_decision_whole(large: Path) -> None:
    dataset = Dataset(large)
    record, rows = clips_of(large).decide(FIXED), read_rows(dataset, "default")

    def interrupt(step: str, done: int, _: int) -> None:
        if (step, done) == ("writing rows", 3):
            raise KeyboardInterrupt

    with showing(interrupt), pytest.raises(KeyboardInterrupt):
        clips_of(large).decide({"motion.coarse": {"drop_lowest": "50%"}})
    assert (read_decision(dataset, "default"), read_rows(dataset, "default")) == (record, rows)
    clips_of(large).decide({"sharpness": {"min": 0.1}}, "other")
    listed = {part.file for name in ("default", "other") for part in decision_parts(dataset, name)}
    assert {f"decisions/parts/{path.name}" for path in (large / "decisions/parts").iterdir()} == listed
    first, second = ({*clips_of(large).decision(name).to_arrow(["clip_id"])[0]} for name in ("default", "other"))
    assert diff(dataset, "default", "other")["only_first"] == len(first - second) > 0


def test_at_every_moment_of_a_save_there_is_the_old_decision_or_the_new(large: Path) -> None:
    dataset, seen = Dataset(large), set()
    old = clips_of(large).decide(FIXED)

    def look() -> None:
        with open_decision(dataset, "default") as (record, rows):
            kept = sum(rows.read(["keep"])["keep"].to_pylist())
        seen.add((record["digest"], kept))

    with before_each_change(look):
        new = clips_of(large).decide({"motion.coarse": {"min": 0.5}})
    assert seen == {(record["digest"], record["clips"]["kept"]) for record in (old, new)}


def test_files_that_change_during_a_decision_are_refused(large: Path) -> None:
    scores = open_catalog(large).now()
    exchange_scores(large)
    with pytest.raises(DatasetError, match="changed while its clips were being read"):
        resolve(scores, parse_rules(FIXED))


def interrupt_an_add(root: Path) -> None:
    """One new video is committed and one is not, and a stored video has failed since."""
    for _ in range(2):
        add_a_file(root)
    for number in (15, 16):
        (root / f"clips/part-000{number}.parquet").rename(root / f"clips/part-{f'{number}' * 16}-0000.parquet")
    (root / "sources/part-00015.parquet").rename(root / "sources/part-live-000000.parquet")
    (root / "sources/part-00016.parquet").unlink()
    failed = {"source_uri": "/films/film 4.mp4", "status": "failed", "reason": "corrupt"}
    pq.write_table(pa.Table.from_pylist([failed], SOURCES), root / "sources/part-live-000001.parquet")


@pytest.mark.long
def test_an_interrupted_add_leaves_a_dataset_large(tmp_path: Path) -> None:
    awkward_dataset(root := tmp_path / "whole", 1)
    interrupt_an_add(root)
    committed = sorted(Dataset(root).clips(["clip_id"])["clip_id"].to_pylist())
    assert len(committed) == 120 + 3 - 6
    assert_same_both_ways(root, lambda path: clips_of(path).decide(FIXED))
    with in_parts(), patch.object(ColumnReader, "read", autospec=True, side_effect=ColumnReader.read) as read:
        clips_of(root).decide(FIXED)
    assert all(call.args[1] and "embedding" not in call.args[1] for call in read.call_args_list)
    assert read_rows(Dataset(root), "default")["clip_id"].to_pylist() == committed


def test_a_correction_during_a_compaction_reaches_the_decision_later(tmp_path: Path) -> None:
    ids = awkward_dataset(tmp_path, 3, media=True)

    def compact_meanwhile(step: str, done: int, _: int) -> None:
        if (step, done) == ("checking default", 1):
            os.utime(tmp_path / "clips/part-00000.parquet")

    with in_parts():
        before = clips_of(tmp_path).decide({})
        with showing(compact_meanwhile), pytest.raises(DatasetError, match="changed while"):
            clips_of(tmp_path).split_clip(ids[0], 0.25)
        open_for_reading(Dataset(tmp_path))
    assert read_decision(Dataset(tmp_path), "default")["clips"]["kept"] == before["clips"]["kept"] + 1


def test_two_installs_keep_each_others_entries_until_one_is_unused_or_the_clips_change(large: Path) -> None:
    def entries() -> set[Path]:
        return set((large / "cache/decisions").iterdir())

    with patch.object(part_cache, "_code", lambda: "other"):
        Snapshot(Dataset(large), Edits(Dataset(large))).score("motion.coarse")
    theirs = entries()
    Snapshot(Dataset(large), Edits(Dataset(large))).score("motion.coarse")
    assert len(entries()) == 2 * len(theirs) > 0
    min(large.glob("clips/*.parquet")).touch()
    Snapshot(Dataset(large), Edits(Dataset(large)))
    assert 0 < len(entries() & theirs) < len(theirs)
    (note,) = large.glob("cache/installs/other-*")
    note.rename(note.with_name("other-2020-01-01"))
    Snapshot(Dataset(large), Edits(Dataset(large)))
    assert entries()
    assert entries().isdisjoint(theirs)


def test_a_manifest_cannot_name_other_files(large: Path) -> None:
    clips_of(large).decide(FIXED)
    path = large / "decisions/default.parquet"
    manifest = pq.read_table(path)
    pq.write_table(manifest.set_column(0, _parts.MANIFEST.field(0), pa.array(["../x"] * len(manifest))), path)
    with pytest.raises(DatasetError, match="is damaged"):
        read_rows(Dataset(large), "default")


def test_a_list_of_files_has_version_2_and_a_newer_decision_is_not_replaced(large: Path) -> None:
    clips_of(large).decide(FIXED)
    manifest = pq.read_table(path := large / "decisions/default.parquet")
    assert manifest.schema.metadata[b"clipmill_schema"] == b"2"
    pq.write_table(manifest.replace_schema_metadata({b"clipmill_schema": b"3"}), path)
    with pytest.raises(SchemaError, match="has format version 3: install a newer clipmill"):
        clips_of(large).decide(FIXED)


def test_a_score_that_no_part_has_is_an_error(large: Path) -> None:
    with pytest.raises(RulesError, match=r"no clip of this dataset was measured for it.*motion.coarse"):
        clips_of(large).decide({"aesthetic": {"min": 4}})


@pytest.mark.long
def test_an_object_store_gives_the_same(large: Path) -> None:
    store, rules = Dataset(f"memory://{large}"), {name: forms[0] for name, forms in RULES.items()}
    for path in (path for path in large.rglob("*") if path.is_file()):
        store.storage.write(str(path.relative_to(large)), path.read_bytes())
    assert isinstance(open_catalog(store).now(), Snapshot)
    assert clips_of(store).decide(rules) == clips_of(large).decide(rules)
    assert saved(str(store)) == saved(large)


def test_the_examples_of_a_report_come_from_several_files(tmp_path: Path) -> None:
    awkward_dataset(tmp_path, 4, media=True)
    clips_of(tmp_path).decide({})
    with in_parts():
        page = Path(write_report(str(tmp_path), "default")).read_text()
    shown = set(re.findall(r"Middle frame of clip (\w+)", page))
    files = [set(pq.read_table(path)["clip_id"].to_pylist()) for path in tmp_path.glob("clips/*.parquet")]
    assert sum(bool(shown & clips) for clips in files) == min(len(shown), sum(map(bool, files))) > 1


def test_the_command_shows_its_steps(large: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_on_cluster, "_IN_LOG_S", 0)
    result = CliRunner().invoke(decide_command, [str(large), "--preset", "paper"])
    assert "finding percentiles: 5/5 files" in result.stderr
    assert "of 120 clips kept" in result.stdout


def test_a_subfolder_does_not_end_the_sweep_of_the_cache(tmp_path: Path) -> None:
    folder = tmp_path / "cache/decisions"
    (folder / "subfolder").mkdir(parents=True)
    (folder / "old-result").touch()
    (folder / "current-result").touch()
    storage = Dataset(tmp_path).storage
    with patch.object(type(storage), "names", return_value=["subfolder", "old-result", "current-result"]):
        part_cache.sweep(storage, {"current"})
    assert sorted(os.listdir(folder)) == ["current-result", "subfolder"]
