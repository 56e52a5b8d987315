"""`clipmill merge` of unrelated datasets: their scores, columns and manual work, and what is refused."""

import errno
import os
import shutil
import threading
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from click.testing import CliRunner
from fastapi import FastAPI
from fastapi.testclient import TestClient

import clipmill
from curation.dataset.segment import parquet_bytes
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.rows.sets import read_set
from pipelines.changes.join import join
from pipelines.changes.merging.merge import Options, merge
from pipelines.choices.writes import write_set
from pipelines.commands.main import main
from pipelines.dashboard.common.files import routes
from pipelines.dashboard.common.registry import Registry
from pipelines.inputs.removed import Removed, add_removed
from pipelines.job.output import locked, open_output
from pipelines.store import commit
from pipelines.store.commit import compact
from pipelines.store.small_sources import copy_to_new_tar, with_new_locations
from tests.pipelines.job.jobs import job
from tests.pipelines.job.kill_points import before_each_change, files
from tests.synthetic import make_dataset

pytestmark = pytest.mark.usefixtures("without_reports")

CLIPS = 8


def dataset(root: Path, seed: int, folder: str | None = None) -> Dataset:
    """Two videos with their own paths, or in `folder`."""
    made = Dataset(make_dataset(root, clips=CLIPS, sources=2, seed=seed))
    made.storage.write("job.yaml", job(f"/{seed}", root).as_yaml().encode())
    for name in ("sources/part-00000.parquet", *(f"clips/{each}" for each in made.part_files("clips"))):
        table = made.read_table(name)
        uris = pa.array([f"/{folder or seed}{uri}" for uri in table["source_uri"].to_pylist()])
        table = table.set_column(table.schema.get_field_index("source_uri"), table.field("source_uri"), uris)
        made.storage.write(name, parquet_bytes(table.sort_by("source_id")))
    return made


@pytest.fixture
def parts(tmp_path: Path) -> tuple[Dataset, Dataset]:
    return dataset(tmp_path / "a", 1), dataset(tmp_path / "b", 2)


def merged(parts: Any, name: str = "all", **options: bool) -> tuple[Dataset, list[str]]:
    done = merge(list(map(str, parts)), str(Path(str(parts[0])).with_name(name)), Options(**options))
    return done.dataset, done.warnings


def ids(of: Dataset) -> list[str]:
    return list(of.clips(["clip_id"])["clip_id"].to_pylist())


def edit(of: Dataset, field: str, clip_id: str, value: str | None) -> None:
    Edits(of).commit("edit", lambda: {(field, clip_id): value})


def choices(of: Dataset, name: str) -> dict[str, list[str]]:
    rule = read_decision(of, name)["rules"]["by_hand"]["rule"]
    return {choice: rule[choice] for choice in ("keep", "drop") if choice in rule}


def rescore(of: Dataset, model: str | None) -> None:
    def complete(clips: pa.Table) -> pa.Table:
        name = "text_area_model"
        return clips.set_column(
            clips.column_names.index(name), clips.field(name), pa.array([model] * len(clips), pa.string())
        )

    compact(of, complete)


def models(of: Dataset) -> set[str]:
    return set(of.clips(["text_area_model"])["text_area_model"].to_pylist())


def clip_bytes(of: Dataset) -> dict[str, bytes]:
    return {clip.clip_id: clip.read_bytes() for clip in clipmill.open(str(of))}


def refuse_links(monkeypatch: pytest.MonkeyPatch) -> None:
    def link(*_: object) -> None:
        raise OSError(errno.EXDEV, "another disk")

    monkeypatch.setattr(os, "link", link)


@pytest.mark.long
@pytest.mark.parametrize("where", ["one disk", "partitions", "two disks", "s3"])
def test_a_merged_dataset_outlasts_its_parts(parts, tmp_path, where, monkeypatch, request):
    expected, inodes = clip_bytes(parts[0]) | clip_bytes(parts[1]), set()
    for part in parts:
        inodes |= {path.stat().st_ino for path in part.storage.local("media").iterdir()}
        if where == "partitions":
            part.storage.write("partition.json", b"{}")
    if where == "two disks":
        refuse_links(monkeypatch)
    top = "s3://films/outlasts" if where == "s3" else str(tmp_path)
    for name in "ab" if where == "s3" else "":
        request.getfixturevalue("s3").put(str(tmp_path / name), f"{top}/{name}", recursive=True)
    for _ in range(2):
        whole = merge([f"{top}/a", f"{top}/b"], f"{top}/all", Options()).dataset
    own = {path.stat().st_ino for path in tmp_path.glob("all/media/*")}
    assert (own == inodes) == (where in ("one disk", "partitions")), "hard links take no space"
    for name in "ab":
        Dataset(top).storage.remove_tree(name)
    assert clip_bytes(whole) == expected


def test_partitions_are_copied_only_when_asked(parts, monkeypatch):
    parts[0].storage.write("partition.json", b"{}")
    refuse_links(monkeypatch)
    for copy, in_parts in ((False, CLIPS), (True, 0)):
        whole, _ = merged(parts, copy=copy)
        assert sum("/" in name for name in whole.clips()["media_file"].to_pylist()) == in_parts


def test_a_tar_brings_no_removed_video_into_a_merged_dataset(parts):
    a, b = parts
    rows = a.clips().to_pylist()
    copy_to_new_tar(a.storage, rows)
    compact(a, lambda clips: with_new_locations(clips, rows))
    add_removed(b.storage, [Removed(rows[0]["source_uri"], rows[0]["source_id"])])
    whole, _ = merged(parts)
    assert len(clip_bytes(whole)) == CLIPS + CLIPS // 2
    assert not any(rows[0]["clip_id"].encode() in tar.read_bytes() for tar in whole.storage.local("media").iterdir())


def test_edits_sets_and_manual_choices_carry_over_and_both_sides_can_go_on(parts: tuple[Dataset, Dataset]) -> None:
    a, b = parts
    (first, second, third, *_), other = ids(a), ids(b)[0]
    for clip_id in (first, second, third):
        edit(a, "caption", clip_id, "from a")
    edit(b, "tag:good", other, "")
    for part, clip_id in ((a, first), (b, other)):
        write_set(part, "dogs", [clip_id], [1.0])
        clipmill.open(str(part)).decide({"duration_s": {"drop_lowest": "50%"}, "by_hand": {"drop": [clip_id]}}, "long")
    whole, warnings = merged(parts)
    assert not warnings
    assert Edits(whole).refresh().current() == Edits(a).refresh().current() | {("tag:good", other): ""}
    assert set(read_set(whole, "dogs").to_pylist()) == set(choices(whole, "long")["drop"]) == {first, other}
    assert read_decision(whole, "long")["clips"]["candidates"] == 2 * CLIPS

    edit(whole, "caption", first, None)
    edit(a, "caption", second, None)
    edit(a, "caption", third, "a again")
    edit(whole, "caption", third, "merged")
    clipmill.open(str(whole)).decide({"height": {"min": 1}, "by_hand": {"reset": [first], "keep": [third]}}, "long")
    clipmill.open(str(b)).decide({"duration_s": {"drop_lowest": "50%"}, "by_hand": {}}, "long")
    _, (warning,) = merged(parts)
    assert f"whose version is kept: caption of clip {third}" in warning
    assert Edits(whole).refresh().current() == {("caption", third): "merged", ("tag:good", other): ""}
    assert choices(whole, "long") == {"keep": [third]}
    assert list(read_decision(whole, "long")["rules"]) == ["height", "by_hand"]


@pytest.mark.long
def test_of_a_video_in_two_parts_the_edits_and_columns_of_both_count(tmp_path: Path) -> None:
    a, b = dataset(tmp_path / "a", 1), dataset(tmp_path / "b", 1, "elsewhere")
    first, second, *_ = ids(a)
    edit(a, "caption", first, "from a")
    edit(b, "caption", first, "from b")
    edit(b, "caption", second, "only b")
    join(b, pa.table({"clip_id": [first], "stars": [5]}))
    whole, (warning,) = merged([a, b])
    assert f"otherwise the first part: caption of clip {first}" in warning
    assert ids(whole) == ids(a)
    assert Edits(whole).refresh().current() == {("caption", first): "from a", ("caption", second): "only b"}
    assert whole.clips(["stars"])["stars"].drop_null().to_pylist() == [5]
    assert whole.sources()["status"].to_pylist().count("duplicate") == 2


@pytest.mark.long
def test_different_videos_with_one_path_both_stay(tmp_path: Path) -> None:
    a, b = dataset(tmp_path / "a", 1, "same"), dataset(tmp_path / "b", 2, "same")
    for _ in range(2):
        whole, (warning,) = merged([a, b])
        assert "different videos have the same path" in warning
        assert sorted(ids(whole)) == sorted(ids(a) + ids(b))
    clipmill.remove(str(whole), ids(b)[0])
    assert (len(ids(a)), len(ids(b)), len(ids(whole))) == (CLIPS, CLIPS // 2, CLIPS + CLIPS // 2)


def test_a_released_version_merges_with_the_same_weights_under_their_hash(parts: tuple[Dataset, Dataset]) -> None:
    rescore(parts[0], "camera_network")
    rescore(parts[1], "camera_network+0194e005")
    assert merged(parts)[1] == []


def test_labels_of_a_retrained_camera_network_merge_with_a_warning(parts: tuple[Dataset, Dataset]) -> None:
    rescore(parts[0], "camera_network")
    rescore(parts[1], "camera_network+12345678")
    (warning,) = merged(parts)[1]
    assert "from an earlier version" in warning


@pytest.mark.long
def test_scores_of_different_models_are_not_mixed_silently(parts: tuple[Dataset, Dataset], tmp_path: Path) -> None:
    a, b = parts
    rescore(a, "old")
    rescore(b, "new")
    with pytest.raises(clipmill.Refused, match=f"text_area is from new for {b} and from old for {a}.*--mixed-models"):
        merged(parts)
    assert not (tmp_path / "all").exists()
    with pytest.warns(UserWarning, match="scores of different models"):
        clipmill.merge([str(a), str(b)], tmp_path / "all", mixed_models=True, progress=False)
    whole, before = Dataset(tmp_path / "all"), files(tmp_path / "all")
    with pytest.raises(clipmill.Refused, match="different models"):
        merged(parts)
    assert files(tmp_path / "all") == before
    rescore(whole, "new")
    assert (merged(parts)[1], models(whole)) == ([], {"new"}), "what was scored in the merged dataset stays"
    rescore(a, "newest")
    rescore(b, "newest")
    assert (merged(parts)[1], models(whole)) == ([], {"newest"})
    rescore(b, None)
    assert f"the clips of {b} lack text_area" in merged(parts, "other")[1][0]


@pytest.mark.long
def test_columns_widen_or_are_refused_and_those_of_the_merged_dataset_stay(parts: tuple[Dataset, Dataset]) -> None:
    a, b = parts
    join(a, pa.table({"clip_id": ids(a), "stars": [4] * CLIPS}))
    join(b, pa.table({"clip_id": ids(b), "stars": [4.5] * CLIPS}))
    whole, _ = merged(parts)
    join(whole, pa.table({"clip_id": ids(whole), "owner": ["me"] * 2 * CLIPS}))
    merged(parts)
    assert {(row["stars"], row["owner"]) for row in whole.clips().to_pylist()} == {(4, "me"), (4.5, "me")}
    join(b, pa.table({"clip_id": ids(b), "stars": ["many"] * CLIPS}))
    with pytest.raises(clipmill.Refused, match=r"has the column stars \(int64\), and .* has stars \(string\)"):
        merged(parts)


@pytest.mark.long
@pytest.mark.usefixtures("parts_read_in_place")
def test_a_part_that_has_moved_is_named_and_found_again(parts: tuple[Dataset, Dataset], tmp_path: Path) -> None:
    a, b = parts
    whole, _ = merged(parts)
    lost = ids(b)[0]
    (tmp_path / "b").rename(tmp_path / "c")
    with pytest.raises(Exception, match="run `clipmill merge` again"):
        next(clip for clip in clipmill.open(str(whole)) if clip.clip_id == lost).read_bytes()
    with pytest.raises(clipmill.Refused, match=f"{b}: not found, and 2 videos"):
        merged([a])
    with pytest.warns(UserWarning, match=f"may still hold removed clips: {b}"):
        clipmill.remove(str(whole), ids(a)[0])
    merged([tmp_path / "c"])
    assert [bool(clip.read_bytes()) for clip in clipmill.open(str(whole))] == [True] * (CLIPS + CLIPS // 2)


@pytest.mark.parametrize("reader", ["one", "many", "dashboard"])
@pytest.mark.usefixtures("parts_read_in_place")
def test_an_open_dataset_follows_a_part_that_was_moved_and_merged_again(parts, tmp_path, reader):
    whole, clip_id = merged(parts)[0], ids(parts[1])[0]
    row = next(row for row in whole.clips().to_pylist() if row["clip_id"] == clip_id)
    place = row["media_file"], row["media_offset"], row["media_size"]
    app = FastAPI()
    app.include_router(routes(Registry([str(whole)])))
    read = {
        "one": lambda: whole.media.read(*place),
        "many": lambda: whole.media.read_many([place])[0],
        "dashboard": lambda: TestClient(app).get(f"/d/all/clip/{clip_id}.mp4").content,
    }[reader]
    before = read()
    assert len(before) == row["media_size"]
    merged([(tmp_path / "b").rename(tmp_path / "c")])
    assert read() == before


@pytest.mark.long
def test_a_locked_part_does_not_hold_up_a_removal(parts: tuple[Dataset, Dataset]) -> None:
    a, _ = parts
    whole, doomed = merged(parts)[0], ids(a)[0]
    with locked(a.storage), pytest.raises(clipmill.DatasetError, match="copies may remain"):
        clipmill.remove(str(whole), doomed)
    assert doomed in set(ids(a)) - set(ids(whole))
    clipmill.remove(str(whole), a.clips()["source_id"][0].as_py())
    assert doomed not in ids(a)


@pytest.mark.long
def test_at_every_moment_of_a_merge_readers_see_the_old_dataset_or_the_new(
    parts: tuple[Dataset, Dataset], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commit, "ROWS_PER_FILE", 5)
    whole, seen = merged(parts[:1])[0], set()

    def look() -> None:
        if threading.current_thread() is threading.main_thread():
            now = Dataset(str(whole))
            rows = now.clips(["media_file", "media_offset", "media_size"]).to_pylist()
            seen.add((len(now.committed_ids()), sum(bool(now.clip_bytes(row)) for row in rows)))

    with before_each_change(look):
        merged(parts, copy=True)
    assert seen == {(2, CLIPS), (4, 2 * CLIPS)}


DAMAGE: dict[str, Callable[[Path], object]] = {
    "b does not exist": shutil.rmtree,
    "b is no dataset": lambda part: (part / "job.yaml").unlink(),
    "b/job.yaml": lambda part: (part / "job.yaml").write_text("{"),
    "b cannot be read": lambda part: (part / "sources/part-00000.parquet").write_text("no table"),
    "b is damaged: clips/ has": lambda part: (part / "clips/part-00000.parquet").unlink(),
    "b/removed.jsonl: line 1 is damaged": lambda part: (part / "removed.jsonl").write_text("x"),
    "edits/00000001.parquet is damaged": lambda part: Dataset(part).storage.write("edits/00000001.parquet", b"x"),
}


@pytest.mark.parametrize("message", DAMAGE)
@pytest.mark.usefixtures("parts")
def test_a_damaged_part_is_named_and_nothing_is_left_behind(message: str, tmp_path: Path) -> None:
    DAMAGE[message](tmp_path / "b")
    result = CliRunner().invoke(main, ["merge", f"{tmp_path}/a", f"{tmp_path}/b", "-o", f"{tmp_path}/all"])
    assert (result.exit_code, (tmp_path / "all").exists()) == (2, False), result.output
    assert message in result.output


def test_no_other_dataset_is_overwritten(parts: tuple[Dataset, Dataset], tmp_path: Path) -> None:
    before = files(tmp_path / "b")
    with pytest.raises(clipmill.Refused, match="is not empty and is no merged dataset"):
        merged(parts, "b")
    assert files(tmp_path / "b") == before
    whole, _ = merged(parts)
    with pytest.raises(clipmill.Refused, match="was merged from"):
        merged([merged([whole], "top")[0]])
    with pytest.raises(clipmill.Refused, match="is a merged dataset"):
        open_output(job("/videos", str(whole)))


@pytest.mark.usefixtures("parts_read_in_place")
def test_the_dashboard_serves_clips_from_the_parts(parts: tuple[Dataset, Dataset]) -> None:
    _, b = parts
    row, app = b.clips().to_pylist()[0], FastAPI()
    app.include_router(routes(Registry([str(merged(parts)[0])])))
    with TestClient(app) as client:
        video, thumbnail = (client.get(f"/d/all/clip/{row['clip_id']}.{kind}").content for kind in ("mp4", "jpg"))
    assert video == b.clip_bytes(row)
    assert thumbnail == b.media.read(row["media_file"], row["thumbnail_offset"], row["thumbnail_size"])


@pytest.mark.parametrize("how", ["copied", "moved"])
def test_a_removal_from_a_copy_leaves_the_parts_of_its_original_alone(parts, tmp_path, how):
    a, whole, other = parts[0], merged(parts)[0], tmp_path / "elsewhere/all"
    other.parent.mkdir()
    (shutil.copytree if how == "copied" else shutil.move)(str(whole), other)
    for video in set(a.clips()["source_id"].to_pylist()):
        with pytest.warns(UserWarning, match="may still hold") if how == "copied" else nullcontext():
            clipmill.remove(other, video)
    assert (len(ids(a)), len(ids(Dataset(other)))) == (CLIPS if how == "copied" else 0, CLIPS)


@pytest.mark.parametrize("first", [0, 1])
def test_a_part_without_a_split_gets_that_of_the_other(parts, tmp_path: Path, first: int) -> None:
    plain, split = (clipmill.open(str(part)) for part in parts)
    plain.decide({})
    plain.decide({"width": {"min": 1}}, "wide")
    split.decide({"validation_split": {"videos": 1}})
    held_out = {clip.clip_id for clip in split.split("validation")}
    clipmill.merge([str(parts[first]), str(parts[1 - first])], tmp_path / "all")
    for name in ("default", "wide"):
        assert set() < held_out <= {clip.clip_id for clip in clipmill.open(tmp_path / "all", name).split("validation")}
