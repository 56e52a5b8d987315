"""Signatures of a hand-held pan over a real frame."""

import cv2
import numpy as np
import pytest

from curation.scorers.duplicates import neighbours
from curation.scorers.duplicates.signature import CERTAIN, KEY_SIZE, SIMILAR_KEY, signature, similarity
from tests.media import film_frames

pytestmark = pytest.mark.quick
FRAMES, RATE_FPS = 60, 25


def pan(seed):
    scene = cv2.cvtColor(film_frames("bikes.mp4", 1)[0], cv2.COLOR_RGB2GRAY)
    lefts = np.random.default_rng(seed).integers(-6, 13, FRAMES).cumsum()
    return np.stack([scene[40:220, left : left + 320] for left in lefts - lefts.min()])


def signed(frames):
    return signature(frames, np.arange(len(frames) + 1) / RATE_FPS, np.stack([frames] * 3, axis=-1))


@pytest.mark.parametrize("seed", range(4))
def test_a_pan_is_found_without_its_start_but_another_take_is_not(seed):
    frames = pan(seed)
    original = signed(frames)
    for copy in map(signed, (frames[10:], frames[10:, :, ::-1])):
        assert original[:KEY_SIZE] @ copy[:KEY_SIZE] > SIMILAR_KEY
        assert similarity(original, copy) >= CERTAIN
    assert similarity(original, signed(pan(seed + 100))) == 0


@pytest.mark.parametrize("seed", range(4))
def test_an_excerpt_is_a_copy_but_that_of_another_take_is_not(seed):
    frames = pan(seed)
    assert similarity(signed(frames), signed(frames[15:45])) >= CERTAIN
    assert similarity(signed(frames), signed(pan(seed + 100)[15:45])) < CERTAIN


def searched(vectors, homes, at_once):
    """Return the pairs that match, when the first clips are at home and all visit them so many at a time."""
    ranks = np.arange(len(vectors))
    clips = neighbours.records(np.array(vectors), ranks, ranks, ranks < homes, None)
    search = neighbours.SignatureHomes(clips[:homes], SIMILAR_KEY)
    groups = np.split(clips, range(at_once, len(clips), at_once))
    for group in groups:
        search.compare(group)
    return {(rank, other) for group in groups for rank, other, _ in search.align(group).tolist()}


@pytest.mark.parametrize("at_once", [10, 500])
def test_keys_that_are_similar_by_chance_cost_three_alignments_a_clip(monkeypatch, at_once):
    aligned = []
    monkeypatch.setattr(neighbours.signature, "similarity", lambda *pair: aligned.append(pair) or 0)
    keys = np.random.default_rng(0).normal(1, 1, (500, KEY_SIZE))  # any two have a cosine of about 0.5
    assert searched(keys / np.linalg.norm(keys, axis=1, keepdims=True), 50, at_once) == set()
    assert 50 < len(aligned) <= 3 * 50


def test_a_new_clip_is_found_by_all_of_its_many_older_copies():
    frames = pan(0)
    copies = [signed(frames[start:]) for start in range(8)]
    assert searched([*copies, signed(pan(100))], 1, 3) == {(rank, 0) for rank in range(1, 8)}
