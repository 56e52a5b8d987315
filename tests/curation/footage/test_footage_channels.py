"""Any channel layout is read, and mixed without overload or cancellation."""

import numpy as np
import pytest

from curation.clips.delivery import OutputFormat, plan_delivery
from curation.clips.render import render
from curation.scorers.speech.silero import RATE
from curation.video.audio import clip_audio
from curation.weights.registry import choose, load
from tests.curation.footage.footage_videos import X264, curated, ffmpeg
from tests.media.sounds import SENTENCES, speech, video_with

VIDEO = "-f lavfi -i testsrc2=s=64x48:r=25:d=1"


def tone_in(layout, channels, level=0.2):
    routes = "|".join(f"c{each}=c0" for each in channels)
    return f"-f lavfi -i aevalsrc={level}*sin(2*PI*90*t):s=48000:d=1,pan={layout}|{routes}"


def peaks(data):
    return np.abs(clip_audio(bytes(data)).values[:, 4800:-4800]).max(axis=1).tolist()


@pytest.mark.parametrize(
    ("layout", "channel", "codec", "name", "expected"),
    [
        ("7.1", 2, "pcm_s24le", "a.mov", [0.14, 0.14]),  # its custom order corrupted the heap in PyAV 18.1.0
        ("7.1", 6, "pcm_s16be", "a.mov", [0.14, 0]),
        ("6.1", 1, "pcm_s16le", "a.mov", [0, 0.2]),
        ("5.1", 2, "pcm_s16le", "a.mkv", [0.14, 0.14]),
        ("3c", 2, "pcm_s16le", "a.mkv", [0.2, 0]),
        ("hexadecagonal", 9, "pcm_s16le", "a.mkv", [0, 0.2]),
        ("hexadecagonal", 0, "pcm_s16le", "a.mov", [0.2, 0]),
        ("downmix", 1, "pcm_s16le", "a.mov", [0, 0.2]),
        ("FL", 0, "pcm_s16le", "a.mov", [0.2]),
    ],
)
def test_each_channel_of_any_layout_reaches_its_side(tmp_path, layout, channel, codec, name, expected):
    (clip,), _ = curated(ffmpeg(f"{VIDEO} {tone_in(layout, [channel])} {X264} -c:a {codec}", tmp_path / name))
    assert peaks(clip.data) == pytest.approx(expected, abs=0.02)
    assert np.abs(clip_audio(bytes(clip.data), RATE, mono=True).values).max() > 0.05


@pytest.mark.parametrize(("layout", "codec"), [("5.1(side)", "dca -strict -2"), ("5.1(side)", "ac3"), ("7.1", "flac")])
def test_a_downmix_stays_within_full_scale(tmp_path, layout, codec):
    loud = tone_in(layout, [0, 1, 2, 4, 5], level=0.7)
    (clip,), _ = curated(ffmpeg(f"{VIDEO} {loud} {X264} -c:a {codec}", tmp_path / "a.mkv"))
    exported = render(bytes(clip.data), plan_delivery(clip.row, None, OutputFormat(fps=16)))
    assert all(0.7 < peak < 0.89 for peak in peaks(exported))
    assert np.abs(clip_audio(bytes(clip.data)).values).max() < 1


@pytest.mark.parametrize(
    "inverted",
    ["stereo|c0=c0|c1=-1*c0", "stereo|c0=-0.8*c0|c1=c0", pytest.param("5.1|FL=c0|FR=-1*c0", marks=pytest.mark.long)],
)
def test_opposite_polarity_does_not_hide_speech(tmp_path, inverted):
    detector = load(choose("off", {"speech": {"implementation": "silero_vad"}})["speech"])
    found = []
    for routes in (inverted.replace("-", ""), inverted):
        data = video_with(f"{speech(SENTENCES[0])},pan={routes}", tmp_path / "a.mp4", 4).read_bytes()
        found.append(detector.speech_times(clip_audio(data, RATE, mono=True).values[0]))
    assert found[0]
    assert np.array(found[1]) == pytest.approx(np.array(found[0]), abs=0.1)
