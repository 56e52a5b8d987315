"""Audio scores in a job, and in datasets from before they existed."""

import os
import subprocess
import sys

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import clipmill
from pipelines.job.status.summary import failed_scores
from tests.media.sounds import MUSIC, SENTENCES, SILENCE, speech, video_with
from tests.pipelines.job.in_process import in_process

SPEC = {"preset": "none", "scores": {"text": "off"}, "shards": {"write": False}, "progress": False}
NEW = ("loudness", "silence", "clipping", "speech", "transcript", "manual_", "correction")


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    folder = tmp_path_factory.mktemp("videos")
    for name, audio in {"music": MUSIC, "none": None, "silent": SILENCE, "talk": speech(SENTENCES[0])}.items():
        video_with(audio, folder / f"{name}.mp4", 4)
    return folder


def by_name(out):
    return {clip.source_uri.rpartition("/")[2].removesuffix(".mp4"): clip for clip in clipmill.open(out)}


@pytest.mark.long
def test_an_older_dataset_gets_the_scores_and_keeps_its_own_columns(videos, tmp_path):
    with in_process():
        clips = clipmill.curate(videos, tmp_path, **SPEC)
    first = by_name(tmp_path)
    assert (first["none"].loudness_error, first["silent"].loudness, first["music"].silence) == ("no_audio", -70, 0)
    assert not failed_scores(clips.dataset)
    assert len(clips.filter({"silence": {"max": 0.5}})) == 2

    (part,) = tmp_path.glob("clips/*.parquet")
    table = pq.read_table(part)
    table = table.drop_columns([name for name in table.column_names if name.startswith(NEW)])
    pq.write_table(table.append_column("speech", pa.array(["formal"] * 4)), part)
    assert {(clip.source_speech, clip.loudness) for clip in by_name(tmp_path).values()} == {("formal", None)}
    with in_process():
        clipmill.score(tmp_path, models={"roles": {"speech": "silero_vad"}}, progress=False)
    again = by_name(tmp_path)
    assert [clip.loudness for clip in again.values()] == [clip.loudness for clip in first.values()]
    assert {clip.source_speech for clip in again.values()} == {"formal"}
    assert again["talk"].speech > 0.6 > again["music"].speech


@pytest.mark.long
def test_a_users_scorer_may_still_be_called_loudness(videos, tmp_path):
    @clipmill.scorer(timeout_s=None)
    def loudness(data):
        return 7

    with in_process():
        clips = clipmill.curate(videos / "none.mp4", tmp_path, scorers=[loudness], **SPEC)
    assert [(clip.loudness, clip.loudness_error, clip.silence_error) for clip in clips] == [(7, None, "no_audio")]
    assert len(clips.filter({"silence": {"max": 0.5, "on_error": "keep"}})) == 1

    (part,) = tmp_path.glob("clips/*.parquet")
    table = pq.read_table(part)
    pq.write_table(table.drop_columns([name for name in table.column_names if name.startswith(NEW[1:])]), part)
    with in_process():
        clipmill.score(tmp_path)
    assert [(clip.loudness, clip.silence_error) for clip in clipmill.open(tmp_path)] == [(7, "no_audio")]


@pytest.mark.long
@pytest.mark.timeout(1800)  # the first run downloads 290 MB from the hub
def test_whisper_writes_down_speech_and_nothing_else(videos, tmp_path):
    command = f"curate {videos} -o {tmp_path} --set scores.text=off --set models.roles.transcript=whisper_base"
    program = [sys.executable, "-m", "pipelines.commands.main", *command.split()]
    subprocess.run(program, env=os.environ | {"HF_HUB_OFFLINE": "0"}, check=True)
    clips = by_name(tmp_path)
    assert [clips[name].transcript for name in ("music", "silent", "none")] == ["", "", None]
    talk = clips["talk"]
    assert [each["word"].strip(".,") for each in talk.transcript_words] == SENTENCES[0].split()
    assert talk.transcript_language == "en"
    starts = [each["start_s"] for each in talk.transcript_words]
    assert starts == sorted(starts)
    assert starts[0] < 0.4 < 2 < starts[-1]
