"""`clipmill remove` and `clipmill prune`, on a dataset that a real job has made."""

import hashlib
import json
import shutil
import warnings
import zipfile
from collections import namedtuple
from pathlib import Path

import pytest
from click.testing import CliRunner

import clipmill
from curation.clips.evidence import read_evidence
from curation.dataset.made_from import OF_SHARDS, why_export_is_stale
from curation.dataset.versions import Versions
from curation.errors import CannotDecode
from curation.storage.storage import Storage
from model.data.shards import find_shards, open_shard, read_member, reindex
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.tables.unfinished import REMOVAL
from pipelines.choices.writes import write_set
from pipelines.commands.decide import _is_outdated
from pipelines.commands.main import main
from pipelines.export.shards.write import export
from pipelines.job.output import locked
from pipelines.report.page import write_report
from pipelines.store import small_sources
from tests.media import Shot, make_film
from tests.pipelines.decisions import decide
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import content, job
from tests.pipelines.job.kill_points import before_each_change, files, files_with, killed
from tests.synthetic import make_dataset


def run(*arguments, answer=None):
    return CliRunner().invoke(main, list(map(str, arguments)), input=answer)


def curated(videos, out, **sections):
    with in_process():
        return curate(job(videos, out, clips={"min": "0.5 s", "max": "1 s"}, shards={"clips": 3}, **sections))


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """Three videos of two clips, and a copy of one."""
    root = tmp_path_factory.mktemp("remove")
    (root / "videos").mkdir()
    for name, shot, frames in (("a", "bikes.1", 40), ("takedown", "bikes.2", 44), ("c", "bikes.3", 48)):
        make_film(root / f"videos/{name}.mp4", [Shot(shot, frames)], size=(128, 72))
    shutil.copy(root / "videos/takedown.mp4", root / "videos/upload.mp4")
    dataset = curated(root / "videos", root / "out")
    ids = [clip.clip_id for clip in clipmill.open(root / "out") if "takedown" in clip.source_uri]
    assert len(ids) == 2
    write_set(dataset, "some", ids, [1.0, 1.0])
    Edits(dataset).commit("edit", lambda: {("caption", ids[0]): "a caption of takedown.mp4"})
    decide(dataset, {"start_s": {"max": 0}, "by_hand": {"keep": ids}}, "first")
    export(dataset, "first", shard_clips=1)
    write_report(dataset, "first")
    reindex(str(root / "out/shards/default/000000.tar"))
    return root


@pytest.fixture
def out(original, tmp_path):
    return Path(shutil.copytree(original / "out", tmp_path / "out"))


def member(dataset, row, name):
    return dataset.media.read(row["media_file"], row[f"{name}_offset"], row[f"{name}_size"])


def traces(root):
    """What must be in no file afterwards: the clips' bytes, thumbnails (also as in a report), ids and names."""
    import base64

    dataset, found = Dataset(root), [b"takedown.mp4", b"upload.mp4"]
    for row in dataset.clips().to_pylist():
        if "takedown" in row["source_uri"]:
            jpeg = member(dataset, row, "thumbnail")
            found += [dataset.clip_bytes(row)[-2000:], jpeg, base64.b64encode(jpeg), member(dataset, row, "evidence")]
            found += [row["clip_id"].encode(), row["source_id"].encode()]
    return found


def assert_whole(root):
    """Every clip that a table, a decision or an index names can be read."""
    clips = clipmill.open(root)
    assert all(clip.read_bytes() for clip in clips if clip.media_file != "pruned")
    for row in (dataset := Dataset(root)).clips().to_pylist():
        assert row["media_file"] == "pruned" or read_evidence(member(dataset, row, "evidence")).min_s == 0.5
    for name in clips.decisions:
        assert len(clips.decision(name)) == read_decision(Dataset(root), name)["clips"]["kept"]
    for url in find_shards([f"{root}/shards/*/*.tar"]):
        for row in open_shard(url).table.to_pylist():
            read_member(url, f"{row['key']}.mp4", row["media_offset"], row["media_size"], row["media_crc32"])
    for index in root.glob("shards/*/index.json"):
        for shard in json.loads(index.read_text())["shardlist"]:
            assert (index.parent / shard["url"]).stat().st_size == shard["filesize"]


def test_no_file_holds_a_removed_video_and_the_other_clips_are_unchanged(out):
    needles = traces(out)
    others = {clip.clip_id: clip.read_bytes() for clip in clipmill.open(out) if "takedown" not in clip.source_uri}
    before = {name.partition("/")[0] for name in files_with(out, needles)}
    assert before >= {"media", "clips", "sources", "decisions", "edits", "sets", "shards", "statistics", "report.html"}
    done = run("remove", out, "takedown.mp4", answer="y\n")
    assert done.exit_code == 0, done.output
    assert "2 videos with 2 clips" in done.output
    assert "shards/first: 2 clips" in done.output
    assert files_with(out, needles) == {"removed.jsonl"}
    assert {clip.clip_id: clip.read_bytes() for clip in clipmill.open(out)} == others
    assert_whole(out)
    assert [json.loads((out / f"shards/{name}/index.json").read_text())["clips"] for name in ("default", "first")] == [
        4,
        2,
    ]
    assert "· first ·" in (out / "report.html").read_text()
    assert not _is_outdated(Dataset(out), "first")
    assert json.loads((out / "statistics/default.json").read_text())["funnel"]["unaccounted_s"] == pytest.approx(0)


def current_content(dataset):
    """The record of the shards must be current, but is not compared: it hashes the size of removed.jsonl."""
    assert not why_export_is_stale(Versions(dataset.storage, "default"))
    return {name: data for name, data in content(dataset).items() if name != f"shards/default/{OF_SHARDS}"}


@pytest.mark.long
def test_curate_adds_it_neither_again_nor_under_another_name_until_its_line_is_deleted(original, tmp_path):
    videos, out = Path(shutil.copytree(original / "videos", tmp_path / "videos")), tmp_path / "out"
    whole = current_content(curated(videos, out))
    needles = traces(out)
    clipmill.remove(out, videos / "upload.mp4")
    assert len(curated(videos, out).clips()) == 4
    (videos / "takedown.mp4").rename(videos / "renamed.mp4")
    without = current_content(curated(videos, out))
    assert files_with(out, [*needles, b"renamed"]) == {"removed.jsonl"}
    assert without == current_content(curated(videos / "[ac].mp4", tmp_path / "never"))
    (videos / "renamed.mp4").rename(videos / "takedown.mp4")
    (out / "removed.jsonl").write_text("{")
    with pytest.raises(clipmill.Refused, match=r"removed\.jsonl: line 1 is damaged"):
        curated(videos, out)
    (out / "removed.jsonl").write_text("")
    assert current_content(curated(videos, out)) == whole


@pytest.mark.long
def test_an_archive_member_and_a_video_with_spans_stay_out_and_the_card_loses_their_license(original, tmp_path):
    with zipfile.ZipFile(tmp_path / "all.zip", "w") as archive:
        archive.write(original / "videos/takedown.mp4", "takedown.mp4")
    rows = f"uri,start,end,license\nzip://takedown.mp4::{tmp_path}/all.zip,0,1,CC0\n"
    rows += f"{original}/videos/c.mp4,0,1,CC BY 4.0\n{original}/videos/a.mp4,0,1,MIT\n"
    listed, out = tmp_path / "list.csv", tmp_path / "out"
    listed.write_text(rows)
    curated(listed, out)
    assert "license: [cc-by-4.0, cc0-1.0, mit]\n" in (out / "shards/default/README.md").read_text()
    needles = traces(out)
    for archive in ("all.zip", str(tmp_path / "all.zip")):
        assert clipmill.remove(out, archive, dry_run=True).sources == (f"zip://takedown.mp4::{tmp_path}/all.zip",)
    listing = run("browse", out, "--source", "takedown.mp4").output
    assert "  takedown.mp4  0.0 s" in listing
    assert "a.mp4" not in listing
    assert "<b>takedown.mp4</b>" in (out / "report.html").read_text()
    assert len(clipmill.remove(out, ["takedown.mp4", "a.mp4"]).sources) == 2
    assert "license: [cc-by-4.0]\ntask" in (out / "shards/default/README.md").read_text()
    listed.write_text(rows.replace("0,1,MIT", "0.5,1.5,MIT"))
    assert curated(listed, out).sources()["source_uri"].to_pylist() == [f"{original}/videos/c.mp4"]
    assert files_with(out, needles) == {"removed.jsonl"}


@pytest.mark.long
def test_a_re_encoded_copy_is_named_and_afterwards_is_no_duplicate(original, tmp_path):
    videos, out = tmp_path / "videos", tmp_path / "out"
    videos.mkdir()
    shutil.copy(original / "videos/takedown.mp4", videos)
    make_film(videos / "smaller.mp4", [Shot("bikes.2", 44)], size=(96, 54))
    dataset = curated(videos, out, cuts={"detector": "off"})  # at this size, the passing van is a possible cut
    assert dataset.clips()["duplicate_of"].null_count == 2
    needles = traces(out)
    assert f"{videos}/smaller.mp4: 2 clips" in run("remove", out, "takedown.mp4", "--yes").output
    assert dataset.clips()["duplicate_of"].to_pylist() == [None, None]
    export(dataset, "default")
    assert files_with(out, needles) == {"removed.jsonl"}


@pytest.fixture(scope="module")
def with_a_copy(original):
    videos = original / "with-a-copy"
    videos.mkdir()
    for name in ("takedown.mp4", "a.mp4"):
        shutil.copy(original / "videos" / name, videos)
    make_film(videos / "smaller.mp4", [Shot("bikes.2", 44)], size=(96, 54))
    curated(videos, original / "copied", cuts={"detector": "off"})
    return original / "copied"


def kept_videos(root, decision="default"):
    return {Path(clip.source_uri).stem for clip in clipmill.open(root, decision)}


@pytest.mark.long
@pytest.mark.parametrize("rules", [{"copies": {"keep": "best"}}, {"near_duplicate": {"max": 0.95}}], ids=str)
def test_a_dropped_copy_of_the_footage_stays_dropped(with_a_copy, tmp_path, rules):
    out = shutil.copytree(with_a_copy, tmp_path / "out")
    decide(Dataset(out), rules, "default")
    assert kept_videos(out) == {"a", "takedown"}
    assert run("remove", out, "takedown.mp4", "--yes").exit_code == 0
    assert "no change to undo" in run("edit", "undo", out).output
    clips = clipmill.open(out)
    clips.split_clip(next(clip.clip_id for clip in clips if "smaller" in clip.source_uri), 0.4)
    clipmill.merge([out], tmp_path / "merged")
    for dataset, name in ((out, "default"), (out, "new"), (tmp_path / "merged", "new")):
        decide(Dataset(dataset), rules, name)
        write_report(Dataset(dataset), name)
        assert kept_videos(dataset, name) == {"a"}


@pytest.mark.long
def test_a_kept_copy_of_the_footage_fails_the_takedown_until_it_is_removed(with_a_copy, tmp_path):
    out = shutil.copytree(with_a_copy, tmp_path / "out")
    decide(Dataset(out), {"copies": {"keep": "best"}}, "default")
    for _ in range(2):
        done = run("remove", out, "smaller.mp4", "--yes")
        assert done.exit_code == 1
        assert "takedown.mp4: the same footage in 2 clips that decision default keeps" in done.stderr
    assert kept_videos(out) == {"a", "takedown"}
    assert run("remove", out, "takedown.mp4", "smaller.mp4", "--yes").exit_code == 0


def test_an_export_that_has_moved_is_named_and_cleared_by_exporting_to_it(out, tmp_path):
    needles, options = traces(out), ["--for", "folder", "--caption=none", "--trigger=x", "-o"]
    assert run("export", out, *options, tmp_path / "moved").exit_code == 0
    (tmp_path / "moved").rename(tmp_path / "elsewhere")
    assert f"{tmp_path}/moved: not found" in run("remove", out, "takedown.mp4", "--yes").output
    with pytest.warns(UserWarning, match="moved"):
        assert clipmill.remove(out, "takedown.mp4").exports[f"{tmp_path}/moved"] == -1
    assert files_with(tmp_path / "elsewhere", needles)
    run("export", out, *options, tmp_path / "elsewhere")
    assert not files_with(tmp_path / "elsewhere", needles)


@pytest.mark.parametrize(
    ("arguments", "answer", "code", "said"),
    [
        (["remove", "a.mp4", "--dry-run", "--yes"], None, 0, "To remove: 1 video with 2 clips"),
        (["remove", "*/videos/?.mp4"], "n\n", 1, "To remove: 2 videos with 4 clips"),
        (["remove", "a.mp4"], None, 2, "add --yes"),
        (["remove", "a.mp4", "typo.mp4", "--yes"], None, 2, "has no video 'typo.mp4'"),
        (["remove", "", "--yes"], None, 2, "name at least one"),
        (["prune", "first", "--dry-run"], None, 0, "decision default keeps 2 of them"),
        (["prune", "first"], "\n", 1, "the media of 2 clips"),
        (["prune", "first", "default"], None, 0, "Nothing to prune"),
        (["prune", "first", "typo", "--yes"], None, 2, "no decision called 'typo'"),
    ],
)
def test_nothing_is_deleted_without_consent_or_after_a_mistake(out, arguments, answer, code, said):
    before = files(out)
    done = run(arguments[0], out, *arguments[1:], answer=answer)
    assert (done.exit_code, files(out)) == (code, before), done.output
    assert said in done.output


def test_a_running_job_an_ambiguous_name_and_a_decision_that_keeps_nothing_are_refused(out):
    with locked(Storage(out)), pytest.raises(clipmill.DatasetError, match="another clipmill"):
        clipmill.remove(out, "a.mp4")
    (out / "removed.jsonl").write_text('{"source_uri": "/other/a.mp4"}')
    with pytest.raises(clipmill.DatasetError, match="matches 2 videos"):
        clipmill.remove(out, "a.mp4")
    decide(str(out), {"height": {"min": 1000}}, "none")
    with pytest.raises(clipmill.DatasetError, match="keeps no clip"):
        clipmill.prune(out, "none")


def states_during(out, tmp_path, work):
    """Copies of the dataset as a kill at any step leaves it."""
    states = {}

    def copy():
        if (state := repr(files(out))) not in states:
            states[state] = Path(shutil.copytree(out, tmp_path / f"killed-{len(states)}/out"))

    with before_each_change(copy):
        work(out)
    return list(states.values())


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("command", [pytest.param("remove", marks=pytest.mark.long), "prune"])
def test_killed_at_any_step_the_dataset_is_whole_and_the_next_run_finishes(out, tmp_path, command):
    def work(root):
        return clipmill.remove(root, "takedown.mp4") if command == "remove" else clipmill.prune(root, "first")

    def result(root):
        # The report has the path, and the empty file of a killed process's lock stays until the next edit.
        return {name: digest for name, digest in files(root).items() if name not in ("report.html", ".decisions.lock")}

    (out / "statistics/default.json").unlink()  # one report is enough, and they take most of the time
    (out / "statistics/default.sources.parquet").unlink()
    states = states_during(out, tmp_path, work)
    assert len(states) > (20 if command == "remove" else 5)
    for state in states:
        assert_whole(state)
        work(state)
        assert result(state) == result(out), state


@pytest.mark.long
def test_curate_finishes_an_interrupted_removal(original, out):
    needles = traces(out)
    killed(lambda: clipmill.remove(out, "takedown.mp4"), out, after=1)
    assert (out / REMOVAL).exists()
    curated(original / "videos", out)
    assert files_with(out, needles) == {"removed.jsonl"}


@pytest.mark.long
def test_prune_frees_the_media_of_dropped_clips_and_keeps_their_scores(original, out):
    columns = ["clip_id", "motion_coarse", "bits_per_pixel"]
    clips = clipmill.open(out)
    scores, data = clips.to_arrow(columns), {clip.clip_id: clip.read_bytes() for clip in clips}
    kept, shards = {clip.clip_id for clip in clips.decision("first")}, files(out / "shards")
    done = clipmill.prune(out, "first")
    assert (done.clips, done.decisions) == (2, {"default": 2})
    assert (clips.to_arrow(columns), files(out / "shards")) == (scores, shards)
    assert {clip.clip_id: clip.read_bytes() for clip in clips.decision("first")} == {each: data[each] for each in kept}
    with pytest.raises(CannotDecode, match="deleted by `clipmill prune`"):
        next(clip for clip in clips if clip.clip_id not in kept).read_bytes()
    assert not _is_outdated(Dataset(out), "first")
    assert clipmill.prune(out, "first").clips == 0
    dataset = curated(original / "videos", out)
    assert not files_with(out / "media", [data[each][-2000:] for each in data.keys() - kept])
    assert dataset.read_table("decisions/default.parquet")["reasons"].to_pylist().count(["pruned"]) == 2
    assert json.loads((out / "shards/default/index.json").read_text())["errors"] == 0
    assert_whole(out)


@pytest.mark.long
def test_prune_on_a_full_disk_goes_file_by_file_and_spares_undecided_clips(original, tmp_path, monkeypatch):
    monkeypatch.setattr(small_sources, "SMALL", 0)
    videos, out = Path(shutil.copytree(original / "videos", tmp_path / "videos")), tmp_path / "out"
    (videos / "c.mp4").rename(tmp_path / "c.mp4")
    decide(curated(videos, out), {"start_s": {"max": 0}}, "first")
    (tmp_path / "c.mp4").rename(videos / "c.mp4")
    curated(videos, out)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: namedtuple("Usage", "total free")(10, 0))
    counts = []
    with before_each_change(lambda: counts.append(len(list(out.glob("media/*"))))):
        assert clipmill.prune(out, "first").clips == 2
    assert (max(counts), counts[-1]) == (4, 3)
    assert_whole(out)


@pytest.mark.long
def test_the_search_index_and_damaged_shards_are_cleared(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)

    def embed(i, row):
        row |= {"embedding": [1.0, i % 3] * 3, "embedding_model": "clip"}

    out = make_dataset(tmp_path / "out", clips=12, change=embed)
    for name in ("index-lost", "list-lost", "truncated"):
        decide("out", {}, name)
        export("out", name)
    (out / "shards/index-lost/000000.index.parquet").write_bytes(b"damaged")
    (out / "shards/list-lost/index.json").write_bytes(b"damaged")
    tar = out / "shards/truncated/000000.tar"
    tar.write_bytes(tar.read_bytes()[: tar.stat().st_size // 2])
    cache = tmp_path / "cache/clipmill/search"  # as release 0.7 has left it
    cache.mkdir(parents=True)
    (cache / f"{hashlib.sha256(bytes(out.resolve())).hexdigest()[:16]}-part-00000-0.npy").touch()
    ids = [clip.clip_id for clip in clipmill.open(out) if "film 1" in clip.source_uri]
    with warnings.catch_warnings(action="error"):
        clipmill.remove("out/", ids[0])
    (out / "shards/index-lost/000000.index.parquet").unlink(missing_ok=True)
    assert not list(tmp_path.glob("cache/**/*.npy"))
    assert files_with(out, [each.encode() for each in ids]) == {"removed.jsonl"}
    assert len(clipmill.open(out)) == 9


@pytest.mark.long
def test_remove_and_prune_work_on_an_object_store(out, s3, tmp_path):
    needles = traces(out)
    s3.put(str(out), "films/removal", recursive=True)
    assert clipmill.remove("s3://films/removal", "takedown.mp4").shards == {"shards/default": 2, "shards/first": 2}
    assert clipmill.prune("s3://films/removal", "first").clips == 2
    s3.invalidate_cache()
    s3.get("films/removal", str(tmp_path / "back"), recursive=True)
    assert files_with(tmp_path / "back", needles) == {"removed.jsonl"}
    assert_whole(tmp_path / "back")
