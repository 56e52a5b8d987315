"""An even pan stays even at another frame rate, also when the source repeats frames."""

import io
from itertools import pairwise

import av
import cv2
import numpy as np
import pytest

from curation.clips._delivered_frames import positions
from curation.clips.clip import Stretch
from tests.curation.clips.deliveries import retimed

SIZE, SPEED_PX = (192, 96), 120


def pan(captured_fps: int, stored_fps: int) -> bytes:
    noise = np.random.default_rng(0).integers(0, 255, (12, 70, 3), np.uint8)
    scene = cv2.resize(noise, None, fx=8, fy=8, interpolation=cv2.INTER_CUBIC)
    buffer = io.BytesIO()
    with av.open(buffer, "w", format="mp4") as out:
        stream = out.add_stream("libx264", rate=stored_fps, options={"preset": "veryfast", "crf": "18"})
        stream.width, stream.height = SIZE
        for number in range(2 * stored_fps):
            left = number * captured_fps // stored_fps * SPEED_PX // captured_fps
            out.mux(stream.encode(av.VideoFrame.from_ndarray(scene[:, left : left + SIZE[0]].copy(), "rgb24")))
        out.mux(stream.encode())
    return buffer.getvalue()


def steps_px(clip: bytes) -> np.ndarray:
    """The horizontal shift from each frame to the next, by block matching in quarter pixels."""
    with av.open(io.BytesIO(clip)) as video:
        frames = [cv2.resize(each.to_ndarray(format="gray"), None, fx=4, fy=1) for each in video.decode(video=0)]
    errors = [[cv2.norm(a[:, 100 + k : k - 200], b[:, 100:-200]) for k in range(100)] for a, b in pairwise(frames)]
    return np.argmin(errors, axis=1) / 4


@pytest.mark.parametrize("rates", [(24, 24), (30, 30), (12, 12), (24, 30), (24, 60), (12, 24)])
def test_an_even_pan_moves_by_equal_steps(rates: tuple[int, int]) -> None:
    nearest, even = (
        steps_px(*retimed(pan(*rates), [Stretch(1, 29)], rate_fps=16, size=SIZE, sound=False, even_motion=option))
        for option in (False, True)
    )
    assert np.ptp(nearest) >= 4
    assert even == pytest.approx(SPEED_PX / 16, abs=0.75)


@pytest.mark.parametrize(("source_fps", "step"), [(24, 1), (24000 / 1001, 1), (48, 2)])
def test_frames_that_are_even_already_are_not_interpolated(source_fps: float, step: int) -> None:
    assert positions(np.arange(300) / source_fps, np.arange(121) / 24).tolist() == list(range(0, 121 * step, step))
