"""NIQE: degraded frames score higher, and what it cannot judge is an error."""

import cv2
import numpy as np
import pytest

from curation.errors import CannotScore
from curation.scorers.niqe.measure import LiveNiqe
from tests.media import film_frames

pytestmark = pytest.mark.quick


@pytest.fixture(scope="module")
def frame() -> np.ndarray:
    return film_frames("bigbuckbunny.mp4", 2, step=60)[1]


def worse(frame: np.ndarray) -> dict[str, np.ndarray]:
    noise = np.random.default_rng(0).normal(0, 15, frame.shape)
    block = cv2.imdecode(cv2.imencode(".jpg", frame, [cv2.IMWRITE_JPEG_QUALITY, 10])[1], cv2.IMREAD_COLOR)
    return {
        "blur": cv2.GaussianBlur(frame, (0, 0), 2),
        "noise": np.clip(frame + noise, 0, 255).astype(np.uint8),
        "blocks": block,
    }


@pytest.mark.parametrize("how", ["blur", "noise", "blocks"])
@pytest.mark.parametrize("video", ["bikes.mp4", "bigbuckbunny.mp4"])
def test_a_degraded_frame_scores_higher(video: str, how: str) -> None:
    for frame in film_frames(video, 2, step=60):
        original, degraded = LiveNiqe().score([frame, worse(frame)[how]])
        assert degraded > original + 0.5


def test_small_and_flat_frames_are_errors(frame: np.ndarray) -> None:
    with pytest.raises(CannotScore) as caught:
        LiveNiqe().score([frame[:100, :100]])
    assert caught.value.reason == "too_small"
    with pytest.raises(CannotScore) as caught:
        LiveNiqe().score([np.full((480, 854, 3), 77, np.uint8)])
    assert caught.value.reason == "flat"
