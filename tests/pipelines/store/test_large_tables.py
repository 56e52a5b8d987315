"""Tables of many files: they have the rows of a small dataset's, and growth leaves their files alone."""

import hashlib
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from curation.dataset.segment import Segment, write_segment
from curation.scoring.finished_clip import FinishedClip
from curation.source import failed_row
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.tables.commit import finish_compaction
from pipelines.changes.join import join
from pipelines.changes.merging import _clips
from pipelines.changes.merging.merge import Options, merge
from pipelines.changes.removal.prune import prune_clips
from pipelines.changes.removal.remove import remove_videos
from pipelines.export.shards.write import export
from pipelines.job._stored_clips import unscored_clips
from pipelines.job.output import open_output
from pipelines.spec import Spec, parse_spec
from pipelines.store import commit
from pipelines.store.commit import Committer, compact
from pipelines.store.duplicates import near_duplicates_of
from tests.pipelines.decisions import decide
from tests.pipelines.job.kill_points import files, killed
from workers.tasks import using

ROWS, CLIPS, VIDEOS = 1, 2, 9


@pytest.fixture(autouse=True, scope="module")
def _short_files() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(commit, "ROWS_PER_FILE", ROWS)
        yield


def spec_of(root: Path) -> Spec:
    return parse_spec({"input": {"uris": ["x"]}, "output": str(root), "shards": {"write": False}}, "test")


def add(root: Path, videos: range, copy_of: int | None = None, **columns: Any) -> Dataset:
    """A job in miniature. `copy_of`: the video whose first clip the first clips of these show too, for longer."""
    dataset = Dataset(open_output(spec_of(root)).root)
    finish_compaction(dataset)
    committer, known = Committer(dataset, flush_rows=1), dataset.committed_ids()
    for video in videos:
        source, uri = hashlib.md5(bytes([video])).hexdigest(), f"/videos/{video}.mp4"
        if source not in known:
            clips = []
            for k in range(CLIPS):
                is_copy = copy_of is not None and not k
                vector = np.random.default_rng([copy_of if is_copy else video, k]).normal(size=128) / 128**0.5
                row = {"clip_id": f"{video}-{k}", "source_id": source, "source_uri": uri, "start_pts": k}
                row |= {"duration_s": 2.0 + is_copy, "fingerprint": vector.tolist(), "fingerprint_model": "test"}
                row |= {"width": 64, "height": 64, "frames": 50, "rate_fps": 25.0} | columns
                clips.append(FinishedClip(row, f"<mp4 {video}-{k}>".encode(), b""))
            write_segment(dataset.storage, Segment(source, 0, clips))
            committer.report(uri, {"source_id": source, "source_uri": uri, "status": "ok", "clips": CLIPS}, 0)
    compact(dataset, near_duplicates_of(spec_of(root), dataset))
    return dataset


def rows(root: Path) -> tuple[Any, ...]:
    dataset = Dataset(root)
    clips = dataset.clips()
    in_files = sum(len(dataset.source_part(name, ["status"])) for name in dataset.source_files())
    media = [dataset.clip_bytes(row) for row in clips.to_pylist()]
    return clips.drop_columns(["media_file", "media_offset"]), media, dataset.sources(), in_files


def rewritten(root: Path, before: dict[str, Any]) -> list[str]:
    now = stamps(root)
    return [name for name in before if before[name] != now.get(name)]


def stamps(root: Path) -> dict[str, Any]:
    paths = (path for folder in ("clips", "sources", "media") for path in root.glob(f"{folder}/*"))
    return {f"{path.parent.name}/{path.name}": (path.stat().st_ino, path.stat().st_mtime_ns) for path in paths}


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return add(tmp_path_factory.mktemp("large") / "data", range(VIDEOS)).storage.local()


@pytest.fixture
def root(original: Path, tmp_path: Path) -> Path:
    return Path(shutil.copytree(original, tmp_path / "data"))


@pytest.mark.long
def test_new_videos_go_into_new_files_and_only_the_file_of_their_copy_is_rewritten(root: Path, tmp_path: Path) -> None:
    before = stamps(root)
    add(root, range(VIDEOS, VIDEOS + 2))
    assert rewritten(root, before) == []
    dataset = add(root, range(50, 51), copy_of=3)
    (name,) = rewritten(root, before)
    assert dataset.read_table(name)["duplicate_of"].to_pylist() == ["50-0", None]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(commit, "ROWS_PER_FILE", 1000)
        add(tmp_path / "small", range(VIDEOS + 2))
        add(tmp_path / "small", range(50, 51), copy_of=3)
        assert rows(root) == rows(tmp_path / "small")


@pytest.mark.parametrize(
    "after", [3, pytest.param(8, marks=pytest.mark.long), pytest.param(11, marks=pytest.mark.long)]
)
def test_a_killed_growth_resumes_to_the_same_files(root: Path, tmp_path: Path, after: int) -> None:
    whole = Path(shutil.copytree(root, tmp_path / "whole"))
    add(whole, range(50, 51), copy_of=3)
    killed(partial(add, root, range(50, 51), copy_of=3), root, after)
    ids = Dataset(root).clips(["clip_id"])["clip_id"].to_pylist()
    assert len(set(ids)) == len(ids) == CLIPS * len(Dataset(root).committed_ids()) >= CLIPS * VIDEOS
    add(root, range(50, 51), copy_of=3)
    assert files(root) | {"job.yaml": ""} == files(whole) | {"job.yaml": ""}


def test_a_video_that_fails_later_loses_its_clips_and_its_old_row(root: Path) -> None:
    dataset, before = Dataset(root), stamps(root)
    Committer(dataset, flush_rows=1).add(failed_row("/videos/3.mp4", "input_changed", "its content has changed"))
    compact(dataset)
    assert sorted(name.partition("/")[0] for name in rewritten(root, before)) == ["clips", "media", "sources"]
    clips, _, sources, in_files = rows(root)
    assert (len(clips), len(sources), in_files) == (CLIPS * (VIDEOS - 1), VIDEOS, VIDEOS)


def test_remove_join_and_prune_reach_every_file(root: Path) -> None:
    dataset, before = add(root, range(50, 51), copy_of=3), stamps(root)
    remove_videos(root, ["50.mp4"], False, lambda _: True, lambda _: None)
    assert len([name for name in rewritten(root, before) if name.startswith("clips/")]) == 2
    assert dataset.clips()["duplicate_of"].null_count == CLIPS * VIDEOS
    assert not any(b"<mp4 50-" in path.read_bytes() for path in root.glob("media/*"))
    join(dataset, pa.table({"clip_id": ["3-0", "4-1"], "rating": [1.0, 5.0]}))
    assert all("rating" in dataset.part_schema(name).names for name in dataset.part_files("clips"))
    decide(dataset, {"rating": {"min": 2}}, "good")
    prune_clips(root, ["good"], False, lambda _: True, lambda _: None)
    (tar,) = root.glob("media/*")
    assert (tar.read_bytes().count(b"<mp4"), b"<mp4 4-1>" in tar.read_bytes()) == (1, True)


@contextmanager
def never_whole() -> Iterator[None]:
    """In this block, reading a whole table fails."""
    with pytest.MonkeyPatch.context() as patch:
        for owner, name in ((Dataset, "sources"), (Dataset, "clips")):
            patch.setattr(owner, name, lambda *_, name=name: pytest.fail(f"{name} reads a whole table"))
        yield


@pytest.mark.long
def test_remove_reads_no_whole_table_and_renews_the_card(root: Path) -> None:
    decide(dataset := add(root, range(VIDEOS, VIDEOS + 2)), {}, "all")  # it is still large after the removal
    export(dataset, "all")
    with never_whole():
        for name in ("_.mp4", "%"):  # wildcards of SQL
            with pytest.raises(DatasetError, match="has no video"):
                remove_videos(root, [name], True, lambda _: True, lambda _: None)
        deletion = remove_videos(root, ["3-1", "v?deos/4.*"], False, lambda _: True, lambda _: None)
    assert (deletion.sources, deletion.shards) == (("/videos/3.mp4", "/videos/4.mp4"), {"shards/all": 2 * CLIPS})
    card = (root / "shards/all/README.md").read_text()
    assert f"| train | {CLIPS * VIDEOS} | {VIDEOS} |" in card


def test_the_kept_clips_to_score_are_found_in_whichever_file_they_are(root: Path) -> None:
    spec, dataset = spec_of(root), Dataset(root)
    decided = [pa.table({"clip_id": [f"{video}-0", f"{video}-1"], "keep": [True, False]}) for video in range(1, VIDEOS)]
    with never_whole():
        unscored = unscored_clips(spec, dataset, spec.scoring_tasks(), iter(decided))
        found = [clip for part in unscored.parts for each in unscored.segments(part) for clip in each.clip_ids]
    assert sorted(found) == [f"{video}-0" for video in range(1, VIDEOS)]
    assert unscored.left_out["undecided"] == CLIPS


@pytest.mark.long
def test_a_table_that_is_out_of_order_keeps_its_rows_when_it_is_small_again(root: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        dataset = add(root, range(VIDEOS, VIDEOS + 3))
        committer = Committer(dataset, flush_rows=1)
        for video in range(3, VIDEOS):
            committer.add(failed_row(f"/videos/{video}.mp4", "missing", "is gone"))
        compact(dataset)
        patch.setattr(commit, "ROWS_PER_FILE", 1000)
        add(root, range(50, 52))
    assert len(rows(root)[1]) == CLIPS * 8


@pytest.mark.long
def test_a_merge_reads_only_the_files_that_its_parts_have_gained(
    root: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scatter, read, merged = _clips._scatter, [], tmp_path / "all"
    monkeypatch.setattr(_clips, "_scatter", lambda *call: read.append(call[4]) or scatter(*call))

    def merge_again(*parts: Path) -> int:
        read.clear()
        merge(list(map(str, parts)), str(merged), Options())
        return len(read)

    assert merge_again(root) == VIDEOS
    before = stamps(merged)
    add(root, range(50, 51), copy_of=3)
    add(tmp_path / "other", range(VIDEOS - 1, VIDEOS + 1))
    assert merge_again(root, tmp_path / "other") == 1 + len(Dataset(tmp_path / "other").part_files("clips"))
    assert len([name for name in rewritten(merged, before) if name.startswith("clips/")]) == 1, "that of the copy"
    merge([str(root), str(tmp_path / "other")], str(tmp_path / "at once"), Options())
    assert rows(merged) == rows(tmp_path / "at once")
    add(tmp_path / "scored", range(60, 61), motion_coarse=1.0, motion_coarse_model="test")
    assert merge_again(tmp_path / "scored") > VIDEOS, "other scores are checked against all clips"
    join(Dataset(root), pa.table({"clip_id": ["3-0"], "rating": [1.0]}))
    assert merge_again(root) > VIDEOS
    assert Dataset(merged).clips()["rating"].drop_null().to_pylist() == [1.0]


@pytest.mark.long
@pytest.mark.xdist_group("ray")
@pytest.mark.usefixtures("ray_cluster")
def test_tasks_write_the_same_tables(root: Path, tmp_path: Path) -> None:
    here = Path(shutil.copytree(root, tmp_path / "here"))
    add(here, range(50, 54), copy_of=3)
    with using(lambda: 2):
        add(root, range(50, 54), copy_of=3)
    assert files(root) | {"job.yaml": ""} == files(here) | {"job.yaml": ""}


def test_a_joined_column_may_have_the_name_of_duckdbs_row_number(tmp_path: Path) -> None:
    dataset = add(tmp_path, range(1))
    join(dataset, pa.table({"clip_id": ["0-0", "0-1"], "rowid": [7, None], "rating": [1, 5]}))
    assert dataset.clips().select(["rowid", "rating"]).to_pydict() == {"rowid": [7, None], "rating": [1, 5]}
