"""Every quality score gets worse when real footage is degraded, and crosses the threshold of the preset `clean`."""

import functools
from collections.abc import Callable

import cv2
import numpy as np
import pytest

from curation.rules import presets
from curation.scorers.overlays.bars import split_screen
from curation.scorers.quality import _measures as quality
from curation.scorers.quality.scorer import Quality
from curation.weights.registry import full_version
from tests.curation.scorers.camera_moves import path_of
from tests.media.packaged import rgb

pytestmark = pytest.mark.quick
RULES = presets.read("clean")["rules"]
SHOTS = [("bikes.mp4", 137), ("bigbuckbunny.mp4", 30)]


@functools.cache
def luma(name: str, first: int, step: int = 12, size: tuple[int, int] = (512, 288)) -> np.ndarray:
    """Two seconds of a packaged video."""
    frames = (cv2.cvtColor(rgb(name, number), cv2.COLOR_RGB2GRAY) for number in range(first, first + 50, step))
    return np.stack([cv2.resize(frame, size, interpolation=cv2.INTER_AREA) for frame in frames])


def passes(score: str, value: float) -> bool:
    return bool(RULES[score].get("min", -np.inf) <= value <= RULES[score].get("max", np.inf))


def warped(frame: np.ndarray, x: float, y: float, zoom: float = 1) -> np.ndarray:
    matrix = np.array([[zoom, 0, x], [0, zoom, y]], float)
    return cv2.warpAffine(frame, matrix, frame.shape[::-1], borderMode=cv2.BORDER_REFLECT)


def on_a_slide(frame: np.ndarray, amount: int) -> np.ndarray:
    return cv2.resize(np.pad(frame, 190 * amount, constant_values=230), (512, 288))


@pytest.mark.parametrize("shot", SHOTS)
@pytest.mark.parametrize(
    ("score", "degrade"),
    [
        ("sharpness", lambda frame, amount: cv2.GaussianBlur(frame, (0, 0), 0.8 * amount)),
        (
            "sharpness",
            lambda frame, amount: cv2.resize(cv2.resize(frame, None, fx=0.5**amount, fy=0.5**amount), (512, 288)),
        ),
        ("exposure", lambda frame, amount: frame >> amount),
        ("exposure", lambda frame, amount: cv2.add(frame, 70 * amount)),
        ("graphics", on_a_slide),
    ],
    ids=["blurred", "upscaled", "dark", "overexposed", "on a slide"],
)
def test_more_degradation_scores_worse(shot: tuple[str, int], score: str, degrade: Callable[..., np.ndarray]) -> None:
    frames = luma(*shot)
    versions = [frames, *(np.stack([degrade(frame, amount) for frame in frames]) for amount in (1, 2, 3))]
    values = [getattr(quality, score)(each) for each in versions]
    assert values == sorted(set(values), reverse="min" in RULES[score])
    assert passes(score, values[0])
    assert not passes(score, values[-1])


def test_a_logo_on_black_is_flat_graphics_and_a_subject_on_black_is_not() -> None:
    logo = cv2.circle(np.zeros((288, 512), np.uint8), (256, 110), 45, 255, 8, cv2.LINE_AA)
    cv2.putText(logo, "STUDIOS", (176, 210), cv2.FONT_HERSHEY_DUPLEX, 1.2, 255, 2, cv2.LINE_AA)
    disc = cv2.circle(np.zeros((288, 512), np.uint8), (256, 144), 76, 1, -1)
    assert not passes("graphics", quality.graphics(logo[None]))
    assert passes("graphics", quality.graphics(luma(*SHOTS[0]) * disc))


def test_a_dark_image_is_well_exposed_only_if_it_shows_detail() -> None:
    dark = luma(*SHOTS[0]) // 5
    noise = np.random.default_rng(0).normal(35, 4, dark.shape).astype(np.uint8)
    assert dark.max() < 255 * RULES["exposure"]["min"]
    assert passes("exposure", quality.exposure(dark))
    assert not passes("exposure", quality.exposure(noise))


@pytest.mark.parametrize("half", [np.s_[:, 144:], np.s_[:, :, 256:]])
def test_two_videos_in_one_frame_are_a_split_screen(half: tuple[slice, ...]) -> None:
    first, second = (luma(*shot) for shot in SHOTS)
    both = first.copy()
    both[half] = second[half]
    assert passes("split_screen", max(split_screen(first), split_screen(second)))
    assert not passes("split_screen", split_screen(both))


@pytest.mark.parametrize("shot", SHOTS)
def test_jitter_is_shake_and_a_pan_is_not(shot: tuple[str, int]) -> None:
    frames = luma(*shot, 1, (128, 72))
    jitter = np.random.default_rng(0).normal(size=(len(frames), 2))
    paths = [0 * jitter, 0.5 * jitter, 2 * jitter, np.outer(range(len(frames)), (0.7, 0))]
    steady, slight, strong, pan = (path_of(np.stack(list(map(warped, frames, *path.T))), 25).shake() for path in paths)
    assert max(steady, pan) < slight < strong
    assert passes("shake", pan)
    assert not passes("shake", strong)


@pytest.mark.parametrize(("pan_px", "is_kept"), [(0, False), (5, True)])
def test_a_fast_pan_may_be_less_even_than_a_camera_at_rest(pan_px: int, is_kept: bool) -> None:
    scene = cv2.GaussianBlur(np.random.default_rng(0).integers(0, 256, (72, 600), np.uint8), (0, 0), 1)
    lefts = np.rint(10 + pan_px * np.arange(90) + 2.6 * np.sin(0.7 * np.arange(90))).astype(int)
    frames = np.stack([scene[:, left : left + 128] for left in lefts])
    assert passes("shake", path_of(frames, 20).shake()) == is_kept


@pytest.mark.parametrize("stored", ["shared_jitter", "shared_jitter@2"])
def test_the_shake_that_a_release_stored_is_not_outdated(stored: str) -> None:
    (column,) = (each for each in Quality.columns if each.name == "shake")
    assert full_version(stored) == full_version(Quality().model(column))


def test_a_dancer_before_a_fixed_camera_is_no_shake() -> None:
    dancer = luma(*SHOTS[1], 1, (128, 72))[0]
    frames = np.full((60, 72, 128), 120, np.uint8)
    for k, frame in enumerate(frames):  # each arm swings its own way
        frame[24:, :70] = warped(dancer, 4 * np.sin(0.7 * k), 0)[24:, :70]
        frame[24:, 70:] = warped(dancer, 0, 3 * np.sin(0.4 * k))[24:, 70:]
    assert passes("shake", path_of(frames, 25).shake())


def test_a_slightly_tilted_pole_is_no_split_screen() -> None:
    frames = cv2.GaussianBlur(luma(*SHOTS[1])[0], (0, 0), 1)[None].repeat(5, 0)
    for frame in frames:
        cv2.line(frame, (250, 0), (253, 288), 255, 12, cv2.LINE_AA)
    assert passes("split_screen", split_screen(frames))
