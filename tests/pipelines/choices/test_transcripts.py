"""Transcripts are searched, filtered and edited like captions, and an edit follows the clip's footage."""

import json
import tarfile

import pyarrow as pa
import pytest
from click.testing import CliRunner

import clipmill
from curation.scorers.transcript.writing import words_between
from pipelines.catalog.words.spreadsheet import cells
from pipelines.commands.main import main
from tests.media.sounds import MUSIC, video_with
from tests.pipelines.job.in_process import in_process
from tests.synthetic import make_dataset

SAID = ["We met Jon in Paris.", "", "Jon likes trains.", None]


def spoken(number, row):
    words = [{"word": word, "start_s": k / 4, "end_s": (k + 1) / 4} for k, word in enumerate(str(SAID[number]).split())]
    row.update(transcript=SAID[number], transcript_words=words if SAID[number] else [], gate=None)


@pytest.fixture
def root(tmp_path):
    return make_dataset(tmp_path / "videos", clips=4, change=spoken)


def run(*arguments):
    result = CliRunner().invoke(main, list(map(str, arguments)))
    assert result.exit_code == 0, (result.output, result.exception)
    return result.stdout


def browsed(root, *options):
    return sorted(json.loads(line)["transcript"] for line in run("browse", root, "--json", *options).splitlines())


def test_commands_search_filter_and_edit(root):
    assert browsed(root, "--where", "transcript~paris") == browsed(root, "--search", "Paris") == [SAID[0]]
    assert f"“{SAID[2]}”" in run("browse", root)
    run("edit", "replace", root, "Jon", "John", "--all", "--transcripts")
    edited = ["John likes trains.", "We met John in Paris."]
    assert browsed(root, "--where", "transcript~john") == browsed(root, "--search", "john") == edited
    assert browsed(root, "--where", "edited=true") == edited
    (clip,) = clipmill.open(root).where("transcript~trains")
    run("edit", "transcript", root, clip.clip_id, "")
    assert browsed(root, "--where", "transcript~john") == edited[1:]
    run("edit", "undo", root)
    assert browsed(root, "--search", "trains") == edited[:1]
    run("edit", "restore", root, "--all", "--transcripts")
    assert browsed(root, "--where", "edited=true") == []


def test_an_edit_from_python_reaches_rows_and_shards(root):
    clips = clipmill.open(root)
    clips.decide({})
    assert clips.replace_transcripts("Paris", "Rome") == 1
    (clip,) = clips.where("transcript~rome")
    assert (clip.transcript, clip["transcript"]) == ("We met Jon in Rome.", SAID[0])
    assert words_between(clip, 0.75, 2) == "in Rome."
    run("export", root)
    with tarfile.open(next(root.glob("shards/default/*.tar"))) as shard:
        sample = json.load(shard.extractfile(f"{clip.clip_id}.json"))
    assert (sample["transcript_edited"], sample["transcript_words"]) == (clip.transcript, clip.transcript_words)
    assert clips.set_transcripts({clip.clip_id: None}) == 1
    assert not len(clips.where("transcript~rome"))


def test_word_times_fit_a_spreadsheet():
    assert cells(pa.array([[{"word": "né", "start_s": 0.5}], None])).to_pylist() == [
        '[{"word": "né", "start_s": 0.5}]',
        None,
    ]


@pytest.mark.long
def test_an_edit_follows_split_join_and_trim(tmp_path):
    spec = {"preset": "none", "scores": {"text": "off", "motion": "off"}, "shards": {"write": False}}
    with in_process():
        clips = clipmill.curate(video_with(MUSIC, tmp_path / "a.mp4", 4), tmp_path / "out", **spec)
    (clip,) = clips
    clips.set_transcripts({clip.clip_id: "one two three four"})  # without word times, each has a second
    first, second = clips.split_clip(clip.clip_id, 1.0)
    assert (first.transcript, second.transcript) == ("one", "two three four")
    assert clips.join_clips(first.clip_id, second.clip_id).transcript == "one two three four"
    assert clips.trim_clip(clip.clip_id, 1.0, 3.0).transcript == "two three"
    clips.undo_edit()
    assert [each.transcript for each in clips] == ["one two three four"]
