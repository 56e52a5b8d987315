"""H.264 whose fields are pictures of their own. x264 cannot write that, so the tests store uncompressed macroblocks."""

from fractions import Fraction

import av
import cv2
import numpy as np
import pytest

import clipmill
from curation.video.decode import decode
from curation.video.probe import probe
from tests.media import film_frames

WIDTH, HEIGHT, FRAMES, GOP = 96, 64, 60, 12
FIELD = Fraction(1, 50)


def ue(value):
    code = f"{value + 1:b}"
    return "0" * (len(code) - 1) + code


def as_bytes(bits):
    bits += "0" * (-len(bits) % 8)
    return int(bits, 2).to_bytes(len(bits) // 8, "big")


def nal(header, payload):
    return b"\0\0\0\1" + bytes([header]) + payload


def parameter_sets():
    main_profile = f"{77:08b}{0:08b}{30:08b}"
    # Four bits of frame_num, output in decoding order, two references, and fields without adaptive macroblocks.
    sps = main_profile + ue(0) + ue(0) + ue(2) + ue(2) + "0" + ue(WIDTH // 16 - 1) + ue(HEIGHT // 32 - 1) + "00100"
    pps = ue(0) + ue(0) + "00" + ue(0) * 3 + "000" + ue(0) * 3 + "000"
    return nal(0x67, as_bytes(sps + "1")) + nal(0x68, as_bytes(pps + "1"))


def field_picture(luma, frame_num, is_bottom):
    is_idr, intra_slice, uncompressed = not frame_num and not is_bottom, 7, 25
    bits = ue(0) + ue(intra_slice) + ue(0) + f"{frame_num:04b}1{is_bottom:d}"
    bits += (ue(0) + "00" if is_idr else "0") + ue(0)
    payload = b""
    for top in range(0, HEIGHT // 2, 16):
        for left in range(0, WIDTH, 16):
            payload += as_bytes(bits + ue(uncompressed)) + luma[top : top + 16, left : left + 16].tobytes()
            payload += bytes([128] * 128)
            bits = ""
    return (parameter_sets() if is_idr else b"") + nal(0x65 if is_idr else 0x61, payload + b"\x80")


@pytest.fixture(scope="module")
def frames():
    small = (cv2.resize(frame, (WIDTH, HEIGHT)) for frame in film_frames("carphone_pristine.mp4", FRAMES))
    return [cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY).clip(16, 235) for frame in small]


def write(path, frames, lost=()):
    """Write a packet for each field, as FFmpeg's remux of a broadcast does."""
    raw = path.with_suffix(".h264")
    fields = [field_picture(frame[k::2], n % GOP, k) for n, frame in enumerate(frames) for k in (0, 1)]
    raw.write_bytes(b"".join(fields))
    with av.open(raw) as source, av.open(path, "w") as target:
        stream = target.add_stream_from_template(source.streams.video[0])
        for number, packet in enumerate(each for each in source.demux(video=0) if each.size):
            packet.stream, packet.time_base = stream, FIELD
            packet.pts, packet.dts, packet.duration = number, number, 1
            if number not in lost:
                target.mux(packet)
    return path


def luma_of(frame):
    return frame.to_ndarray()[:HEIGHT]


@pytest.mark.parametrize("suffix", ["ts", "mp4", "mkv"])
def test_two_fields_are_one_frame(tmp_path, frames, suffix):
    info = probe(write(tmp_path / f"fields.{suffix}", frames))
    assert (info.frames, info.nominal_rate, round(info.duration_s, 2)) == (FRAMES, 25, FRAMES / 25)
    assert np.array_equal([luma_of(frame) for _, frame in decode(info)], frames)
    assert np.array_equal(luma_of(dict(decode(info, np.array([55])))[55]), frames[55])


def test_a_lost_field_shifts_no_later_frame(tmp_path, frames):
    info = probe(write(tmp_path / "fields.ts", frames, lost={2 * 20 + 1}))
    assert info.frames == FRAMES
    assert np.array_equal(luma_of(dict(decode(info))[30]), frames[30])


@pytest.mark.long
def test_a_job_makes_a_clip_of_all_frames(tmp_path, frames):
    clipmill.curate(write(tmp_path / "fields.ts", frames), tmp_path / "out", preset="none", scores={"text": "off"})
    (clip,) = clipmill.open(tmp_path / "out")
    assert (round(clip.duration_s * clip.rate_fps), clip.rate_fps) == (FRAMES, 25)
