"""The scorers' shortcuts against the slow paths that they stand for, on inputs that are hard for them."""

from types import SimpleNamespace

import av
import cv2
import numpy as np
import pytest

from curation.scorers.damage import _measures as damage
from curation.scorers.overlays import agencies
from curation.scorers.quality import _measures as quality
from curation.video import views
from tests.curation.scorers.camera_moves import path_of
from tests.curation.scorers.test_quality import SHOTS, luma, passes, warped

pytestmark = pytest.mark.quick


def as_stored(frame: av.VideoFrame) -> SimpleNamespace:
    return SimpleNamespace(width=frame.width, height=frame.height, rotation=0, flipped=False)


@pytest.mark.parametrize("blur", [0.1, 2.5, 5])
def test_samples_of_a_grainy_4k_frame_are_as_sharp_as_all_its_pixels(blur: float) -> None:
    """Grain of 16 levels does pass for sharpness."""
    scene = cv2.GaussianBlur(luma(*SHOTS[1], 50, (1280, 720))[0], (0, 0), blur)
    grain = np.tile(np.random.default_rng(0).normal(0, 8, (216, 384)).astype(np.int16), (10, 10))
    plane = cv2.add(cv2.resize(scene, (3840, 2160)), grain, dtype=cv2.CV_8U)
    frame = av.VideoFrame.from_ndarray(np.pad(plane, ((0, 1080), (0, 0))), format="yuvj420p")
    sampled = quality.sharpness(views.luma(frame, as_stored(frame), (512, 288))[None])
    averaged = quality.sharpness(cv2.resize(plane, (512, 288), interpolation=cv2.INTER_AREA)[None])
    assert sampled == pytest.approx(averaged, abs=0.04)
    assert passes("sharpness", sampled) == passes("sharpness", averaged)


@pytest.mark.parametrize("jpeg_quality", [90, 30, 5])
def test_a_few_lines_show_the_damage_that_all_do(jpeg_quality: int) -> None:
    """At this size, all the lines have the same place in their blocks."""
    coded = cv2.imencode(".jpg", luma(*SHOTS[1], 50, (768, 384))[0], [cv2.IMWRITE_JPEG_QUALITY, jpeg_quality])[1]
    plane = cv2.imdecode(coded, cv2.IMREAD_GRAYSCALE)
    frame = av.VideoFrame.from_ndarray(plane, format="gray")
    rows, columns = views.lines(frame, as_stored(frame))
    few = rows.astype(np.float32), columns.T.astype(np.float32)
    every = plane.astype(np.float32), plane.T.astype(np.float32)
    assert passes("block_damage", damage.block_damage(*few)) == passes("block_damage", damage.block_damage(*every))
    assert list(map(damage.real_scale, few)) == pytest.approx(list(map(damage.real_scale, every)), abs=0.15)


@pytest.mark.parametrize("rate_fps", [25, 30, 60])
def test_the_frames_that_shake_skips_hide_no_vibration_up_to_ten_hertz(rate_fps: int) -> None:
    still = luma(*SHOTS[1], 50, (128, 72))[0]
    offsets = 2 * np.cos(2 * np.pi * 10 * np.arange(2 * rate_fps) / rate_fps + 0.3)
    frames = np.stack([warped(still, 0, offset) for offset in offsets])
    exact = np.median(np.abs(offsets)) / len(still) * 100
    assert path_of(frames, rate_fps).shake() == pytest.approx(exact, rel=0.3)


@pytest.mark.parametrize("shift", range(agencies._SHIFTS))
def test_the_agencies_correlations_are_those_of_opencv(shift: int) -> None:
    templates, _ = agencies._templates()
    band = np.random.default_rng(0).normal(0, 0.5, (60, 130)).astype(np.float32)
    band[-36:, shift : shift + 128] += 30 * templates[-1]
    expected = np.stack([cv2.matchTemplate(band, each, cv2.TM_CCORR_NORMED).max(axis=1) for each in templates], axis=1)
    assert expected[-1, -1] > 0.5
    assert pytest.approx(expected, abs=0.01) == agencies._correlations(band).T


@pytest.mark.parametrize("count", [2, 3, 6, 7])
def test_lasting_detail_is_the_median(count: int) -> None:
    frames = np.random.default_rng(0).integers(0, 256, (count, 64, 64), np.uint8)
    details = [frame.astype(int) - cv2.blur(frame, agencies._COARSE) for frame in frames]
    assert np.array_equal(agencies.lasting_detail(frames), np.quantile(details, 0.5, axis=0, method="higher"))
