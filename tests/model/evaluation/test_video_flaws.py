"""Each metric of an ablation finds the flaw that was planted in real footage, and no other."""

import cv2
import numpy as np
import pytest

from model.evaluation.trial import Flaws, find_flaws, flawed_fractions, motion_distance
from model.video_io import from_bytes, write_video
from tests.media import film_frames

FPS = 6


def planted(flaw):
    frames = film_frames("bikes.mp4", 16, 4)[8:]
    if flaw == "static":
        frames[:] = frames[0]
    if flaw == "cuts":
        frames[4:] = film_frames("bikes.mp4", 4, 4)
    if flaw == "bars":
        bar = frames.shape[1] // 8
        frames[:, :bar] = frames[:, -bar:] = 0
    return frames


@pytest.mark.parametrize("size", [(24, 16), (96, 64)])
@pytest.mark.parametrize("flaw", [None, "static", "cuts", "bars"])
def test_the_planted_flaw_is_found(tmp_path, flaw, size):
    frames = np.stack([cv2.resize(frame, size, interpolation=cv2.INTER_AREA) for frame in planted(flaw)])
    path = write_video(from_bytes(frames), tmp_path / "video.mp4", fps=FPS)
    found = flawed_fractions([find_flaws(path, FPS)])
    assert found == {name: float(name == flaw) for name in ("static", "cuts", "bars")}


def test_the_motion_distance_counts_doublings():
    slow, fast = ([Flaws(scale * motion, cuts=False, bars=False) for motion in (2, 4, 8)] for scale in (1, 2))
    assert motion_distance(slow, slow[::-1]) == 0
    assert motion_distance(slow, fast) == pytest.approx(1, abs=0.05)
