"""A held version stays as it is, shares its shards, and loses only removed clips. No clip is encoded twice."""

import json
import os
import shutil
from functools import partial
from itertools import count

import pytest
import webdataset
from click.testing import CliRunner

import clipmill
from curation.dataset import versions as versions_module
from curation.dataset.shard_listing import VersionError
from curation.dataset.versions import REMOVAL, Hold, Versions
from curation.storage.storage import Storage
from model.data.shards import ShardError, member_of
from model.data.table import SampleTable
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.changes.removal._versions import purge_versions
from pipelines.changes.removal.shards import purge
from pipelines.commands.main import main
from pipelines.export.shards import _shard
from pipelines.export.shards.write import export
from pipelines.job.plan import Node, make_plan
from pipelines.job.rates import measured
from pipelines.report.costs import disk_use
from pipelines.spec import parse_spec
from tests.pipelines.decisions import decide
from tests.pipelines.export.damage import HARMS, harm
from tests.pipelines.job.kill_points import files_with, killed
from tests.synthetic import make_dataset

SPLIT = {"validation_split": {"fraction": "50%"}}


def exported(root, dropped="25%", name="default", rules=None, **options):
    decide(str(root), {"motion.coarse": {"drop_lowest": dropped}} | (rules or {}), name)
    return export(str(root), name, shard_clips=5, **options)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    root = make_dataset(
        tmp_path_factory.mktemp("versions") / "data", change=lambda i, row: row.update(near_duplicate=0.5, frames=6)
    )
    exported(root)
    return root


@pytest.fixture
def root(original, tmp_path):
    return shutil.copytree(original, tmp_path / "data")


def held(root):
    versions = Versions(Storage(root), "default")
    versions.take(Hold("run-1", versions.newest(), "run", "runs/mine"))
    return f"{root}/versions/default/run-1"


def read(table, kinds=("media", "json", "txt")):
    """The members of every sample of a table or a folder, by key."""
    table = table if isinstance(table, SampleTable) else SampleTable.open([str(table)])
    rows = ((table.urls[table.shard_of(number)], table.row(number)) for number in range(len(table)))
    return {row["key"]: [member_of(url, row, kind) for kind in kinds] for url, row in rows}


def tars(root):
    return {path.stat().st_ino for folder in ("shards", "versions") for path in (root / folder).rglob("*.tar")}


def command(root, *options):
    return CliRunner().invoke(main, ["export", str(root), *options], catch_exceptions=False)


@pytest.mark.parametrize(
    "change",
    [
        pytest.param({"layout": "sorted"}, marks=pytest.mark.long),
        pytest.param({"rules": SPLIT}, marks=pytest.mark.long),
        {},
    ],
)
def test_a_held_version_outlasts_any_export_until_it_is_released(root, change):
    before, folder = read(root / "shards/default"), held(root)
    opened = SampleTable.open([folder])

    def check(done):
        assert read(opened) == read(folder) == before

    made = exported(root, "60%", show=check, **change)
    check(None)
    assert f"Version: `{made['version']}`" in (root / "shards/default/README.md").read_text()
    listed = command(root, "--versions").output
    assert f"{made['version']} (newest): {made['clips']} clips" in listed
    assert "run-1: held by runs/mine" in listed
    assert command(root, "--release", "run-1").exit_code == 0
    assert len(tars(root)) == len(made["shardlist"])


def test_new_clips_and_a_first_edited_caption_cost_one_shard_each(root):
    before, clip_id = tars(root), min(read(held(root)))
    exported(root, "20%")
    assert len(tars(root) - before) == 1
    clipmill.open(root).set_captions({clip_id: "a dog"})
    export(str(root), "default")
    assert len(tars(root) - before) == 2
    assert read(root / "shards/default")[clip_id][2] == b"a dog"


def test_a_named_version_is_plain_webdataset_and_takes_no_space(root):
    before, files = read(root / "shards/default"), tars(root)
    assert "versions/default/v1/*.tar" in command(root, "--keep", "v1").output
    assert tars(root) == files
    shutil.rmtree(root / "shards")
    assert "export it first" in command(root, "--keep", "v2").output
    exported(root, "60%")
    urls = list(map(str, root.glob("versions/default/v1/*.tar")))
    samples = webdataset.WebDataset(urls, shardshuffle=False)
    assert {each["__key__"]: [each["mp4"], each["json"], each["txt"]] for each in samples} == before
    for options, words in (
        (["--keep", "v1"], "already keeps version"),
        (["--keep", "../v"], "cannot name a version"),
        (["--release", ".."], "there are: v1"),
        (["--keep", "v2", "--fps", "8"], "do not export"),
    ):
        refused = command(root, *options)
        assert refused.exit_code == 2
        assert words in refused.output


def test_a_hold_is_refused_if_an_export_or_a_removal_begins_meanwhile(root, monkeypatch):
    (root / REMOVAL).write_text("{}")
    with pytest.raises(VersionError, match="remove` is running"):
        held(root)
    (root / REMOVAL).unlink()
    write = versions_module.write_listing
    monkeypatch.setattr(versions_module, "write_listing", lambda *given: (exported(root, "60%"), write(*given)))
    with pytest.raises(VersionError, match="is being exported"):
        held(root)
    assert not list(root.glob("versions/default/run-*"))


def test_a_hold_does_not_take_a_newer_export_under_the_number_of_a_held_one(root):
    held(root)
    versions = Versions(Storage(root), "default")
    before = versions.newest()
    exported(root, dropped="50%")
    with pytest.raises(VersionError, match="is being exported"):
        versions.take(Hold("march", before, "name"))


def test_verify_keeps_a_versions_own_files_where_they_cannot_be_linked(root, monkeypatch):
    command(root, "--keep", "march")
    kept = sorted((root / "versions/default/march").rglob("*.tar"))
    monkeypatch.setattr(versions_module, "_link", lambda *_: False)
    command(root, "--verify")
    assert kept
    assert all(tar.exists() for tar in kept)


def make_newer(index):
    index.write_text(json.dumps(json.loads(index.read_text()) | {"format": 2}))


@pytest.mark.parametrize("name", ["export", "verify", "remove"])
def test_an_export_in_a_newer_format_is_refused_and_stays(root, name):
    def files():
        return {path: path.read_bytes() for path in root.rglob("*") if path.is_file()}

    options = [min(read(root / "shards/default")), "--yes"] if name == "remove" else []
    make_newer(root / "shards/default/index.json")
    before = files()
    result = CliRunner().invoke(main, [name, str(root), *options], catch_exceptions=False)
    assert "index.json was written by a newer Clipmill" in result.output
    assert result.exit_code == 2
    assert files() == before


def test_the_trainer_refuses_a_held_version_in_a_newer_format(root):
    folder = held(root)
    make_newer(root / "versions/default/run-1/index.json")
    with pytest.raises(ShardError, match="newer Clipmill"):
        read(folder)


def test_a_damaged_hold_stops_an_export_until_it_is_released(root):
    held(root)
    (root / "versions/default/run-1/hold.json").write_text("{")
    assert "hold.json is damaged" in command(root).output
    assert command(root, "--release", "run-1").exit_code == command(root).exit_code == 0


def test_a_hold_of_0_8_opens_and_one_of_a_newer_format_is_not_called_damaged(root):
    held(root)
    versions, path = Versions(Storage(root), "default"), root / "versions/default/run-1/hold.json"
    hold, stored = versions.hold("run-1"), json.loads(path.read_text())
    assert stored.pop("format") == 1
    for content in (stored, stored | {"format": 1, "expires": "never"}):
        path.write_text(json.dumps(content))
        assert versions.hold("run-1") == hold
    path.write_text(json.dumps(stored | {"format": 2}))
    assert "written by a newer Clipmill" in command(root).output


@pytest.fixture(params=["hard links", "copies"])
def links(request, monkeypatch):
    def refuse(*paths):
        raise PermissionError("this file system has no hard links")

    if request.param == "copies":
        monkeypatch.setattr(os, "link", refuse)


def published(folder):
    """What another trainer reads of a named version."""
    listed = folder / "shards.txt"
    urls = listed.read_text().split() if listed.exists() else list(map(str, folder.glob("*.tar")))
    samples = webdataset.WebDataset(urls, shardshuffle=False) if urls else []
    return {each["__key__"]: [each["mp4"], each["json"], each["txt"]] for each in samples}


def every_harm(files, in_ci):
    """Each export takes a second, so one case stands for all in a quick run."""
    cases = [(kind, file) for kind in HARMS for file in files]
    return [pytest.param(*case, marks=() if case == in_ci else pytest.mark.long) for case in cases]


@pytest.mark.parametrize(("kind", "file"), every_harm(["000000.tar", "000000.index.parquet"], ("bytes", "000000.tar")))
def test_an_export_with_a_bad_file_is_not_kept_until_it_is_repaired(root, kind, file):
    before = read(root / "shards/default")
    harm(root / "shards/default" / file, kind)
    refused = command(root, "--keep", "v1")
    assert refused.exit_code == 2
    assert "000000.tar or its index is missing or damaged" in refused.output
    assert not (root / "versions/default/v1").exists()
    assert command(root, "--keep", "v0", "--no-verify").exit_code == (0 if (kind, file[-3:]) == ("bytes", "tar") else 2)
    assert command(root, "--verify", "--shard-clips", "5").exit_code == command(root, "--keep", "v1").exit_code == 0
    assert published(root / "versions/default/v1") == read(root / "shards/default")
    assert all(published(folder) == before for folder in root.glob("versions/default/v0"))


def harms_of_kept_shards():
    harms = [(kind, pattern) for kind in HARMS for pattern in ("shards/default/*.tar", "versions/*/.shards/*.tar")]
    harms.append(("missing", "versions/*/.shards/*.parquet"))
    cases = [(links, *each) for links in ("hard links", "copies") for each in harms]
    in_ci = ("hard links", "bytes", "shards/default/*.tar")
    return [pytest.param(*case, marks=() if case == in_ci else pytest.mark.long) for case in cases]


@pytest.mark.parametrize(("links", "kind", "pattern"), harms_of_kept_shards(), indirect=["links"])
def test_verify_repairs_every_copy_of_a_kept_shard(root, links, kind, pattern):
    exported(root, layout="append")
    before = read(root / "shards/default")
    command(root, "--keep", "v1")
    harm(min(root.glob(pattern)), kind)
    assert "has lost" not in command(root, "--verify", "--shard-clips", "5").output
    assert published(root / "versions/default/v1") == before
    command(root, "--keep", "v2")
    shutil.rmtree(root / "shards")
    assert published(root / "versions/default/v2") == read(root / "versions/default/v1") == before


def test_keep_does_not_publish_a_damaged_copy_that_an_earlier_repair_has_left(root, links):
    before = read(root / "shards/default")
    command(root, "--keep", "v1")
    tar = root / "shards/default/000000.tar"
    intact = tar.read_bytes()
    tar.unlink()
    tar.write_bytes(intact)
    for pooled in root.glob("versions/default/.shards/*.tar"):
        if pooled.read_bytes() == intact:
            harm(pooled, "bytes")
    assert command(root, "--keep", "v2").exit_code == 0
    assert published(root / "versions/default/v1") == published(root / "versions/default/v2") == before


@pytest.mark.long
def test_verify_fails_while_a_held_shard_is_lost(root):
    held(root)
    exported(root, "60%", layout="sorted")
    min(root.glob("versions/default/.shards/*.tar")).unlink()
    done = command(root, "--verify", "--shard-clips", "5")
    assert (done.exit_code, "run-1 has lost" in done.output) == (1, True)
    command(root, "--release", "run-1")
    assert command(root, "--verify", "--shard-clips", "5").exit_code == 0


@pytest.mark.long
def test_a_shard_without_an_intact_copy_is_reported(root):
    held(root)
    command(root, "--keep", "v1")
    harm(root / "shards/default/000001.tar", "truncated")
    exported(root, "60%", layout="sorted")
    warnings = export(str(root), "default", shard_clips=5, verify=True)["warnings"]
    assert [each.split("/default/")[1].partition(":")[0] for each in warnings[-2:]] == [
        "run-1 has lost 000001.tar",
        "v1 has lost 000001.tar",
    ]
    assert "v1 has lost 000001.tar" in command(root, "--keep", "v1").output


@pytest.mark.parametrize("clips", [1, None], ids=["one clip", "all clips"])
def test_a_takedown_leaves_no_dead_url(root, links, clips):
    before = read(root / "shards/default")
    command(root, "--keep", "v1")
    doomed = sorted(before)[:clips]
    purge_versions(Storage(root), doomed, print)
    assert published(root / "versions/default/v1") == {key: before[key] for key in before.keys() - doomed}


def test_a_takedown_rewrites_a_version_from_its_intact_copy(root, links):
    before = read(root / "shards/default")
    command(root, "--keep", "v1")
    tar = root / "shards/default/000000.tar"
    half = tar.read_bytes()[: tar.stat().st_size // 2]
    tar.unlink()
    tar.write_bytes(half)
    purge_versions(Storage(root), [min(before)], print)
    del before[min(before)]
    assert published(root / "versions/default/v1") == before


def test_a_takedown_says_that_a_damaged_shard_has_lost_other_clips(root, caplog):
    before = read(root / "shards/default")
    command(root, "--keep", "v1")
    harm(root / "shards/default/000000.tar", "truncated")
    for step in (purge_versions, purge):
        step(Storage(root), [min(before)], print)
    lost = len(before) - 1 - len(read(root / "shards/default"))
    assert f"000000.tar was damaged, and lost {lost} clips of other videos" in caplog.text
    assert "keep only the clips that can be read of it: v1;" in caplog.text


def test_a_dataset_with_an_unfinished_takedown_is_not_called_whole(root):
    (root / REMOVAL).write_text("{}")
    result = CliRunner().invoke(main, ["verify", str(root)])
    assert result.exit_code == 1
    assert "`clipmill remove` is running or did not finish" in result.output


def test_a_takedown_finds_a_clip_whose_only_copy_is_in_a_named_version(root):
    before = read(root / "shards/default")
    command(root, "--keep", "v1")
    shutil.rmtree(root / "shards")
    shutil.rmtree(root / "versions/default/.shards")
    purge_versions(Storage(root), [min(before)], print)
    del before[min(before)]
    assert published(root / "versions/default/v1") == before


@pytest.mark.long
def test_a_removal_clears_every_version_and_gives_the_export_a_new_one(root):
    before = read(held(root))
    command(root, "--keep", "v1")
    old = exported(root, "30%")["version"]
    video = json.loads(before[min(before)][1])["source_uri"]
    left = {key: members for key, members in before.items() if json.loads(members[1])["source_uri"] != video}
    clipmill.remove(root, video)
    assert files_with(root, [key.encode() for key in before.keys() - left.keys()]) == {"removed.jsonl"}
    assert read(root / "versions/default/run-1") == read(root / "versions/default/v1") == left
    new = json.loads((root / "shards/default/index.json").read_text())["version"]
    assert new != old
    assert new in (root / "shards/default/README.md").read_text()


@pytest.mark.long
def test_a_version_can_be_read_wherever_a_removal_is_killed(root):
    before = read(held(root))
    command(root, "--keep", "v1")
    doomed = min(before)
    left = {key: members for key, members in before.items() if key != doomed}
    for kill in count():
        copy = shutil.copytree(root, root.parent / str(kill))
        work = partial(purge_versions, Storage(copy), [doomed], lambda step: None)
        killed(work, copy, kill)
        was_killed = files_with(copy / "versions", [doomed.encode()])
        assert read(copy / "versions/default/run-1") in (before, left)
        work()
        assert read(copy / "versions/default/run-1") == left
        assert not files_with(copy / "versions", [doomed.encode()])
        if not was_killed:
            break
    assert kill > 5


@pytest.mark.long
@pytest.mark.xdist_group("seaweedfs")
def test_versions_in_an_object_store(root, s3_bucket):
    url = f"{s3_bucket}/data"
    storage, before = Storage(url), read(root / "shards/default")
    storage.fs.put(str(root), storage.base, recursive=True)
    opened = SampleTable.open([held(url)])
    exported(url, "20%")
    assert not storage.list("versions/default/.shards")
    made = exported(url, "70%", layout="sorted")
    assert read(opened) == before
    assert "v1/shards.txt" in command(url, "--keep", "v1").output
    command(url, "--release", "run-1")
    urls = storage.read("versions/default/v1/shards.txt").decode().split()
    assert read(SampleTable.open(urls)) == read(f"{url}/shards/default")
    assert len(storage.list("versions/default/.shards")) == 2 * len(made["shardlist"])


@pytest.mark.long
def test_a_clip_is_encoded_once_for_the_same_frames(root, monkeypatch):
    encoded, render = [], _shard.rendered
    monkeypatch.setattr(_shard, "rendered", lambda *given: encoded.append(given) or render(*given))

    def encodes(*given, **options):
        encoded.clear()
        assert not exported(root, *given, **options)["errors"]
        return len(encoded)

    few = encodes("80%", size=(32, 32))
    added = encodes("60%")  # the others move to later shards
    first = read(root / "shards/default", ["media"])
    assert few + added == len(first)
    clipmill.open(root).set_captions({min(first): "a dog"})
    assert encodes("60%", rules=SPLIT) == encodes("60%") == encodes("60%", "other", size=(32, 32)) == 0
    assert read(root / "shards/other", ["media"]) == first
    assert not list(root.glob("versions/**/*.tar"))
    shutil.rmtree(root / "shards/default")
    with (root / "shards/other/000000.tar").open("r+b") as tar:
        tar.seek(600)
        tar.write(b"damage")
    assert encodes("60%", size=(32, 32)) == 1
    assert read(root / "shards/default", ["media"]) == first
    clipmill.open(root).crop_clip(min(first), (0.25, 0, 1, 1))
    assert encodes("60%") == 1
    assert encodes("80%", quality="compact") == few
    assert encodes("80%", size=(32, 32)) == 0
    assert "compact" in (root / "shards/default/format.json").read_text()
    with pytest.raises(DatasetError, match="one of source, high, compact"):
        exported(root, quality="low")


def test_a_plan_counts_all_that_its_sample_stores_and_a_hard_link_counts_once(root):
    spec = parse_spec({"input": {"uris": ["x"]}, "output": str(root), "scores": {"text": "off"}}, "test")
    rates, before = measured(spec, Dataset(root)), disk_use(Storage(root))
    planned = make_plan(spec, rates, 10 * rates.video_s / 3600, Node()).disk
    taken = sum(path.stat().st_size for path in root.rglob("*") if path.is_file())
    assert sum(planned) == pytest.approx(10 * taken, rel=0.02)
    command(root, "--keep", "v1")
    assert disk_use(Storage(root)) == pytest.approx(before, rel=0.02)
