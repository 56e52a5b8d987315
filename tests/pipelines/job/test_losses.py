"""What a job and an export say of the clips and videos that are missing from their results."""

import pytest
from click.testing import CliRunner

import clipmill
from curation.clips.assemble import ClipError, Job
from pipelines.api.whole_job import score
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.missing_captions import caption_command
from pipelines.commands.main import main
from pipelines.spec.changes import resolve
from pipelines.trainers.run import Order, preview
from tests.chat_server import MODEL, ChatServer, serving
from tests.pipelines.choices.test_corrections import write_video
from tests.pipelines.job.in_process import in_process


@pytest.fixture(autouse=True)
def videos(tmp_path):
    (tmp_path / "videos").mkdir()
    write_video(tmp_path / "videos/a.mp4")
    with in_process():
        yield tmp_path / "videos"


@pytest.mark.long
def test_the_summary_names_a_video_that_lost_one_clip_to_an_error(videos, tmp_path, monkeypatch):
    finish = Job.finish

    def fail_first(job, *arguments):
        if job.span.start_frame == 0:
            raise ClipError("missing_frames", "they are gone")
        return finish(job, *arguments)

    monkeypatch.setattr(Job, "finish", fail_first)
    options = ["-o", str(tmp_path / "out"), "--preset=none", "--set=clips={min: 1 s, max: 2 s}"]
    said = CliRunner().invoke(main, ["curate", str(videos), *options]).output
    assert "1 video lost footage to an error:\n  a.mp4: 2.0 s (missing_frames)" in said


@pytest.mark.long
def test_the_command_that_an_export_names_captions_only_the_kept_clips_in_steps(videos, tmp_path):
    out = str(tmp_path / "out")
    with serving(ChatServer()) as server:
        models = {"roles": {"caption_short": "chat"}, "chat": {"base_url": server.url, "model": MODEL}}
        spec = {"clips": {"min": "0.2 s", "max": "0.5 s"}, "scores": {"expensive": "kept"}, "models": models}
        clipmill.curate(videos, out, preset="none", decision={"rules": {"start_s": {"max": 0}}}, **spec)
        clips = clipmill.open(out)
        clips[1:7].keep()
        command = caption_command(Dataset(out), "default")
        assert command == ["clipmill", "score", out, "--decision", "default", "--only", "uncaptioned"]
        assert any(" ".join(command) in note for note in preview(Dataset(out), Order("folder")).notes)
        clips.set_captions({clips[6].clip_id: "Typed."})
        done = []
        score(
            resolve(out, ()),
            show=lambda progress: done.append(progress.sources_done),
            decision="default",
            only="uncaptioned",
        )
        assert [bool(clip.caption_short) for clip in clips] == [True] * 6 + [False] * 6
        assert sorted(set(done)) == [0, 4, 5]
        clips[7:9].keep()
        clips.crop_clip(clips[8].clip_id, (0, 0, 0.75, 1))
        result = CliRunner().invoke(main, ["score", out, "--decision", "default", "--only", "corrected"])
    assert result.exit_code == 0, result.output
    assert [bool(clip.caption_short) for clip in clips[6:10]] == [False, False, True, False]
