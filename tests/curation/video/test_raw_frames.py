"""A frame's planes as arrays."""

import av
import numpy as np
import pytest

from curation.video.raw_frames import Filter, stored_planes
from curation.video.telecine import Weaver

pytestmark = pytest.mark.quick


def decoded_noise(pixel_format):
    """A decoder's own frame, whose memory ends soon after its last row."""
    noise = np.random.default_rng(0).integers(0, 256, (64, 720, 3), np.uint8)
    encoder = av.CodecContext.create("libx265", "w")
    encoder.width, encoder.height, encoder.pix_fmt, encoder.framerate = 720, 64, pixel_format, 25
    encoder.options = {"preset": "ultrafast", "x265-params": "log-level=none"}
    (packet,) = *encoder.encode(av.VideoFrame.from_ndarray(noise).reformat(format=pixel_format)), *encoder.encode(None)
    decoder = av.CodecContext.create("hevc", "r")
    (frame,) = *decoder.decode(packet), *decoder.decode(None)
    return frame


def right_part(frame, left):
    (part,) = Filter(frame, "crop", f"{frame.width - left}:{frame.height}:{left}:0").push(frame)
    return part


@pytest.mark.parametrize("pixel_format", ["yuv420p", "yuv420p10le"])
@pytest.mark.parametrize("left", [2, 120, 400])
def test_a_frame_that_is_cropped_on_the_left_has_its_planes(pixel_format, left):
    frame = decoded_noise(pixel_format)
    (wholes, _), (parts, _) = stored_planes(frame), stored_planes(right_part(frame, left))
    for whole, part, columns in zip(wholes, parts, (left, left // 2, left // 2), strict=True):
        assert np.array_equal(part, whole[:, columns:])


def test_fields_of_frames_that_are_cropped_on_the_left_are_woven():
    weaver, before = Weaver("top"), right_part(decoded_noise("yuv420p"), 400)
    black = av.VideoFrame.from_ndarray(np.zeros((96, 320), np.uint8), "yuv420p")
    weaver.push(0, before, split=False)
    woven = stored_planes(weaver.push(1, black, split=True))[0][0]
    assert np.array_equal(woven[1::2], stored_planes(before)[0][0][1::2])
    assert not woven[::2].any()
