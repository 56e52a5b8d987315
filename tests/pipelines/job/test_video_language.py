"""The clips of one video get one language and script, from all of its speech."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import clipmill
from curation.dataset.schema import CLIPS
from curation.scorers.transcript.scorer import Transcript
from curation.scorers.transcript.whisper import Heard
from curation.scorers.transcript.writing import MATCHED_TO, Writing
from pipelines.catalog.dataset import Dataset
from pipelines.store.unscored import mismatched_clips
from tests.media.sounds import SENTENCES, speech, video_with
from tests.pipelines.job.in_process import in_process

CYRILLIC, LATIN, CROATIAN = ("добар дан", "sr"), ("dobar dan svima", "sr"), ("dobar dan svima", "hr")
SPEC = {"preset": "none", "scores": {"text": "off"}, "shards": {"write": False}, "clips": {"min": "1 s", "max": "3 s"}}
MODELS = {"roles": {"transcript": "whisper_base"}}


class Unsure:
    """In Whisper's place. It mistakes the first two clips, and insists on the language of the third."""

    def __init__(self):
        self.first_guesses = iter([CROATIAN, LATIN, ("good day", "en")])
        self.told = []

    def transcribe(self, samples, video):
        text, language = CYRILLIC if video else next(self.first_guesses, CYRILLIC)
        if video:
            self.told.append(video)
            text, language = ("good day", "en") if len(self.told) == 3 else CYRILLIC
        return Heard(text, language, [(word, 0.0, 0.5) for word in text.split()])


@pytest.mark.parametrize("command", ["curate", pytest.param("score", marks=pytest.mark.long)])
def test_clips_that_differ_from_their_video_are_transcribed_again_once(tmp_path, monkeypatch, caplog, command):
    model = Unsure()
    monkeypatch.setattr("curation.scoring.plan.name_of", lambda choice: choice.implementation.name)
    monkeypatch.setattr(Transcript, "load_role", lambda *_: model)
    for module in ("curate", "score"):
        monkeypatch.setattr(f"pipelines.job.{module}.check_weights", lambda *_, **__: None)
    video, out = video_with(speech(*SENTENCES * 2, pause_s=0.2), tmp_path / "a.mp4", 17), tmp_path / "out"

    @clipmill.scorer(timeout_s=None)
    def letters(transcript):
        return len(transcript)

    def run():
        if command == "curate":
            return clipmill.curate(video, out, models=MODELS, scorers=[letters], progress=False, **SPEC)
        return clipmill.score(out, models=MODELS, scorers=[letters], progress=False)

    with in_process():
        if command == "score":
            clipmill.curate(video, out, models={"roles": {"speech": "silero_vad"}}, progress=False, **SPEC)
        run()
        run()
    assert caplog.text.count("keep another language") == 1
    assert model.told == [Writing("sr", "Cyrillic")] * 3
    clips = Dataset(out).clips().to_pylist()
    written = [(clip["transcript"], clip["transcript_language"]) for clip in clips]
    assert written == [CYRILLIC, CYRILLIC, ("good day", "en"), *[CYRILLIC] * (len(clips) - 3)]
    assert [clip["letters"] for clip in clips] == [len(text) for text, _ in written]


def test_each_video_is_judged_by_its_own_seconds_of_speech_also_across_files(tmp_path):
    spoken = [("a", CROATIAN, 1), ("a", CROATIAN, 1), ("a", CYRILLIC, 3), ("b", LATIN, 1), ("c", CROATIAN, 1)]
    rows = [
        {"clip_id": str(number), "source_id": video, "transcript": text, "transcript_language": language}
        | {"duration_s": seconds, "speech": 1, "transcript_model": "m"}
        for number, (video, (text, language), seconds) in enumerate(spoken)
    ]
    (tmp_path / "clips").mkdir()
    for number, some in enumerate((rows[:2], rows[2:])):
        pq.write_table(pa.Table.from_pylist(some, CLIPS), tmp_path / f"clips/part-0000{number}.parquet")
    found = mismatched_clips(Dataset(tmp_path), "m")
    assert found.to_pydict() == {"clip_id": ["0", "1"], MATCHED_TO: ["sr Cyrillic"] * 2}
    assert not mismatched_clips(Dataset(tmp_path), "another model").num_rows
