"""A change decides by what the dataset holds when its turn comes, whatever was done while it waited."""

import shutil
from contextlib import contextmanager

import pytest
from click.testing import CliRunner

import clipmill
from pipelines.api.whole_job import curate
from pipelines.catalog import transaction as transactions
from pipelines.changes.removal.prune import prune_clips
from pipelines.changes.removal.remove import remove_videos
from pipelines.commands.main import main
from pipelines.export.shards import _shard
from pipelines.export.shards.write import export
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from tests.pipelines.job.kill_points import files_with
from tests.pipelines.together.numbered_videos import in_shards, write_video
from tests.pipelines.together.test_sequences import asking, in_another_thread


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    root = tmp_path_factory.mktemp("interleaved")
    for video in range(3):
        write_video(root / f"{video}.mp4", video)
    with in_process():
        curate(job(root, root / "out", clips={"max": "10 s"}, scores={"text": "off", "motion": "off"}))
    return root / "out"


@pytest.fixture
def out(original, tmp_path):
    return shutil.copytree(original, tmp_path / "out")


def of_video(out, video):
    return clipmill.open(out).where(source=f"{video}.mp4")


def by_somebody_else(change):
    return asking(lambda: in_another_thread(change))


def videos_in_shards(out):
    return sorted(frames[0][0] for _, frames, *_ in in_shards(out))


@pytest.mark.long
def test_a_clip_that_is_split_and_exported_during_the_question_is_removed_whole(out):
    parts = []

    def split():
        parts.extend(clip.clip_id for clip in clipmill.open(out).split_clip(of_video(out, 1)[0].clip_id, 3))
        assert videos_in_shards(out) == [0, 1, 1, 2]

    done = remove_videos(out, ["1.mp4"], False, by_somebody_else(split), print)
    assert done.shards == {"shards/default": 2}
    assert files_with(out, [each.encode() for each in parts]) == {"removed.jsonl"}


def test_a_video_that_is_removed_while_an_export_writes_does_not_stay_in_its_shards(out, monkeypatch):
    removed, write = of_video(out, 1)[0].clip_id, _shard._write
    shutil.rmtree(out / "shards")

    def removing_meanwhile(*arguments):
        monkeypatch.setattr(_shard, "_write", write)
        entry = write(*arguments)
        files = {path: path.read_bytes() for path in (out / "shards/default").glob("000000.*")}
        clipmill.remove(out, "1.mp4")
        for path, data in files.items():  # as if the shard had been finished only now
            path.write_bytes(data)
        return entry

    monkeypatch.setattr(_shard, "_write", removing_meanwhile)
    assert export(str(out), "default")["clips"] == 2
    assert files_with(out, [removed.encode()]) == {"removed.jsonl"}


@pytest.mark.parametrize("where", ["out", pytest.param("all", marks=pytest.mark.long)])
def test_prune_deletes_only_what_is_dropped_both_before_and_after_its_question(out, where):
    of_video(out, 0).drop()
    of_video(out, 1).drop()
    if where == "all":
        clipmill.merge(out, out.parent / "all", progress=False)

    def choose():
        of_video(out.parent / where, 0).keep()
        of_video(out.parent / where, 2).drop()

    assert prune_clips(out, ["default"], False, by_somebody_else(choose), print).clips == 1
    assert [of_video(out, video)[0]["media_file"] == "pruned" for video in range(3)] == [False, True, False]
    assert videos_in_shards(out.parent / where) == [0]


def test_prune_stops_if_another_decision_came_to_keep_its_clips_during_the_question(out):
    of_video(out, 0).drop()
    with pytest.raises(clipmill.DatasetError, match="nothing was deleted: everything now keeps more"):
        prune_clips(
            out, ["default"], False, by_somebody_else(lambda: clipmill.open(out, "none").save("everything")), print
        )
    assert of_video(out, 0)[0].read_bytes()


@pytest.mark.parametrize(
    "change",
    [
        lambda out: CliRunner().invoke(main, ["score", str(out)], catch_exceptions=False),
        pytest.param(
            lambda out: CliRunner().invoke(main, ["curate", "--add", "-o", str(out)], catch_exceptions=False),
            marks=pytest.mark.long,
        ),
        pytest.param(lambda out: clipmill.score(out, progress=False), marks=pytest.mark.long),
        pytest.param(lambda out: clipmill.curate([], out, add=True, progress=False), marks=pytest.mark.long),
    ],
)
def test_a_job_goes_by_the_spec_that_is_stored_when_its_turn_comes(out, change, monkeypatch):
    lock = transactions.tables_locked

    def after_another_job(storage):
        monkeypatch.setattr(transactions, "tables_locked", lock)
        clipmill.score(out, resources={"attempts": 7}, progress=False)
        return lock(storage)

    monkeypatch.setattr(transactions, "tables_locked", after_another_job)
    with in_process():
        assert not getattr(change(out), "exit_code", 0)
    assert "attempts: 7" in (out / "job.yaml").read_text()


def tag_by_command(out):
    assert not CliRunner().invoke(main, ["edit", "tag", str(out), "seen", "--where", "duration_s>0"]).exit_code


@pytest.mark.parametrize(
    "tag", [tag_by_command, pytest.param(lambda out: clipmill.open(out).tag("seen"), marks=pytest.mark.long)]
)
def test_an_edit_selects_its_clips_when_its_turn_comes(out, tag, monkeypatch):
    lock = transactions._choices_locked

    @contextmanager
    def after_a_removal(dataset):
        monkeypatch.setattr(transactions, "_choices_locked", lock)
        clipmill.remove(out, "1.mp4")
        with lock(dataset):
            yield

    removed = of_video(out, 1)[0].clip_id
    monkeypatch.setattr(transactions, "_choices_locked", after_a_removal)
    tag(out)
    assert [clip["manual_tags"] for clip in clipmill.open(out)] == [["seen"]] * 2
    assert files_with(out, [removed.encode()]) == {"removed.jsonl"}
