"""Every way from a file to pixels gives the colors that ITU-R BT.601 and BT.709 define for the stored values."""

import av
import numpy as np
import pytest
from PIL import Image

from curation.clips.delivery import OutputFormat, plan_delivery
from curation.clips.frames import ClipFrames
from curation.clips.render import render, render_frames
from curation.video.color import BT601, BT709
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from model import video_io
from model.data.decode import read_clip, read_image, whole_frame
from model.evaluation.videos import find_videos, first_frames

STRIPES = np.array([(30, 128, 128), (126, 128, 128), (220, 128, 128), (90, 110, 180), (140, 100, 90), (80, 180, 120)])
"""Y, Cb and Cr, in 8 bits."""
WIDTH, HEIGHT = 384, 64
RED_AND_BLUE = {BT601: (0.299, 0.114), BT709: (0.2126, 0.0722)}


def true_colors(matrix, is_full_range):
    scaled = STRIPES - (0, 128, 128) if is_full_range else (STRIPES - (16, 128, 128)) * 255 / (219, 224, 224)
    (luma, cb, cr), (kr, kb) = scaled.T, RED_AND_BLUE[matrix]
    red, blue = luma + 2 * (1 - kr) * cr, luma + 2 * (1 - kb) * cb
    return np.column_stack([red, (luma - kr * red - kb * blue) / (1 - kr - kb), blue])


def write_stripes(path, pixel_format, matrix, is_full_range):
    """The planes are filled directly and stored without loss, so that no conversion has a part in the file."""
    frame = av.VideoFrame(WIDTH, HEIGHT, pixel_format)
    stored = (STRIPES * 4).astype(np.uint16) if "10" in pixel_format else STRIPES.astype(np.uint8)
    for plane, values in zip(frame.planes, stored.T, strict=True):
        rows = np.frombuffer(plane, stored.dtype).reshape(plane.height, -1)
        rows[:, : plane.width] = values.repeat(plane.width // len(values))
    with av.open(path, "w") as container:
        stream = container.add_stream("libx264", rate=12, options={"qp": "0"})
        stream.width, stream.height, stream.pix_fmt = WIDTH, HEIGHT, pixel_format
        for tagged in (frame, stream.codec_context):
            tagged.colorspace, tagged.color_range = matrix, 2 if is_full_range else 1
        for number in range(4):
            frame.pts = number
            container.mux(stream.encode(frame))
        container.mux(stream.encode())


def colors_in(image):
    return image[len(image) // 2, image.shape[1] * np.arange(1, 12, 2) // 12].astype(float)


def loaded(data, scale=1, **options):
    size, choose = (int(HEIGHT * scale), int(WIDTH * scale)), np.random.default_rng(0)
    return read_clip(data, 2, size, rates_fps=(1, 30), choose=choose, crop=None, **options).pixels[0]


@pytest.mark.parametrize(
    ("pixel_format", "matrix", "is_full_range"),
    [
        ("yuv420p", BT709, False),
        ("yuv420p", BT601, False),
        ("yuv420p", BT709, True),
        ("yuv420p10le", BT709, False),
        ("yuv422p", BT709, False),
        ("yuv444p", BT601, False),
    ],
)
def test_videos(tmp_path, pixel_format, matrix, is_full_range):
    path, expected = tmp_path / "a.mp4", true_colors(matrix, is_full_range)
    write_stripes(path, pixel_format, matrix, is_full_range)
    data, half = path.read_bytes(), (WIDTH // 2, HEIGHT // 2)
    row = {"width": WIDTH, "height": HEIGHT, "frames": 4, "rate_fps": 12.0, "duration_s": 4 / 12}
    images = {f"loader x {scale}": loaded(data, scale) for scale in (0.5, 1, 1.5)} | {
        "preview": whole_frame(data, 0),
        "clip.frames()": render_frames(data, plan_delivery(row, None))[0],
        "clip.frames(short_side)": render_frames(data, plan_delivery(row, None), short_side_px=32)[0],
        "scorers' small frames": ClipFrames(data).rgb(None, 32)[0][0],
        "evaluation": first_frames(find_videos([str(path)])[0], 1).pixels[0],
        "sampling": video_io.to_bytes(next(video_io.film_frames(path, size=half))[None])[0],
    }
    for name, image in images.items():
        assert np.abs(colors_in(image) - expected).max() < 0.6, name

    for fps in (None, 12):  # these are encoded again, so single values have a rounding error
        exported = render(data, plan_delivery(row, None, OutputFormat("h264", half, fps)))
        errors = colors_in(loaded(exported, 0.5)) - expected
        assert abs(errors.mean()) < 0.6
        assert np.abs(errors).max() < 3


def test_images_and_sampled_videos(tmp_path):
    path, expected = tmp_path / "a.png", true_colors(BT709, is_full_range=False).round()
    Image.fromarray(np.tile(expected.astype(np.uint8).repeat(WIDTH // 6, 0), (HEIGHT, 1, 1))).save(path)
    assert np.array_equal(colors_in(read_image(path.read_bytes(), (32, 192), crop=None).pixels[0]), expected)
    image = video_io.read_image(path, (192, 32))
    assert np.array_equal(colors_in(video_io.to_bytes(image)[0]), expected)
    video_io.write_video(image.expand(2, -1, -1, -1), tmp_path / "a.mp4", fps=12)
    assert abs((colors_in(whole_frame((tmp_path / "a.mp4").read_bytes(), 0)) - expected).mean()) < 0.6


def test_the_key_frames_of_scorers_and_stages_of_earlier_versions_keep_ffmpegs_default_values(tmp_path):
    write_stripes(path := tmp_path / "a.mp4", "yuv420p", BT709, is_full_range=False)
    with av.open(path) as container:
        frame = next(container.decode(video=0))
    by_default = frame.to_ndarray(format="rgb24", width=192, height=32, interpolation="BICUBIC")
    assert np.array_equal(loaded(path.read_bytes(), 0.5, accurate=False), by_default)
    info = probe(path)
    [(_, key_frame)] = FilmFrames(info).full(info.pts[:1], short_side_px=32)
    assert np.array_equal(colors_in(key_frame), colors_in(by_default))
