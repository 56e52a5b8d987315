"""Pieces at another frame rate show what the clip shows at their time, have just their frames, and keep the sound."""

import io
from fractions import Fraction

import av
import numpy as np
import pytest

from curation.clips.clip import Stretch
from curation.errors import CannotDecode
from tests.curation.clips.deliveries import retimed


def clip(times_ms: list[int], *, size: tuple[int, int] = (64, 48), sound: bool = False) -> bytes:
    """Frame k, shown from `times_ms[k]` on, is a grey of 16 + 4 k."""
    buffer = io.BytesIO()
    with av.open(buffer, "w", format="mp4") as out:
        stream = out.add_stream("libx264", rate=25, options={"crf": "1", "bf": "0"})
        stream.width, stream.height, stream.pix_fmt = *size, "yuv420p"
        stream.codec_context.time_base = Fraction(1, 1000)
        heard = out.add_stream("aac", rate=48000, layout="mono") if sound else None
        for number, at in enumerate(times_ms):
            picture = np.full((size[1] * 3 // 2, size[0]), 128, np.uint8)
            picture[: size[1]] = 16 + 4 * number
            frame = av.VideoFrame.from_ndarray(picture, "yuv420p")
            frame.pts, frame.time_base = at, Fraction(1, 1000)
            out.mux(stream.encode(frame))
        out.mux(stream.encode())
        if heard is not None:
            for at in range(0, times_ms[-1] * 48, 1024):
                tone = np.sin(np.arange(at, at + 1024) / 20).astype(np.float32)[None] / 2
                audio = av.AudioFrame.from_ndarray(tone, "fltp", "mono")
                audio.sample_rate, audio.pts, audio.time_base = 48000, at, Fraction(1, 48000)
                out.mux(heard.encode(audio))
            out.mux(heard.encode())
    return buffer.getvalue()


def greys(piece: bytes) -> list[int]:
    """Which frames of `clip` the piece shows."""
    with av.open(io.BytesIO(piece)) as film:
        means = [frame.to_ndarray(format="yuv420p")[:32].mean() for frame in film.decode(video=0)]
    return [round((mean - 16) / 4) for mean in means]


def test_a_clip_of_the_wanted_rate_keeps_every_frame_though_its_times_are_rounded() -> None:
    times = [round(1000 * k / 24) for k in range(30)]
    pieces = list(retimed(clip(times), [Stretch(0, 17), Stretch(17, 13)], rate_fps=24, size=(64, 48), sound=True))
    assert greys(pieces[0]) + greys(pieces[1]) == list(range(30))


def test_frames_of_a_variable_rate_are_chosen_by_the_time_at_which_they_are_shown() -> None:
    times = [0, 40, 80, 500, 540, 1000, 1040]  # two stills, of 420 and 460 ms
    (piece,) = retimed(clip(times), [Stretch(0, 10)], rate_fps=10, size=(64, 48), sound=False)
    assert greys(piece) == [max(k for k, at in enumerate(times) if at <= 100 * n + 50) for n in range(10)]


def test_a_piece_says_its_rate_and_size_and_has_its_part_of_the_sound() -> None:
    data = clip([40 * k for k in range(50)], size=(128, 64), sound=True)
    _, piece = retimed(data, [Stretch(0, 9), Stretch(9, 17)], rate_fps=16, size=(64, 48), sound=True)
    with av.open(io.BytesIO(piece)) as film:
        video, audio = film.streams.video[0], film.streams.audio[0]
        assert (video.frames, video.average_rate, video.width, video.height) == (17, 16, 64, 48)
        samples = sum(frame.samples for frame in film.decode(audio))
    assert samples / 48000 == pytest.approx(17 / 16, abs=0.05)
    (mute,) = retimed(data, [Stretch(0, 9)], rate_fps=16, size=(64, 48), sound=False)
    with av.open(io.BytesIO(mute)) as film:
        assert not film.streams.audio


def test_what_cannot_be_decoded_is_no_piece() -> None:
    data = clip([40 * k for k in range(50)])
    with pytest.raises(CannotDecode):
        list(retimed(data[: len(data) // 3], [Stretch(0, 9)], rate_fps=16, size=(64, 48), sound=False))
