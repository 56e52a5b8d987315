"""Shards, trainers' folders and the report know whether they are current, and are renewed only as far as needed."""

import errno
import json
import shutil

import pytest
from click.testing import CliRunner

import clipmill
from curation.dataset.made_from import made_from, why_export_is_stale
from curation.dataset.versions import Versions
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.commands.main import main
from pipelines.export.shards.update import update, why_shards_differ
from pipelines.export.shards.write import export
from pipelines.report import following
from pipelines.report.page import write_report
from pipelines.trainers.run import Order, export_for, place
from tests.pipelines.decisions import decide
from tests.pipelines.export.long_clips import long_dataset
from tests.pipelines.job.kill_points import files
from tests.pipelines.many_files import table_sizes
from tests.synthetic import make_dataset

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
CAPTIONED = {"caption_short": {"matches": "clip*"}}
AFFECTING = {
    "drop": lambda clips, kept, dropped: clips.where(f"clip_id={kept}").drop(),
    "keep": lambda clips, kept, dropped: clips.where(f"clip_id={dropped}").keep(),
    "caption": lambda clips, kept, dropped: clips.set_captions({kept: "a dog"}),
    "crop": lambda clips, kept, dropped: clips.crop_clip(kept, (0, 0, 0.5, 1)),
    "trim": lambda clips, kept, dropped: clips.trim_clip(kept, 0.4),
    "split": lambda clips, kept, dropped: clips.split_clip(kept, 1.6),
    "rules": lambda clips, kept, dropped: clips.decide({"duration_s": {"min": 2}}),
    "validation": lambda clips, kept, dropped: clips.decide(CAPTIONED | {"validation_split": {"videos": 1}}),
}
HARMLESS = {
    "tag": lambda clips, kept, dropped: clips.tag("seen"),
    "keep a kept clip": lambda clips, kept, dropped: clips.where(f"clip_id={kept}").keep(),
    "caption a dropped clip": lambda clips, kept, dropped: clips.set_captions({dropped: "a dog"}),
    "crop a dropped clip": lambda clips, kept, dropped: clips.crop_clip(dropped, (0, 0, 0.5, 1)),
    "undo": lambda clips, kept, dropped: (clips.set_captions({kept: "a dog"}), clips.undo_edit()),
    "a rule that drops nothing": lambda clips, kept, dropped: clips.decide(CAPTIONED | {"height": {"min": 1}}),
    "no record": lambda clips, kept, dropped: clips.dataset.storage.remove("shards/default/.made-from.json"),
}


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    root = long_dataset(tmp_path_factory.mktemp("current") / "data")
    decide(str(root), CAPTIONED, "default")
    export(str(root), "default", shard_clips=2)
    return root


@pytest.fixture
def root(original, tmp_path):
    """A copy whose files have new times."""
    return shutil.copytree(original, tmp_path / "copy", copy_function=shutil.copy)


def change(root, how):
    clips = clipmill.open(root)
    (kept,) = (clip.clip_id for clip in clips if clip.duration_s == 3 and clip["caption_short"])
    (dropped,) = (clip.clip_id for clip in clips if not clip["caption_short"])
    how(clips, kept, dropped)


def by_record(root):
    return why_export_is_stale(Versions(Storage(root), "default"))


def shards(root):
    return {name: digest for name, digest in files(root / "shards").items() if ".made-from" not in name}


def command(*arguments):
    return CliRunner().invoke(main, list(map(str, arguments)))


@pytest.mark.long
@pytest.mark.parametrize("kind", AFFECTING)
def test_a_change_is_noticed_and_an_update_gives_what_an_export_would(root, tmp_path, kind):
    assert not by_record(root)
    change(root, AFFECTING[kind])
    before, other = files(root / "shards"), shutil.copytree(root, tmp_path / "other")
    assert command("export", root, "--check").exit_code == 1
    assert files(root / "shards") == before
    assert "is updated" in command("export", root, "--update").output
    export(str(other), "default", shard_clips=2)
    assert shards(root) == shards(other)
    assert not by_record(root)


@pytest.mark.parametrize("kind", HARMLESS)
def test_a_change_that_does_not_reach_the_shards_rewrites_nothing(root, kind):
    before = shards(root)
    change(root, HARMLESS[kind])
    assert not why_shards_differ(Dataset(root), "default")
    assert update(Dataset(root), "default") is None
    assert shards(root) == before
    assert not by_record(root)


def test_a_new_value_of_the_same_size_is_noticed_without_reading_a_table(root, monkeypatch):
    clips, states = clipmill.open(root), []
    for stars in ([1, 2, 3, 4], [1, 3, 2, 4]):
        clips.join({"clip_id": [clip.clip_id for clip in clips], "stars": stars})
        states.append(made_from(Storage(root), "default"))
    assert states[0] != states[1]
    for table in root.glob("clips/*.parquet"):
        table.write_bytes(bytes(table.stat().st_size))
    assert made_from(Storage(root), "default") == states[1]


def test_a_change_during_an_export_leaves_it_stale(root):
    export(str(root), "default", show=lambda done: done.clips == 3 and change(root, AFFECTING["caption"]))
    assert why_shards_differ(Dataset(root), "default") == "clips were edited since"


@pytest.mark.long
@pytest.mark.parametrize("layout", ["sorted", "append"])
def test_the_shards_of_a_dataset_in_many_parts_are_compared_too(tmp_path, monkeypatch, layout):
    monkeypatch.setattr("pipelines.export.shards._plans.GROUP_CLIPS", 10)
    with table_sizes(8, 1):
        clips = clipmill.open(make_dataset(tmp_path, sources=20))
        clips.join({"clip_id": [clips[0].clip_id], "stars": [1]})  # which divides the table
        clips.decide({})
        export(str(tmp_path), "default", shard_clips=4, layout=layout)
        clips[:1].keep()
        assert by_record(tmp_path)
        assert not why_shards_differ(clips.dataset, "default")
        clips.set_captions({clips[30].clip_id: "a dog"})
        assert why_shards_differ(clips.dataset, "default")


@pytest.mark.parametrize(
    ("harm", "said"),
    [
        (lambda root: shutil.rmtree(root / "media"), "the media of 2 clips is missing"),
        (lambda root: (root / "shards/default/mine.tar").touch(), "tars that were added, deleted or changed"),
    ],
)
def test_an_update_deletes_nothing_that_only_the_shards_have(root, harm, said):
    change(root, AFFECTING["drop"])
    harm(root)
    before = files(root / "shards")
    with pytest.raises(DatasetError, match=said):
        update(Dataset(root), "default")
    assert files(root / "shards") == before


def test_shards_that_cannot_be_written_are_refused_only_if_they_differ(root, monkeypatch):
    def read_only(*_, **__):
        raise OSError(errno.EROFS, "Read-only file system")

    for kind, exit_code in ((HARMLESS["no record"], 0), (AFFECTING["drop"], 2)):
        change(root, kind)
        with monkeypatch.context() as patch:
            patch.setattr(Storage, "writing", read_only)
            patch.setattr("pipelines.catalog.outputs.owned", read_only)
            done = command("export", root, "--update")
        assert done.exit_code == exit_code
    assert "is outdated, and cannot be written" in done.output


def test_one_split_never_replaces_the_other_in_a_folder(root, tmp_path):
    change(root, AFFECTING["validation"])
    dataset, train, validation = Dataset(root), Order("folder"), Order("folder", split="validation")
    assert place(dataset, train) != place(dataset, validation)
    export_for(dataset, train, tmp_path / "set")
    record = tmp_path / "set/.clipmill.json"
    for _ in ("with the split in its record", "without"):
        before = files(tmp_path / "set")
        with pytest.raises(DatasetError, match="holds the split train: give validation another folder"):
            export_for(dataset, validation, tmp_path / "set")
        assert files(tmp_path / "set") == before
        record.write_text(json.dumps(json.loads(record.read_text()) | {"split": ""}))


def test_a_moved_folder_of_an_emptied_split_is_said_to_hold_removed_clips(root, tmp_path):
    change(root, AFFECTING["validation"])
    validation = Order("folder", split="validation")
    found, _ = export_for(Dataset(root), validation, tmp_path / "before")
    (tmp_path / "before").rename(tmp_path / "set")  # so the takedown does not find it
    clipmill.remove(root, [clip.row["clip_id"] for clip in found.clips])
    with pytest.raises(DatasetError, match=r"no clip in the split .* still holds clips of removed videos"):
        export_for(Dataset(root), validation, tmp_path / "set")


def test_a_trainers_cache_loses_dropped_clips_and_old_captions(root, tmp_path):
    order, folder = Order("musubi-tuner", lengths=(17,), size=(64, 32)), tmp_path / "set"
    plan, _ = export_for(Dataset(root), order, folder)
    for name in (name for clip in plan.clips for name in clip.names):
        (folder / "cache" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "cache" / f"{name}_wan_te.safetensors").touch()
    dropped, corrected, same = (clip.row["clip_id"] for clip in plan.clips)
    clipmill.open(root).where(f"clip_id={dropped}").drop()
    clipmill.open(root).set_captions({corrected: "a dog"})
    export_for(Dataset(root), order, folder)
    assert {path.name.partition("-")[0] for path in folder.glob("cache/*/*")} == {same}


def kept_in_report(root):
    assert following.reported(Dataset(root)) == ("default", made_from(Storage(root), "default"))
    return json.loads((root / "statistics/default.json").read_text())["funnel"]["steps"][-1]["clips"]


def test_the_report_follows_commands_and_python(root, tmp_path):
    write_report(str(root), "default")
    change(root, AFFECTING["drop"])
    assert kept_in_report(root) == 2
    first = clipmill.open(root, "default")[0]
    assert command("edit", "caption", root, first.clip_id, "a corrected caption").exit_code == 0
    page = (root / "report.html").read_text()
    assert "a corrected caption" in page
    assert command("edit", "drop", root, first.clip_id).exit_code == 0
    assert kept_in_report(root) == 1
    written = (root / "report.html").stat().st_mtime_ns
    decide(str(root), {}, "other")
    clipmill.open(root).tag("seen")
    assert (root / "report.html").stat().st_mtime_ns == written


def test_the_report_of_a_large_dataset_is_withdrawn(root, monkeypatch):
    write_report(str(root), "default")
    monkeypatch.setattr(following, "_MOST_CLIPS", 3)
    change(root, AFFECTING["drop"])
    assert "clipmill report DATASET --decision default" in (root / "report.html").read_text()
