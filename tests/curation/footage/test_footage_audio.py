"""A clip has the audio that a player plays, in sync even for readers that ignore its timestamps."""

import io
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest

from curation.clips.clip import Stretch
from tests.curation.clips.deliveries import retimed
from tests.curation.footage.footage_videos import X264, curated, ffmpeg, joined
from tests.sweeps import sweep

VIDEO = "-f lavfi -i testsrc2=s=64x48:r=25:d=3"
BEEPS = "-f lavfi -i aevalsrc='0.5*sin(2*PI*1000*t)*between(mod(t,1),0.5,0.58)':s=48000:d=3"


def beeps_s(data: Any) -> list[float]:
    """When the beeps begin if the samples are played one after another."""
    with av.open(io.BytesIO(bytes(data))) as container:
        frames = list(container.decode(audio=0))
    loud = np.flatnonzero(np.abs(np.concatenate([each.to_ndarray()[0] for each in frames])) > 0.1)
    rate = frames[0].sample_rate
    return (loud[np.diff(loud, prepend=-rate) > rate / 5] / rate + frames[0].time).tolist()


@sweep(
    {
        "codec, name": [
            ("aac", "a.mkv"),
            ("aac", "a.mp4"),
            ("libmp3lame", "a.mkv"),
            ("libopus", "a.mkv"),
            ("libopus", "a.mp4"),
            ("ac3", "a.ts"),
        ],
        "packets": [1, 12],
    }
)
def test_lost_packets_become_silence(tmp_path: Path, codec: str, name: str, packets: int) -> None:
    source = f"{VIDEO} {BEEPS} {X264} -c:a {codec} -pes_payload_size 0"
    drop = f"noise=drop=between(n\\,32\\,{31 + packets})"
    (whole,), _ = curated(ffmpeg(source, tmp_path / f"whole{name}"))
    (clip,), _ = curated(ffmpeg(f"{source} -bsf:a {drop}", tmp_path / name))
    assert beeps_s((tmp_path / name).read_bytes())[1] < beeps_s((tmp_path / f"whole{name}").read_bytes())[1] - 0.019
    (exported,) = retimed(bytes(clip.data), [Stretch(0, 48)], rate_fps=16, size=(64, 48), sound=True)
    for data in (whole.data, clip.data, exported):
        assert beeps_s(data) == pytest.approx([0.5, 1.5, 2.5], abs=0.02)


def test_the_uneven_timestamps_of_vorbis_cause_no_clicks(tmp_path: Path) -> None:
    """Its beeps make the encoder switch between long and short blocks."""
    tone = BEEPS.replace("='", "='0.05*sin(2*PI*200*t)+")
    (clip,), _ = curated(ffmpeg(f"{VIDEO} {tone} {X264} -c:a libvorbis", tmp_path / "a.mkv"))
    with av.open(io.BytesIO(bytes(clip.data))) as container:
        samples = np.concatenate([each.to_ndarray()[0] for each in container.decode(audio=0)])
    periods = samples[4800:139200].reshape(-1, 240)
    assert periods.std(axis=1).min() > 0.025, "no silence was inserted"


def test_the_default_track_is_taken(tmp_path: Path) -> None:
    tracks = "-f lavfi -t 3 -i anullsrc -map 0:v -map 2:a -map 1:a -disposition:a:0 comment -disposition:a:1 default"
    (clip,), _ = curated(ffmpeg(f"{VIDEO} {BEEPS} {tracks} {X264} -c:a aac", tmp_path / "a.mkv"))
    assert beeps_s(clip.data) == pytest.approx([0.5, 1.5, 2.5], abs=0.02)


@pytest.mark.parametrize("offset_s", [0, 100])
@pytest.mark.parametrize("codec", ["aac", "mp2"])
def test_audio_follows_the_video_across_a_jump_of_the_clock(tmp_path: Path, codec: str, offset_s: int) -> None:
    """The first recording's audio outlasts its video."""
    first = ffmpeg(f"{VIDEO[:-1]}2.2 {BEEPS} {X264} -c:a {codec} -output_ts_offset 9", tmp_path / "first.ts")
    second = ffmpeg(f"{VIDEO} {BEEPS} {X264} -bf 2 -c:a {codec} -output_ts_offset {offset_s}", tmp_path / "second.ts")
    clips, _ = curated(joined(tmp_path / "a.ts", first, second))
    assert beeps_s(clips[0].data) == pytest.approx([0.5, 1.5], abs=0.02)
    assert beeps_s(clips[1].data) == pytest.approx([0.5, 1.5, 2.5], abs=0.02)
