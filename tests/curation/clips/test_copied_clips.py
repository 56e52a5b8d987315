"""Trims and header crops keep a stored clip's packets, and readers show the right pixels, also at the seams."""

import base64
import functools
import io
import subprocess
from dataclasses import replace
from fractions import Fraction

import av
import cv2
import numpy as np
import pytest

from curation.clips.clip import Stretch
from curation.clips.cut import cut_clips
from curation.clips.render import render, stream_of
from curation.video.probe import probe
from curation.video.raw_frames import stored_planes
from tests.curation.clips.clip_proof import span
from tests.curation.clips.deliveries import delivery_of
from tests.curation.clips.test_clips_readers import _SHOW, _served
from tests.media import Shot, make_film
from tests.outside_trainers.environments import PROGRAMS, run
from tests.pipelines.export.cropping import footage

SIZE = (640, 360)  # the smallest that the default quality gives B-frames
FILMS = {"h264": {}, "h264-ts": {}, "h264-10": {"ten_bit": True}, "hevc": {"codec": "libx265"}}
BOX, TRIM = (64, 24, 500, 300), Stretch(5, 24)
"""The stored clip is a smart cut with keyframes at 0, 3, 13 and 23, and the trim cuts into it on both sides."""
LONG_TRIM = Stretch(1, 28)  # HEVC is cut only if half of it can be copied
DELIVERIES = {
    "stored": ("h264", None, None),
    "encoded": ("h264", (20, 22, 500, 300), None),
    "trimmed": ("h264", None, TRIM),
    "cropped": ("h264", BOX, None),
    "both": ("h264", BOX, TRIM),
    "both-ts": ("h264-ts", BOX, TRIM),
    "corner": ("h264", (0, 0, 500, 300), TRIM),
    "both-10": ("h264-10", (0, 2, 512, 358), TRIM),
    "hevc-trimmed": ("hevc", None, LONG_TRIM),
    "hevc-cropped": ("hevc", BOX, None),
    "hevc-both": ("hevc", (128, 4, 510, 300), LONG_TRIM),
}


@pytest.fixture(scope="module")
def clips(tmp_path_factory):
    """Give a delivery's stored clip and its delivered one."""
    folder = tmp_path_factory.mktemp("copied")

    @functools.cache
    def stored(kind):
        options = {"size": SIZE, "gop": 10, "bframes": 3, "scenecut": False, "audio_s": 2} | FILMS[kind]
        info = probe(
            make_film(
                folder / f"{kind}.{'ts' if kind.endswith('ts') else 'mp4'}", [Shot("bikes.1", 44)], **options
            ).path
        )
        (clip,) = cut_clips(info, [span(info, 7, 39)])
        assert 0 < clip.copied_s < clip.frames / 25
        return clip

    @functools.cache
    def get(name):
        kind, box, trim = DELIVERIES[name]
        clip = stored(kind)
        delivery = delivery_of(clip.data, box, header_crop=True, all_sides=True)
        delivery = replace(delivery, stored=delivery.stored._replace(codec=clip.codec), span=trim)
        return clip.data, render(clip.data, replace(delivery, source_bits_per_pixel=0.05))

    return get


def decoded(data):
    with av.open(io.BytesIO(data)) as container:
        return list(container.decode(video=0))


def gray(rgb):
    return cv2.cvtColor(np.ascontiguousarray(rgb), cv2.COLOR_RGB2GRAY).astype(np.float32)


def expected(name, images):
    """Return the part of the stored clip's images that is delivered."""
    _, box, trim = DELIVERIES[name]
    left, top, width, height = box or (0, 0, *SIZE)
    used = images[trim.start :][: trim.frames] if trim else images
    return [image[top : top + height, left : left + width] for image in used]


def check(clips, name, numbers, images):
    """Check that these RGB images are those frames: closer to each than to its neighbours, or to it when moved."""
    wanted = expected(name, [gray(frame.to_ndarray(format="rgb24")) for frame in decoded(clips(name)[0])])
    assert set(numbers) == set(range(len(wanted))), name
    for number, image in zip(numbers, map(gray, images), strict=True):
        assert image.shape == wanted[number].shape, name
        others = [
            *wanted[:number][-1:],
            *wanted[number + 1 :][:1],
            *(np.roll(wanted[number], 2, axis) for axis in (0, 1)),
        ]
        error, *other_errors = (np.std(image - each) for each in (wanted[number], *others))
        assert error < min(3, *other_errors), (name, number)


@pytest.mark.parametrize("name", [name for name in DELIVERIES if name not in ("stored", "encoded")])
def test_the_packets_stay_and_give_exactly_the_stored_pixels(clips, name):
    stored, delivered = clips(name)
    before, after = ([stored_planes(frame)[0][0] for frame in decoded(data)] for data in (stored, delivered))
    is_same = [np.array_equal(one, other) for one, other in zip(expected(name, before), after, strict=True)]
    assert all(is_same[8:18] if DELIVERIES[name][2] else is_same)
    assert stream_of(delivered)[0] == stream_of(stored)[0]
    frames = decoded(delivered)
    assert [frame.pts * frame.time_base for frame in frames] == [Fraction(number, 25) for number in range(len(frames))]
    with av.open(io.BytesIO(delivered)) as container:
        audio = container.streams.audio[0]
        assert float(audio.duration * audio.time_base) == pytest.approx(len(frames) / 25, abs=0.05)


def test_a_left_edge_that_decoders_would_round_is_encoded_with_b_frames(clips):
    _, delivered = clips("encoded")
    assert stream_of(delivered) == ("h264", (512, 304))
    assert "B" in {av.video.frame.PictureType(frame.pict_type).name for frame in decoded(delivered)}


def test_ten_bits_with_a_left_offset_are_encoded(clips):
    stored, _ = clips("both-10")
    made = render(stored, delivery_of(stored, (128, 4, 256, 128), header_crop=True, all_sides=True))
    assert stream_of(made) == ("h264", (256, 128))


@pytest.mark.parametrize(("pixel_shape", "coded_size"), [("4096/4095", (256, 112)), ("4/3", (128, 64))])
def test_only_pixels_that_change_the_width_need_encoding(pixel_shape, coded_size):
    stored = footage(f"pad=256:112,setsar={pixel_shape}:max=4096")
    made = render(stored, delivery_of(stored, (0, 16, 128, 64), header_crop=True, all_sides=True))
    assert stream_of(made) == ("h264", coded_size)
    assert {(frame.width, frame.height) for frame in decoded(made)} == {(128, 64)}


def test_a_clip_that_has_offsets_in_some_of_its_headers_is_encoded(tmp_path):
    """The headers of our edges hide the last rows and the source's the first ones, so no one offset fits both."""
    (tmp_path / "a.mp4").write_bytes(footage("pad=256:112", "-g 10 -bsf:v h264_metadata=crop_top=8"))
    info = probe(tmp_path / "a.mp4")
    (clip,) = cut_clips(info, [span(info, 7, 39)])
    made = render(clip.data, delivery_of(clip.data, (0, 16, 128, 64), header_crop=True, all_sides=True))
    assert stream_of(made) == ("h264", (128, 64))


@pytest.mark.parametrize("name", DELIVERIES)
def test_pyav_opencv_ffmpeg_and_our_loader_show_its_frames(clips, name, tmp_path):
    from model.data.decode import read_clip

    data, path = clips(name)[1], tmp_path / "clip.mp4"
    path.write_bytes(data)
    images = [frame.to_ndarray(format="rgb24") for frame in decoded(data)]
    numbers, shape = range(len(images)), images[0].shape
    check(clips, name, numbers, images)
    reader = cv2.VideoCapture(str(path))
    check(clips, name, numbers, [reader.read()[1][..., ::-1] for _ in numbers])
    raw = subprocess.check_output(["ffmpeg", "-v", "error", "-i", path, "-f", "rawvideo", "-pix_fmt", "rgb24", "-"])
    check(clips, name, numbers, np.frombuffer(raw, np.uint8).reshape(-1, *shape))
    loaded = read_clip(data, len(images), shape[:2], rates_fps=(25, 25), choose=np.random.default_rng(0), crop=None)
    check(clips, name, numbers, loaded.pixels)


@pytest.mark.long
@pytest.mark.parametrize("reader", ["torchcodec exact", "torchcodec approximate", "decord"])
def test_torchcodec_and_decord_find_each_frame_and_its_time(clips, reader, tmp_path):
    for name in DELIVERIES:
        (tmp_path / f"{name}.mp4").write_bytes(clips(name)[1])
    run("readers", tmp_path, "python", PROGRAMS / "read_frames.py", *reader.split())
    for name in DELIVERIES:
        read = np.load(tmp_path / f"{name}.npz")
        check(clips, name, read["numbers"].tolist(), read["frames"])
        assert read["times_s"] == pytest.approx(read["numbers"] / 25, abs=1e-4), name


@pytest.mark.long
@pytest.mark.parametrize("name", ["trimmed", "corner", "both"])
def test_chromium_shows_its_frames_but_ignores_the_left_and_top_offsets(clips, name, browser):
    """The manual says so. Builds of Chromium without a licence for HEVC do not play that at all."""
    data = clips(name)[1]
    numbers = range(len(decoded(data)))
    with _served({"clip.mp4": data}) as address:
        page = browser.new_page()
        page.goto(address)
        shown = page.evaluate(_SHOW, [f"{address}/clip.mp4", [(number + 0.5) / 25 for number in numbers]])
    shape = shown["height"], shown["width"], 3
    images = [np.frombuffer(base64.b64decode(image), np.uint8).reshape(shape) for _, image in shown["pictures"]]
    check(clips, "corner" if name == "both" else name, numbers, images)
