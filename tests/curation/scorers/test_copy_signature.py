"""Signatures of a hand-held pan over a real frame."""

import cv2
import numpy as np
import pytest

from curation.scorers.duplicates.signature import CERTAIN, KEY_SIZE, SIMILAR_KEY, signature, similarity
from tests.media import film_frames

FRAMES, RATE_FPS = 60, 25


def pan(seed):
    scene = cv2.cvtColor(film_frames("bikes.mp4", 1)[0], cv2.COLOR_RGB2GRAY)
    lefts = np.random.default_rng(seed).integers(-6, 13, FRAMES).cumsum()
    return np.stack([scene[40:220, left : left + 320] for left in lefts - lefts.min()])


def signed(frames):
    return signature(frames, np.arange(len(frames) + 1) / RATE_FPS)


@pytest.mark.parametrize("seed", range(4))
def test_a_pan_is_found_without_its_start_but_another_take_is_not(seed):
    frames = pan(seed)
    original = signed(frames)
    for copy in map(signed, (frames[10:], frames[10:, :, ::-1])):
        assert original[:KEY_SIZE] @ copy[:KEY_SIZE] > SIMILAR_KEY
        assert similarity(original, copy) >= CERTAIN
    assert similarity(original, signed(pan(seed + 100))) == 0
