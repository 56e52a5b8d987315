"""Sound that changes its format on the way, and sound that fails: the picture is never lost to it."""

import io
import subprocess
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest

from curation.clips import assemble
from curation.clips.clip import EncodedClip, Mode
from curation.clips.cut import cut_clips
from curation.clips.sound import SoundReader
from curation.video.info import VideoInfo
from curation.video.probe import probe
from tests.curation.clips.clip_films import SIZE
from tests.curation.clips.clip_proof import span
from tests.media import Join, Shot, make_film


def _broadcast(folder: Path, codec: str) -> VideoInfo:
    """Four seconds of film with a tone: 48 kHz stereo, and from half-way on mono, of another rate where codecs may."""
    picture, path = folder / "picture.mp4", folder / "film.ts"
    make_film(picture, [Shot("bunny", 100)], size=(130, 74))
    parts = b""
    for start, channels, rate in ((0, 2, 48000), (2, 1, 48000 if codec == "mp2" else 44100)):
        part = folder / "part.ts"
        source = f"-ss {start} -t 2 -i {picture} -f lavfi -i sine=r={rate}:d=2"
        target = f"-c:v libx264 -bf 0 -c:a {codec} -ac {channels} -output_ts_offset {start} {part}"
        command = f"-v error -y {source} {target}"
        subprocess.run(["ffmpeg", *command.split()], check=True)
        parts += part.read_bytes()
    path.write_bytes(parts)
    return probe(path)


def _heard(clip: EncodedClip) -> tuple[str, np.ndarray, set[tuple[int, int]]]:
    """(codec, samples of the first channel, every rate and number of channels) of a clip's sound."""
    with av.open(io.BytesIO(clip.data)) as container:
        frames = list(container.decode(audio=0))
        samples = np.concatenate([frame.to_ndarray()[0] for frame in frames])
        formats = {(frame.sample_rate, frame.layout.nb_channels) for frame in frames}
        return container.streams.audio[0].codec_context.name, samples, formats


@pytest.mark.parametrize("codec", ["mp2", pytest.param("aac", marks=pytest.mark.long), "ac3"])
def test_sound_that_changes_its_format_is_heard_in_one_in_every_clip(tmp_path: Path, codec: str) -> None:
    info = _broadcast(tmp_path, codec)
    assert info.frames == 100
    before, across, after = cut_clips(info, [span(info, 0, 35), span(info, 35, 65, 1), span(info, 65, 100, 2)])
    copied = "aac" if codec == "mp2" else codec
    second = 48000 if codec == "mp2" else 44100
    for clip, name, form in [(before, copied, (48000, 2)), (across, "aac", (48000, 2)), (after, copied, (second, 1))]:
        assert isinstance(clip, EncodedClip), clip
        assert clip.has_audio
        made, samples, formats = _heard(clip)
        assert (made, formats) == (name, {form})
        whole = samples[: len(samples) // 2400 * 2400].reshape(-1, 2400)
        assert len(samples) / form[0] > clip.frames / 25 - 0.15
        assert np.sqrt((whole[2:-2] ** 2).mean(axis=1)).min() > 0.02, "there is a gap in the tone"


def _film(folder: Path) -> VideoInfo:
    make_film(folder / "film.mp4", [Shot("bunny", 40)], size=(130, 74), audio_s=1.6)
    return probe(folder / "film.mp4")


def test_sound_that_cannot_be_had_costs_no_picture(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    info = _film(tmp_path)

    def fails(*_: Any) -> None:
        raise ValueError("no such sound")

    monkeypatch.setattr(SoundReader, "between", fails)
    (clip,) = cut_clips(info, [span(info, 5, 35)])
    assert isinstance(clip, EncodedClip), clip
    assert (clip.frames, clip.has_audio) == (30, False)
    assert "film.mp4: the clip of frames 5 to 35 has no audio (no such sound)" in caplog.text


def test_sound_that_cannot_be_written_costs_no_picture(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    info = _film(tmp_path)
    write = assemble.write_mp4

    def refusing(video: Any, sound: Any) -> bytes:
        data = write(video, sound)
        if sound is not None:
            raise av.error.ArgumentError(22, "Invalid argument", "<none>")
        return data

    monkeypatch.setattr(assemble, "write_mp4", refusing)
    (clip,) = cut_clips(info, [span(info, 5, 35)])
    assert isinstance(clip, EncodedClip), clip
    with av.open(io.BytesIO(clip.data)) as container:
        assert [stream.type for stream in container.streams] == ["video"]
        assert len(list(container.decode(video=0))) == 30
    assert not clip.has_audio
    assert "has no audio" in caplog.text


@pytest.mark.parametrize("mode", ["smart", "exact"])
@pytest.mark.parametrize("sound", ["ac3", "aac"])
def test_avi_sound_whose_packets_share_ticks_is_copied(tmp_path: Path, mode: Mode, sound: str) -> None:
    film_path, path = tmp_path / "a.mkv", tmp_path / "a.avi"
    make_film(film_path, [Shot("bunny", 130), Shot("bikes.3", 120)], [Join()], size=SIZE, audio_s=10.0)
    command = ["ffmpeg", "-v", "error", "-i", str(film_path), "-c:v", "mpeg4", "-q:v", "4"]
    subprocess.run([*command, "-bf", "0", "-g", "60", "-c:a", sound, str(path)], check=True)
    info = probe(path)
    for clip in cut_clips(info, [span(info, a, a + 33) for a in range(0, 231, 33)], mode=mode):
        assert isinstance(clip, EncodedClip), clip
        with av.open(io.BytesIO(clip.data)) as container:
            heard = sum(packet.duration or 0 for packet in container.demux(audio=0))
            base = container.streams.audio[0].time_base
        assert base is not None
        assert float(heard * base) > 33 / 25 - 0.1


def test_sound_that_mp4_cannot_carry_is_re_encoded_in_step(tmp_path: Path) -> None:
    """A click in uncompressed sound stays within one audio frame of its place."""
    path = tmp_path / "film.mkv"
    labels = make_film(tmp_path / "silent.mp4", [Shot("bunny", 75)], size=SIZE, gop=25)
    click_s = 1.7
    with av.open(str(labels.path)) as source, av.open(str(path), "w") as out:
        video = out.add_stream_from_template(source.streams.video[0])
        sound = out.add_stream("pcm_s16le", rate=44100, layout="mono")
        for packet in source.demux(video=0):
            if packet.size:
                packet.stream = video
                out.mux(packet)
        samples = np.zeros((1, 3 * 44100), dtype=np.int16)
        samples[:, round(click_s * 44100) : round(click_s * 44100) + 40] = 20000
        for at in range(0, samples.shape[1], 1000):
            frame = av.AudioFrame.from_ndarray(samples[:, at : at + 1000], "s16", "mono")
            frame.sample_rate, frame.pts, frame.time_base = 44100, at, Fraction(1, 44100)
            out.mux(sound.encode(frame))
        out.mux(sound.encode(None))
    info = probe(path)
    (clip,) = cut_clips(info, [span(info, 30, 70)])
    assert isinstance(clip, EncodedClip)
    with av.open(io.BytesIO(clip.data)) as container:
        stream = container.streams.audio[0]
        assert stream.codec_context.name == "aac"
        heard, begin = [], None
        for frame in container.decode(stream):
            begin = frame.time if begin is None else begin
            heard.append(frame.to_ndarray()[0])
    wave = np.abs(np.concatenate(heard))
    assert begin is not None
    assert begin + int(np.argmax(wave)) / 44100 == pytest.approx(click_s - 30 / 25, abs=0.005)
    assert len(wave) / 44100 <= 40 / 25 + 1024 / 44100
