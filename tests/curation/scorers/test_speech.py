"""Speech detection, splitting in pauses, and what the transcript's model gets to hear."""

import itertools
from types import SimpleNamespace

import numpy as np
import pytest

from curation.errors import CannotScore
from curation.scorers.built_in import SCORERS
from curation.scorers.transcript.whisper import Heard, Whisper, _Decoded
from curation.scorers.transcript.writing import Writing, clip_transcript, language_name, words_between
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import plan
from curation.scoring.runner import in_this_process
from curation.scoring.scorer import Context
from curation.video.audio import clip_audio
from curation.weights.registry import check, choose
from curation.weights.remote import HubWeights, LocalWeights
from tests.curation.footage.footage_videos import curated
from tests.media.sounds import MUSIC, SENTENCES, SILENCE, speech, video_with

CHOICES = choose("off", {"transcript": {"implementation": "whisper_base"}})


class Listener:
    """In Whisper's place: it notes how long it listened, and hears one word in each second."""

    def __init__(self):
        self.heard_s = []

    def transcribe(self, samples, video):
        self.heard_s.append(len(samples) / 16000)
        words = [("la", start, start + 1) for start in range(int(self.heard_s[-1]))]
        return Heard(" ".join(word for word, *_ in words), "en", words)


@pytest.fixture
def listen(tmp_path, monkeypatch):
    monkeypatch.setattr("curation.scoring.plan.name_of", lambda choice: choice.implementation.name)

    def run(audio, seconds):
        models = {"transcript": Listener()}
        clip = FinishedClip({"duration_s": seconds}, video_with(audio, tmp_path / "a.mp4", seconds).read_bytes(), b"")
        for task in plan(SCORERS, CHOICES, motion=False):
            in_this_process(task, Context(), models).run([clip])
        return clip.row, models["transcript"].heard_s

    return run


@pytest.mark.parametrize("audio", [MUSIC, SILENCE, "anoisesrc=a=0.2:seed=1"])
def test_the_model_never_hears_music_or_silence(listen, audio):
    row, heard_s = listen(audio, 6)
    assert (row["speech"], row["speech_times"], heard_s) == (0, [], [])
    assert (row["transcript"], row["transcript_language"], row["transcript_words"]) == ("", None, [])


def test_without_audio_there_is_a_reason_and_no_text(listen):
    row, _ = listen(None, 2)
    assert (row["speech_error"], row["transcript_error"], row.get("transcript")) == ("no_audio", "no_audio", None)


def test_the_model_hears_only_the_speech_and_words_get_the_clips_times(listen):
    row, (heard_s,) = listen(speech(*SENTENCES[:2], pause_s=5) + ",adelay=3000", 16)
    first, second = row["speech_times"]
    assert first["start_s"] == pytest.approx(3.2, abs=0.2)
    assert second["start_s"] - first["end_s"] == pytest.approx(5.3, abs=0.4)
    assert 0.3 < row["speech"] < 0.45
    assert heard_s == pytest.approx(16 * row["speech"] + 1.6, abs=0.1)
    spans = [[s for s in (first, second) if s["start_s"] - 0.01 <= w["start_s"] <= w["end_s"] <= s["end_s"] + 0.01]
             for w in row["transcript_words"]]  # fmt: skip
    assert [each for (each,), _ in itertools.groupby(spans)] == [first, second]


def test_a_long_clip_is_heard_in_windows(listen):
    row, heard_s = listen(speech(*SENTENCES * 3), 36)
    assert len(heard_s) == 2
    assert max(heard_s) <= 30
    assert row["transcript_words"][-1]["end_s"] > 30


def level_at_splits(path, clips):
    samples = clip_audio(path.read_bytes(), 16000, mono=True).values[0]
    splits = [round(clip.row["start_s"] * 16000) for clip in clips[1:]]
    return max(np.abs(samples[at - 800 : at + 800]).max() for at in splits)


@pytest.mark.long
@pytest.mark.parametrize("name", ["a.mp4", "starts_late.ts"])
def test_long_shots_are_split_in_pauses(tmp_path, name):
    audio, lengths = speech(*SENTENCES, *SENTENCES[:2], pause_s=0.3), {"min_s": 2.0, "max_s": 6.0}
    original, path = video_with(audio, tmp_path / "original.mp4", 17), video_with(audio, tmp_path / name, 17)
    assert level_at_splits(original, curated(path, **lengths)[0]) > 0.1
    clips, row = curated(path, **lengths, speech=CHOICES["speech"])
    assert level_at_splits(original, clips) < 0.02
    assert all(2 <= clip.row["duration_s"] <= 6 for clip in clips)
    assert row["kept_s"] == pytest.approx(17)


@pytest.mark.parametrize("audio", [None, MUSIC])
def test_shots_without_speech_are_split_evenly(tmp_path, audio):
    clips, _ = curated(video_with(audio, tmp_path / "a.mp4", 6), max_s=2.5, speech=CHOICES["speech"])
    assert [clip.row["frames"] for clip in clips] == [50, 50, 50]


def test_any_whisper_can_be_named(tmp_path):
    by_name = choose("off", {"transcript": {"weights": "owner/whisper-x", "revision": "v2"}})
    (weights,) = by_name["transcript"].weights
    assert (type(weights), weights.repo, weights.revision) == (HubWeights, "owner/whisper-x", "v2")
    assert "name a folder in models.roles.transcript" in check(by_name)[0].problem
    in_folder = choose("off", {"transcript": {"weights": str(tmp_path)}})
    assert isinstance(in_folder["transcript"].weights[0], LocalWeights)
    assert "holds no config.json" in check(in_folder)[0].problem
    with pytest.raises(ValueError, match="speech cannot be off"):
        choose("off", {"transcript": {"implementation": "whisper_base"}, "speech": {"implementation": "off"}})


def row_of(words, joint=" "):
    timed = [{"word": word, "start_s": 1.0 + k, "end_s": 2.0 + k} for k, word in enumerate(words)]
    return {"transcript": joint.join(words), "transcript_words": timed, "transcript_language": "zh", "duration_s": 6.0}


@pytest.mark.parametrize(
    ("edited", "first", "second"),
    [
        (None, "Hi, I", "am Bob."),
        ("Hi! I am Rob Smith.", "Hi! I", "am Rob Smith."),
        ("Oh hi, I Bob. Bye", "Oh hi, I", "Bob. Bye"),
        ("", "", ""),
    ],
)
def test_words_of_a_time_range_follow_an_edit(edited, first, second):
    row = row_of(["Hi,", "I", "am", "Bob."]) | {"transcript_edited": edited}
    assert (words_between(row, 0, 3), words_between(row, 3, 6)) == (first, second)
    assert words_between(row, 0, 6) == clip_transcript(row)


def test_text_without_spaces_gets_none():
    row = row_of(["你", "好，", "世", "界"], joint="")
    assert (words_between(row, 0, 3), words_between(row, 3, 6), language_name(row)) == ("你好，", "世界", "Chinese")


def test_a_text_that_the_decoder_cannot_hold_is_heard_in_parts_or_not_stored(monkeypatch):
    """In the model's place: one that is cut off above 8 s and takes less for Tamil, then one that always is cut off."""
    whisper, samples = Whisper.__new__(Whisper), np.ones(12 * 16000, np.float32)
    samples[5 * 16000 : 5 * 16000 + 1600] = 0

    def heard(options, writing):
        return Heard("la", writing.language, [("la", 0, 1)]) if options["seconds"] < 8 else None

    monkeypatch.setattr(whisper, "_encoded", lambda some: {"seconds": len(some) / 16000})
    monkeypatch.setattr(whisper, "_language_probabilities", lambda some: {"te" if some["seconds"] > 8 else "ta": 1})
    monkeypatch.setattr(whisper, "_heard", heard)
    assert whisper.transcribe(samples) == Heard("la la", "te", [("la", 0, 1), ("la", 5.05, 6.05)])
    monkeypatch.setattr(whisper, "_heard", lambda *_: None)
    with pytest.raises(CannotScore, match="more than anybody can say"):
        whisper.transcribe(samples)


@pytest.mark.parametrize(
    ("own", "probability", "seconds", "chosen"),
    [("en", 0.6, 9, "hi"), ("en", 0.98, 3, "hi"), ("en", 0.98, 9, "en"), ("en", 0.999, 3, "en"), ("ur", 1, 9, "hi")],
)
def test_a_clip_takes_its_videos_language_unless_it_clearly_has_another(own, probability, seconds, chosen):
    whisper = hearing({own: probability, "hi": 1 - probability})
    assert whisper.transcribe(np.ones(seconds * 16000, np.float32), Writing("hi")).language == chosen


def test_a_clip_keeps_its_text_if_none_comes_in_its_videos_language():
    whisper = hearing({"en": 0.6, "hi": 0.4}, cut_off_in="hi")
    assert whisper.transcribe(np.ones(16000, np.float32), Writing("hi")).language == "en"


@pytest.mark.parametrize(
    ("attempt", "is_complete", "taken"),
    [("Добар дан.", True, True), ("Добар дан", False, False), ("Да.", True, False), ("1, 2, 3, 4.", True, False)],
)
def test_only_a_whole_text_in_the_videos_script_replaces_the_first(attempt, is_complete, taken):
    whisper, texts = Whisper.__new__(Whisper), iter([("Dobar dan.", [], True), (attempt, [], is_complete)])
    whisper._model = SimpleNamespace(generation_config=SimpleNamespace(suppress_tokens=None))
    whisper._language_tokens, whisper._vocabulary = {}, ["dan", "дан"]
    whisper._decoded = lambda options: _Decoded(*next(texts))
    assert whisper._heard({}, Writing("sr", "Cyrillic")).text == (attempt if taken else "Dobar dan.")


def hearing(probabilities, cut_off_in=None):
    """A Whisper without a network."""
    whisper = Whisper.__new__(Whisper)
    whisper._encoded, whisper._language_probabilities = lambda _: {}, lambda _: probabilities
    whisper._heard = lambda _, writing: None if writing.language == cut_off_in else Heard("la", writing.language, [])
    return whisper


@pytest.mark.parametrize(
    ("text", "language", "script"),
    [
        ("Ово је OK.", "sr", "Cyrillic"),
        ("Ovo je još bolje.", "sr", "Latin"),
        ("我们去这个学校", "zh", "Simplified"),
        ("我們用iPhone去這個學校", "zh", "Traditional"),
        ("你好", "zh", None),
        ("東京へ行きます。", "ja", "Japanese"),
        ("मैं घर जा रहा हूँ", "hi", "Devanagari"),
        ("1, 2, 3!", "en", None),
    ],
)
def test_a_text_has_the_script_of_most_of_its_letters(text, language, script):
    writing = Writing.of(text, language)
    assert writing == Writing.parse(str(writing)) == (language, script)
