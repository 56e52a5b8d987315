"""`clipmill merge` of a real job's partitions: the same dataset as one job, whatever was killed on the way."""

import json
import shutil
import tarfile
from collections.abc import Iterator
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import av
import pytest
from click.testing import CliRunner
from hypothesis import HealthCheck, Phase, example, given
from hypothesis import strategies as st

import clipmill
from curation.clips.correction import correction_of
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision, read_rows
from pipelines.changes.merging.merge import Options, merge
from pipelines.commands.main import main
from pipelines.inputs.partition import Owner
from pipelines.store import commit
from pipelines.store.small_sources import LOCATION_COLUMNS
from tests.examples import examples
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, without_timings
from tests.pipelines.job.kill_points import files, killed
from tests.pipelines.parts_in_place import parts_in_place

RULES = {"motion.coarse": {"drop_lowest": "30%"}, "copies": {"keep": "best"}}
SHOTS = (
    ("bikes.1", 40, (128, 72)),
    ("bikes.1", 40, (192, 108)),
    ("bikes.2", 44, (128, 72)),
    ("bikes.3", 20, (128, 72)),
)


@pytest.fixture(scope="module")
def contents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[bytes]]:
    """The first two are the same footage in two sizes."""
    path = tmp_path_factory.mktemp("footage") / "video.mp4"
    with in_process():
        yield [Path(make_film(path, [Shot(shot, n)], size=size).path).read_bytes() for shot, n, size in SHOTS]


def put(folder: Path, contents: list[bytes], places: list[tuple[int, int]], total: int) -> None:
    """Write each content under a new name that the given partition owns."""
    folder.mkdir(exist_ok=True)
    for content, partition in places:
        names = (f"{number:03d}.mp4" for number in count() if not (folder / f"{number:03d}.mp4").exists())
        (folder / next(filter(Owner(f"{partition}/{total}").owns_row, names))).write_bytes(contents[content])


def curated(videos: Path, out: Path | str, partition: str | None = None, **rules: Any) -> Dataset:
    keys = {"clips": {"min": "0.5 s", "max": "1 s"}, "shards": {"clips": 3}, "decision": {"rules": RULES | rules}}
    return curate(job(videos, out, input={"uris": [str(videos)], "partition": partition}, **keys))


def outcome(root: Path | str) -> dict[str, Any]:
    """All that a user gets, but for where the media lie."""
    dataset = Dataset(root)
    clips = dataset.clips()
    sides = ("shards/default", "shards/default/train", "shards/default/validation")
    shards = [f"{side}/{name}" for side in sides for name in dataset.storage.list(side) if name.endswith(".tar")]
    return {
        "clips": clips.drop_columns([name for name in LOCATION_COLUMNS if name.endswith(("file", "offset"))]),
        "media": [dataset.clip_bytes(row) for row in clips.to_pylist()],
        "sources": without_timings(dataset.sources()).drop_columns("checksum").to_pylist(),
        "decision": (read_decision(dataset, "default"), read_rows(dataset, "default").to_pylist()),
        "shards": {name: dataset.storage.read(name) for name in shards},
    }


def run(*arguments: object) -> Any:
    return CliRunner().invoke(main, list(map(str, arguments)))


@examples(1, phases=[Phase.explicit, Phase.generate], suppress_health_check=list(HealthCheck))
@example(places=[(0, 0), (1, 1), (2, 1), (2, 2), (2, 2)], total=3, kills=[4, 6, 0, 12, 25], copy=True, rows=2)
@given(
    places=st.lists(st.tuples(st.integers(0, len(SHOTS) - 1), st.integers(0, 1)), min_size=2, max_size=5),
    total=st.integers(2, 3),
    kills=st.lists(st.integers(0, 35), min_size=5, max_size=5),
    copy=st.booleans(),
    rows=st.sampled_from([1, 3, commit.ROWS_PER_FILE]),
)
def test_merged_partitions_are_the_dataset_of_one_job(
    contents: list[bytes],
    tmp_path_factory: pytest.TempPathFactory,
    places: list[tuple[int, int]],
    total: int,
    kills: list[int],
    copy: bool,
    rows: int,
) -> None:
    root = tmp_path_factory.mktemp("property")
    put(root / "videos", contents, places, total)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(commit, "ROWS_PER_FILE", rows)
        run_job = partial(curated, root / "videos", validation_split={"videos": 1})
        run_job(root / "one")
        for number in range(total):
            work = partial(run_job, root / f"part-{number}", f"{number}/{total}")
            killed(work, root / f"part-{number}", kills[number])
            work()
        merging = partial(merge, [f"{root}/part-*"], f"{root}/all", Options(copy=copy, shards=True))
        for after in kills[-2:]:
            killed(merging, root / "all", after)
        assert not merging().warnings
    assert (merged := outcome(root / "all")) == outcome(root / "one")
    assert merged["shards"]
    assert not any("/" in name for name in Dataset(root / "all").clips()["media_file"].to_pylist())


@pytest.fixture(scope="module")
def original(contents: list[bytes], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Two partitions and their merge. Each has a size of one footage, and both have the third video."""
    root = tmp_path_factory.mktemp("merge")
    put(root / "videos", contents, [(0, 0), (1, 1), (2, 0), (2, 1)], 2)
    for number in range(2):
        curated(root / "videos", root / f"part-{number}", f"{number}/2")
    with parts_in_place():
        merge([f"{root}/part-*"], f"{root}/all", Options(shards=True))
    return root


@pytest.fixture
def root(original: Path, tmp_path: Path, parts_read_in_place: None) -> Path:
    """A copy, whose merged dataset finds the parts beside it."""
    return Path(shutil.copytree(original, tmp_path / "moved"))


def twice(root: Path) -> list[clipmill.Clip]:
    """The clips of the video that both partitions have."""
    ids = [{clip.clip_id for clip in clipmill.open(root / f"part-{number}")} for number in range(2)]
    return [clip for clip in clipmill.open(root / "all") if clip.clip_id in ids[0] & ids[1]]


@pytest.mark.long
def test_the_command_counts_a_video_once_finds_copies_across_parts_and_changes_no_table_of_theirs(root: Path) -> None:
    def own_files(number: int) -> dict[str, str]:
        return {name: each for name, each in files(root / f"part-{number}").items() if "dependents/" not in name}

    before = [own_files(number) for number in range(2)]
    result = run("merge", root / "part-0", root / "part-1", "-o", root / "new")
    assert result.exit_code == 0, result.output
    assert "videos   3 (copies in other parts, which count once: 1)" in result.output
    assert [own_files(number) for number in range(2)] == before
    assert not list(root.glob("new/**/*.tar"))
    assert sum(clip.duplicate_of is not None for clip in clipmill.open(root / "new")) == 2
    assert not any(clip.duplicate_of for number in range(2) for clip in clipmill.open(root / f"part-{number}"))
    assert "data:image/jpeg" in (root / "new/report.html").read_text()


def test_a_merged_dataset_is_scored_and_exported_like_any_other(root: Path) -> None:
    @clipmill.scorer(frames=clipmill.Frames(fps=2, short_side=64))
    def brightness(frames: Any) -> float:
        return float(frames.mean())

    scored = clipmill.score(root / "all", scorers=[brightness], progress=False)
    assert all(clip.brightness > 0 for clip in scored)
    assert (
        run(
            "export", root / "all", "--for", "folder", "-o", root / "folder", "--caption", "none", "--trigger", "x"
        ).exit_code
        == 0
    )
    kept = len(scored.decision("default"))
    assert len(list((root / "folder").rglob("*.mp4"))) == kept > 0
    frames = []
    for path in sorted(root.glob("all/shards/default/*.tar")):
        with tarfile.open(path) as tar:
            for member in (each for each in tar if each.name.endswith(".mp4")):
                with av.open(tar.extractfile(member)) as video:
                    about = json.load(tar.extractfile(member.name.replace(".mp4", ".json")))
                    frames.append((len(list(video.decode(video=0))), about["frames"]))
    assert len(frames) == kept
    assert all(decoded == said for decoded, said in frames)
    assert "belong to its parts" in run("prune", root / "all", "default", "--yes").output


@pytest.mark.long
@pytest.mark.usefixtures("without_reports")
def test_merging_again_after_the_parts_grew_gives_the_grown_job(contents: list[bytes], tmp_path: Path) -> None:
    put(tmp_path / "videos", contents, [(0, 0), (2, 1)], 2)
    names = [f"{tmp_path}/part-{number}" for number in range(2)]
    for number, name in enumerate(names):
        curated(tmp_path / "videos", name, f"{number}/2")
    merge(names, f"{tmp_path}/all", Options(shards=True))
    before = outcome(tmp_path / "all")
    put(tmp_path / "videos", contents, [(1, 1)], 2)
    curated(tmp_path / "videos", names[1], "1/2")
    assert outcome(tmp_path / "all") == before, "a partition that grows moves no clip"
    (warning,) = merge(names, f"{tmp_path}/all", Options()).warnings
    assert f"videos may be missing: {names[1]} chose from 3 inputs, but there were others for {names[0]} (2)" in warning
    curated(tmp_path / "videos", tmp_path / "one")
    assert outcome(tmp_path / "all") == outcome(tmp_path / "one")


@pytest.mark.long
def test_corrections_carry_over_with_their_scores_and_never_overlap(root: Path) -> None:
    early, late = (clip.clip_id for clip in twice(root))
    first, second = (clipmill.open(root / f"part-{number}") for number in range(2))
    _, half = first.split_clip(early, 0.4)
    first.crop_clip(early, (0, 0, 0.5, 1))
    first = clipmill.score(root / "part-0", progress=False)
    second.join_clips(early, late)
    warnings = merge([f"{root}/part-*"], f"{root}/all", Options()).warnings
    assert all(warning.startswith("1 clip has stale scores") for warning in warnings)

    def corrected(clips: clipmill.Clips) -> list[tuple[Any, ...]]:
        own = (clip for clip in clips if clip.source_id == half.source_id)
        return [(each.clip_id, each["frames"], each.manual_right, each.sharpness, each.read_bytes()) for each in own]

    (cropped, joined), in_part = corrected(clipmill.open(root / "all")), corrected(first)
    assert cropped == in_part[0]
    assert joined[1:3] == (in_part[1][1] + in_part[2][1], None), "the split of one part and the join of the other"
    stale = [correction_of(clipmill.open(root / "all")[each[0]]).stale for each in (cropped, joined)]
    assert list(map(bool, stale)) == [False, True], "no part has scored the frames of the joined one"
    assert joined[0] in read_rows(Dataset(root / "all"), "default")["clip_id"].to_pylist()
    first.join_clips(early, half.clip_id)
    merge([f"{root}/part-*"], f"{root}/all", Options())
    assert len(corrected(clipmill.open(root / "all"))) == 1


@pytest.mark.usefixtures("without_reports")
def test_missing_and_unfinished_partitions_are_named(root: Path) -> None:
    result = run("merge", root / "part-0", "-o", root / "new")
    assert (result.exit_code, (root / "new").exists()) == (2, False)
    assert "partition 1/2 is missing" in result.output
    killed(lambda: curated(root / "videos", root / "late", "1/2"), root / "late", 4)
    result = run("merge", root / "part-0", root / "late", "-o", root / "new")
    assert (result.exit_code, (root / "new").exists()) == (2, False)
    assert f"partition 1/2 in {root}/late is unfinished" in result.output
    result = run("merge", root / "part-0", root / "late", "-o", root / "new", "--partial")
    assert f"warning: left out: partition 1/2 in {root}/late" in result.output
    assert len(clipmill.open(root / "new")) == len(clipmill.open(root / "part-0"))


@pytest.mark.long
def test_a_partial_merge_is_named_until_it_is_complete(root: Path) -> None:
    def notices() -> list[bool]:
        texts = [run(*command, root / "new").output for command in (["decide", "--preset", "clean"], ["export"])]
        return [
            "--partial: partition 1/2 is missing" in text for text in (*texts, (root / "new/report.html").read_text())
        ]

    merge([f"{root}/part-0"], f"{root}/new", Options(partial=True))
    assert all(notices())
    merge([f"{root}/part-1"], f"{root}/new", Options())
    assert not any(notices())


def test_export_warns_of_an_interrupted_merge(root: Path) -> None:
    def interrupt(progress: Any) -> None:
        if progress.stage == "compacting":
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        merge([], f"{root}/all", Options(), show=interrupt)
    assert "did not finish; run its command again" in run("export", root / "all").output


@pytest.mark.usefixtures("without_reports")
def test_a_copy_that_falls_back_to_the_part_of_the_original_says_so(original: Path, root: Path) -> None:
    shutil.rmtree(root / "part-1")
    (warning,) = merge([f"{root}/part-0"], f"{root}/all", Options()).warnings
    assert warning.endswith(f"without its part ../part-1; using {original}/part-1")


@pytest.mark.long
@pytest.mark.usefixtures("without_reports")
def test_a_number_of_validation_videos_is_counted_anew_until_the_rule_is_changed(
    contents: list[bytes], tmp_path: Path
) -> None:
    put(tmp_path / "videos", contents, [(0, 0), (2, 1), (3, 1)], 2)
    run_job = partial(curated, tmp_path / "videos", validation_split={"videos": 1})
    parts = [str(run_job(tmp_path / f"part-{number}", f"{number}/2")) for number in range(2)]

    def split_after(names: list[str]) -> Any:
        merged = merge(names, f"{tmp_path}/all", Options(partial=True))
        return read_decision(merged.dataset, "default")["rules"]["validation_split"]["rule"]

    expected = read_decision(run_job(tmp_path / "one"), "default")["rules"]["validation_split"]["rule"]
    assert split_after(parts[:1]) != expected
    assert split_after(parts) == expected
    clipmill.open(tmp_path / "all").decide(RULES | {"validation_split": {"fraction": "33%"}})
    chosen = read_decision(Dataset(tmp_path / "all"), "default")["rules"]["validation_split"]["rule"]
    assert split_after(parts) == split_after(parts) == chosen


@pytest.mark.long
def test_remove_reaches_every_part_and_can_be_killed(root: Path) -> None:
    doomed = twice(root)
    ends = [clip.read_bytes()[-2000:] for clip in doomed]
    others = {
        clip.clip_id: clip.read_bytes() for clip in clipmill.open(root / "all") if clip.source_id != doomed[0].source_id
    }
    plan = clipmill.remove(root / "all", doomed[0].clip_id, dry_run=True)
    assert plan.parts == {f"{root}/part-0": 2, f"{root}/part-1": 2}
    for after in (20, 30, 1000):
        killed(lambda: clipmill.remove(root / "all", doomed[0].source_id), root, after)
    assert {clip.clip_id: clip.read_bytes() for clip in clipmill.open(root / "all")} == others
    assert not [path for path in root.rglob("*.tar") if any(end in path.read_bytes() for end in ends)]
    assert all(len(clipmill.open(root / f"part-{number}")) == 2 for number in range(2))
    assert not merge([f"{root}/part-*"], f"{root}/all", Options()).warnings
    assert len(clipmill.open(root / "all")) == len(others)


@pytest.mark.long
def test_a_removal_in_one_part_leaves_the_merged_dataset_and_its_shards(root: Path) -> None:
    doomed = twice(root)
    clipmill.open(root / "all").decide("none", "every")
    assert run("export", root / "all", "--decision", "every").exit_code == 0
    end = doomed[0].read_bytes()[-2000:]
    clipmill.remove(root / "part-0", doomed[0].source_id)
    (warning,) = merge([f"{root}/part-*"], f"{root}/all", Options(copy=True)).warnings
    assert f"still in {root}/part-1 (1)" in warning
    assert not [path for path in root.glob("all/**/*.tar") if end in path.read_bytes()]
    assert clipmill.remove(root / "all", doomed[0].source_id).parts == {f"{root}/part-1": 2}
    assert len(clipmill.open(root / "part-1")) == 2


@pytest.mark.long
@pytest.mark.usefixtures("without_reports")
def test_parts_on_a_store_are_merged_there_and_copied_from_there(root: Path, s3: Any) -> None:
    for number in range(2):
        shutil.rmtree(root / f"part-{number}/statistics")  # else the removal writes them again, which is slow
        (root / f"part-{number}/report.html").unlink()
        s3.put(f"{root}/part-{number}", f"films/merge/part-{number}", recursive=True)
    merge(["s3://films/merge/part-*"], "s3://films/merge/all", Options(shards=True))
    assert outcome("s3://films/merge/all") == outcome(root / "all")
    merge(["s3://films/merge/all"], f"{root}/copy", Options(copy=True, shards=True))
    assert outcome(root / "copy") == outcome(root / "all")
    done = clipmill.remove(root / "copy", twice(root)[0].source_id)
    assert done.parts == {f"s3://films/merge/{name}": 2 for name in ("all", "part-0", "part-1")}
    assert [len(clip.read_bytes()) > 0 for clip in clipmill.open("s3://films/merge/all")] == [True] * 4
    s3.rm("films/merge", recursive=True)
    assert [len(clip.read_bytes()) > 0 for clip in clipmill.open(root / "copy")] == [True] * 4
