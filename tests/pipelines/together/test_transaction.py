"""Every change of a dataset is made in a transaction, and every transaction finishes what another one has left."""

import shutil
from contextlib import contextmanager
from pathlib import Path

import pyarrow as pa
import pytest
from click.testing import CliRunner

import clipmill
from curation.source import failed_row
from curation.storage.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.catalog import transaction as transactions
from pipelines.catalog.dataset import COMPACTION
from pipelines.catalog.tables.unfinished import HELD, REMOVAL, WRITES
from pipelines.changes.join import join
from pipelines.changes.removal import decisions
from pipelines.choices.writes import write_set
from pipelines.commands.main import main
from pipelines.export.shards.write import export
from pipelines.job.output import locked
from pipelines.store.commit import replace_sources
from tests.pipelines.changes.test_merge_datasets import dataset, ids
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from tests.pipelines.together.numbered_videos import write_video
from tests.pipelines.together.test_shared_files import take_spans
from tests.synthetic import make_dataset
from tests.test_imports import imported, modules

CHOICES = ("decisions", "edits", "sets", "format.json")
DERIVED = ("shards", "statistics", "report.html", "dataset.json", "dependents", "cache", "progress.json")
"""Exports, reports, caches and notes, which change no clip and no choice."""


@contextmanager
def only_in_transactions():
    """Fail if a dataset's file is written, renamed or deleted without the lock that it needs."""
    outside, seen = set(), set()

    def checked(original):
        def operation(storage, name, *arguments, **options):
            top, is_open = name.partition("/")[0], transactions._open
            seen.add(top)
            allowed = is_open.tables | is_open.choices if top in CHOICES else is_open.tables
            if top not in DERIVED and storage.uri not in allowed and "/.writing-" not in storage.path(name):
                outside.add(storage.path(name))
            return original(storage, name, *arguments, **options)

        return operation

    with pytest.MonkeyPatch.context() as patch:
        for name in ("write", "new_file", "rename", "remove", "remove_tree"):
            patch.setattr(Storage, name, checked(getattr(Storage, name)))
        yield seen
    assert not outside


def test_nothing_writes_outside_a_transaction(tmp_path):
    for video in range(2):
        write_video(tmp_path / f"{video}.mp4", video)
    with only_in_transactions() as seen, in_process():
        take_spans(tmp_path, 2)
        clips = clipmill.open(tmp_path / "part")
        (first,), second = clips.where(source="0.mp4"), clips.where(source="1.mp4")
        clips.set_captions({first.clip_id: "edited"})
        clips.split_clip(first.clip_id, 1)
        clips.undo_edit()
        clips.decide({}, "other")
        second.tag("seen")
        second.drop()
        write_set(clips.dataset, "found", [first.clip_id], [1.0])
        join(clips.dataset, pa.table({"clip_id": [first.clip_id], "stars": [5]}))
        clipmill.merge(clips.path, tmp_path / "all", shards=True, progress=False)
        take_spans(tmp_path, 3)
        clipmill.score(clips.path, progress=False)
        clipmill.prune(clips.path, "default")
        clipmill.remove(clips.path, tmp_path / "1.mp4")
    assert seen >= {*CHOICES, "clips", "sources", "media", "job.yaml", "parts.json", "removed.jsonl"}


def test_only_the_transaction_takes_the_locks():
    """The two others lock to make an id once, and for the service's folder."""
    users = {name for name in modules() if "pipelines.catalog.tables.locks" in imported(name)}
    assert users == {
        "pipelines.catalog.transaction",
        "pipelines.catalog.outputs",
        "pipelines.catalog.tables.identity",
        "pipelines.job.output",
    }


@pytest.mark.parametrize("content", ["", "[]", '{"command": 1}'])
def test_a_damaged_record_of_held_choices_is_finished_like_a_whole_one(tmp_path, content):
    root = make_dataset(tmp_path / "data", clips=4, media=False)
    storage = Storage(root)
    storage.write(HELD, content.encode())
    assert len(clipmill.open(root)) == 4
    with transactions.transaction(clipmill.open(root).dataset, tables=True):
        assert not storage.exists(HELD)


@pytest.mark.parametrize("name", [WRITES, REMOVAL, COMPACTION])
def test_an_empty_plan_is_named_with_the_way_out(tmp_path, name):
    root = make_dataset(tmp_path / "data", clips=4, media=False)
    clipmill.open(root).decide({})
    Storage(root).write(name, b"")
    refused = CliRunner().invoke(main, ["export", str(root)], catch_exceptions=False)
    assert refused.exit_code == 2
    assert f"{name} is damaged; restore it, or delete it" in refused.output


def test_a_writer_that_knows_nothing_of_choices_leaves_them_with_their_frames(tmp_path):
    for video in range(2):
        write_video(tmp_path / f"{video}.mp4", video)
    take_spans(tmp_path, 2)
    clips = clipmill.open(tmp_path / "part")
    clips.where(source="0.mp4").drop()
    with transactions.transaction(clips.dataset, tables=True):
        replace_sources(clips.dataset, [failed_row(f"{tmp_path}/0.mp4", "input_changed", "is to be cut again")])
    assert not clips.dataset.storage.exists(HELD)
    take_spans(tmp_path, 3)
    assert [clip.source_uri for clip in clipmill.open(clips.path).decision()] == [f"{tmp_path}/1.mp4"]


def test_the_first_span_of_a_dataset_gets_the_choices_about_the_whole_video(tmp_path):
    write_video(tmp_path / "0.mp4", 0)
    shutil.copy(tmp_path / "0.mp4", tmp_path / "copy.mp4")
    (tmp_path / "list.csv").write_text("uri,start,end\ncopy.mp4,1,3\n")
    keys = {"scores": {"text": "off", "motion": "off"}, "shards": {"write": False}}
    with in_process():
        curate(job(tmp_path / "0.mp4", tmp_path / "out", **keys))
        clipmill.open(tmp_path / "out").tag("seen")
        curate(job(tmp_path / "list.csv", tmp_path / "out", **keys), add=True)
    assert [clip["manual_tags"] for clip in clipmill.open(tmp_path / "out").where(source="copy.mp4")] == [["seen"]]


def join_stars(root):
    clips = clipmill.open(root)
    join(clips.dataset, pa.table({"clip_id": ids(clips.dataset), "stars": range(len(clips))}))


def decide(root):
    done = CliRunner().invoke(main, ["decide", str(root), "--validation", "50%"])
    if done.exit_code:
        raise clipmill.DatasetError(done.output)


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(decide, marks=pytest.mark.long),
        lambda root: clipmill.open(root).tag("seen"),
        pytest.param(lambda root: export(str(root), "default"), marks=pytest.mark.long),
        pytest.param(join_stars, marks=pytest.mark.long),
    ],
    ids=["decide", "edit", "export", "join"],
)
def test_any_command_finishes_an_interrupted_removal_and_none_meets_a_running_one(tmp_path, monkeypatch, command):
    made, root = dataset(tmp_path / "a", 1), tmp_path / "a"
    clipmill.open(root).decide({})
    doomed = ids(made)[0]
    with monkeypatch.context() as patched:
        patched.setattr(decisions, "drop_rows", lambda *_: pytest.exit("killed"))
        with pytest.raises(pytest.exit.Exception):
            clipmill.remove(root, doomed)
    with locked(made.storage), pytest.raises(clipmill.DatasetError, match=r"remove` is running|another clipmill"):
        command(root)
    command(root)
    assert not Path(root, REMOVAL).exists()
    assert doomed not in ids(made)
