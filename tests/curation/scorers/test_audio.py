"""Audio for scorers; loudness, silence and clipping."""

import io

import av
import numpy as np
import pytest

from curation.scorers.audio.scorer import Levels
from curation.scoring.custom import Packed, ScorerError, scorer
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task
from curation.scoring.runner import in_this_process
from curation.scoring.scorer import Audio, Context
from tests.curation.footage.footage_videos import curated
from tests.media.sounds import MUSIC, SENTENCES, SILENCE, ffmpeg_loudness, speech, video_with


def scored(data, by=None, duration_s=3.0):
    by = Packed(by) if by else Levels()
    clip = FinishedClip({"duration_s": duration_s}, data, b"")
    in_this_process(Task(by, tuple(by.columns), {}), Context(), {}).run([clip])
    return clip.row


@pytest.mark.parametrize(
    ("audio", "options"),
    [
        (speech(SENTENCES[0]), "-ar 8000"),
        (MUSIC, "-ac 2 -c:a libopus"),
        (MUSIC + ",volume='if(lt(t,1.5),0.02,1)':eval=frame", "-ac 2"),  # the relative gate
        (MUSIC + ",pan=5.1|c0=0.2*c0|c3=c0|c4=0.5*c0", "-c:a ac3"),  # LFE does not count, surround counts more
        (MUSIC + ",pan=7.1|c2=0.2*c0|c3=c0|c7=0.5*c0", ""),
        ("anoisesrc=r=96000:c=brown:seed=1", ""),
    ],
)
def test_loudness_is_ffmpegs(tmp_path, audio, options):
    (clip,), _ = curated(video_with(audio, tmp_path / "a.mp4", options=options), motion=True, columns=["loudness"])
    assert clip.row["loudness"] == pytest.approx(ffmpeg_loudness(bytes(clip.data)), abs=0.3)


def test_no_audio_silence_and_damage_stay_apart(tmp_path):
    none = scored(video_with(None, tmp_path / "none.mp4").read_bytes())
    assert (none.get("loudness"), none["loudness_error"], none["silence_error"]) == (None, "no_audio", "no_audio")
    silent = scored(video_with(SILENCE, tmp_path / "silent.mp4").read_bytes())
    assert (silent["loudness"], silent["silence"], silent["clipping"]) == (-70, 1, 0)
    data = bytearray(video_with(MUSIC, tmp_path / "music.mp4").read_bytes())
    with av.open(io.BytesIO(data)) as container:
        for packet in list(container.demux(audio=0))[20:60]:
            data[packet.pos : packet.pos + packet.size] = b"\x47" * packet.size
    damaged = scored(bytes(data))
    assert (damaged.get("silence"), damaged["silence_error"]) == (None, "damaged_audio")


@pytest.mark.parametrize("audio", ["sine=d=1,apad", "sine=d=1", "sine=d=1,apad,dcshift=0.1", "sine,adelay=2000"])
def test_silence_counts_what_is_quiet_or_missing(tmp_path, audio):
    video = video_with(audio, tmp_path / "a.mp4", options="-c:a alac")
    assert scored(video.read_bytes())["silence"] == pytest.approx(2 / 3, abs=0.08)


@pytest.mark.parametrize(("gain", "clipped"), [(0.8, 0), (2, 2 / 3)])
def test_clipping_survives_a_lossy_codec(tmp_path, gain, clipped):
    audio = f"aevalsrc='clip({gain}*sin(2*PI*100*t),-1,1)|0':s=48000"
    assert scored(video_with(audio, tmp_path / "a.mp4").read_bytes())["clipping"] == pytest.approx(clipped, abs=0.1)


def test_a_users_scorer_gets_the_audio_that_it_asks_for(tmp_path):
    def pitch(audio, sample_rate):
        hertz = np.abs(np.fft.rfft(audio[0])).argmax() * sample_rate / audio.shape[1]
        return [hertz, len(audio), sample_rate]

    data = video_with("sine=440:r=48000", tmp_path / "a.mp4", options="-ac 2").read_bytes()
    assert scored(data, scorer(kind="vector")(pitch))["pitch"] == pytest.approx([440, 2, 48000], abs=1)
    reduced = scorer(kind="vector", audio=Audio(8000, mono=True))(pitch)
    assert scored(data, reduced)["pitch"] == pytest.approx([440, 1, 8000], abs=1)
    assert scored(video_with(None, tmp_path / "b.mp4").read_bytes(), reduced)["pitch_error"] == "no_audio"
    with pytest.raises(ScorerError, match=r"audio must be a clipmill\.Audio"):
        Packed(scorer(audio=True)(pitch))
    with pytest.raises(ValueError, match="sample_rate"):
        Audio(0)


def test_a_parameter_with_a_default_keeps_it():
    @scorer
    def rate(data, sample_rate=123):
        return sample_rate

    assert scored(b"no video", rate)["rate"] == 123
