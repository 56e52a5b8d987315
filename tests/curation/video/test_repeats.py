"""Frames are removed only where they repeat regularly over the whole clip, and animation keeps its timing."""

import subprocess
from functools import cache
from pathlib import Path

import numpy as np
import pytest

from curation.dataset.segment import Segment
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from curation.video.repeats import find_repeats, frame_changes, frames_to_keep, stutter, true_fps
from tests.curation.inspected import InspectingStage
from tests.media import film

STUTTERS = 0.08  # the manual's threshold for live action


@cache
def footage() -> np.ndarray:
    """A real shot in which every frame differs, forwards and backwards: (464, 72, 128)."""
    frames = [rgb[..., 1] for _, rgb in FilmFrames(probe(film("carphone_pristine.mp4"))).stream(size=(128, 72))][:118]
    return np.stack([*frames[:116], *frames[116:0:-1]] * 2)


def changes_of(shown: np.ndarray, light: np.ndarray | int = 0) -> np.ndarray:
    return frame_changes(np.clip(footage()[shown] + np.reshape(light, (-1, 1, 1)), 0, 255).astype(np.uint8))


def held(*holds: int) -> np.ndarray:
    return np.repeat(np.arange(len(holds)), holds)


@pytest.mark.parametrize(
    ("true", "stored"), [(25, 25), (25, 30), (15, 30), (24 / 1.001, 30 / 1.001), (24, 60), (24, 25), (10, 30), (5, 30)]
)
def test_the_true_frame_rate_is_found_and_no_real_frame_is_a_repeat(true: float, stored: float) -> None:
    shown = np.arange(0.01, 100, true / stored).astype(int)
    changes = changes_of(shown)
    repeated = find_repeats(changes, stored)
    assert repeated.mean() == pytest.approx(1 - true / stored, abs=0.02)
    assert set(np.diff(shown[~repeated])) == {1}
    assert true_fps(changes, stored) == pytest.approx(true)


@pytest.mark.parametrize(("true", "stored"), [(18, 24), (21, 30), (23, 30), (19, 25), (17, 30)])
def test_a_usual_conversion_that_nearly_fits_is_not_taken_for_the_true_one(true: int, stored: int) -> None:
    changes = changes_of(np.arange(0.01, 100, true / stored).astype(int))
    assert true_fps(changes, stored) == pytest.approx(true, rel=0.015)


def test_where_the_cadence_falters_a_few_repeats_stay_and_every_real_frame_keeps_its_time() -> None:
    cycle = (1, 1, 1, 1, 2)
    shown = held(*cycle * 8, *(1, 2) * 9, *cycle * 12)
    changes = changes_of(shown)
    assert stutter(changes) > STUTTERS
    repeated = find_repeats(changes, 30)
    kept = np.flatnonzero(~repeated)
    assert set(np.diff(shown[kept])) == {0, 1}
    assert np.ptp(kept / 30 - np.arange(len(kept)) / true_fps(changes, 30)) < 0.1
    assert stutter(changes[kept]) < 0.05


@pytest.mark.parametrize(
    "shown",
    [
        held(*[1] * 25, 21, *[1] * 24),
        held(*[1] * 90, *[2] * 78, *[1] * 90),
        held(*[2] * 100, *[1] * 12),
        held(*[1] * 12, *[2] * 100),
        held(*[2] * 30, *[3] * 30),
        held(*np.random.default_rng(0).choice([1, 1, 1, 2, 4], 100)),
    ],
    ids=["pause", "ones, twos, ones", "ones at the end", "ones at the start", "twos, threes", "stutter"],
)
def test_irregular_repeats_stay(shown: np.ndarray) -> None:
    changes = changes_of(shown)
    assert not find_repeats(changes, 30).any()
    assert true_fps(changes, 30) == 30


@pytest.mark.parametrize(("period", "lit", "levels"), [(6, 1, 38), (6, 2, 100), (4, 2, 60), (6, 3, 120), (3, 1, 60)])
def test_a_strobe_makes_no_repeats(period: int, lit: int, levels: int) -> None:
    shown = np.arange(96)
    assert not find_repeats(changes_of(shown, levels * (shown % period < lit)), 24).any()


@pytest.mark.parametrize(
    ("drawings", "stored"), [(12, 24), (8, 24), (6, 24), (20 / 3, 25), (8 / 1.001, 24 / 1.001), (25 / 3, 25), (12, 30)]
)
def test_animation_keeps_its_rate(drawings: float, stored: float) -> None:
    changes = changes_of(np.arange(0.01, 40, drawings / stored).astype(int))
    assert find_repeats(changes, stored).mean() == pytest.approx(1 - drawings / stored, abs=0.03)
    assert true_fps(changes, stored) == stored


def test_a_repeat_that_is_coded_afresh_is_still_a_repeat() -> None:
    changes = np.where(np.arange(150) % 5 == 4, 0.3, 4.0)
    changes[[0, 74]] = 0, 3
    assert true_fps(changes, 30) == 24


def test_keyframes_among_long_holds_do_not_hide_the_rate() -> None:
    is_new = np.diff(np.arange(0.01, 75, 25 / 60).astype(int), prepend=0) > 0
    changes = np.where(is_new, 9.0, 0.4)
    changes[12::12] = np.maximum(changes[12::12], 2.3)
    changes[11::12] = np.maximum(changes[11::12], 2.3)
    assert true_fps(changes, 60) == 25


def test_noisy_repeats_in_fast_motion_are_removed() -> None:
    changes = np.where(np.arange(150) % 2, 0.6, 12.0)
    changes[1::4], changes[75] = 2.5, 5.5
    assert true_fps(changes, 30) == 15


def test_lone_repeats_are_removed_even_if_all_are_noisy() -> None:
    assert true_fps(np.where(np.arange(150) % 6 == 4, 1.8, 16.0), 30) == 25


def test_a_few_still_moments_are_no_conversion() -> None:
    changes = np.full(60, 5.0)
    changes[[0, 14, 15, 44, 45]] = 0, 0.3, 0.3, 0.3, 0.3
    assert true_fps(changes, 20) == 20


def test_a_surplus_frame_goes_at_an_end_and_not_in_the_cadence() -> None:
    changes = np.where(np.arange(241) % 5 == 4, 0.3, 22.0)
    changes[[0, 4]] = 0, 22
    assert 4 in frames_to_keep(changes, 192)
    assert true_fps(changes, 30) == 24


def test_single_repeats_stutter_and_held_drawings_do_not() -> None:
    limit, rng = STUTTERS, np.random.default_rng(0)
    assert stutter(changes_of(held(*np.concatenate([[2, *[1] * n] for n in rng.integers(2, 9, 30)])))) > limit
    for holds in ([1] * 100, [2] * 50, [3] * 40, [1] * 40 + [2] * 30 + [3] * 10, rng.choice([2, 3, 4], 50)):
        assert stutter(changes_of(held(*holds))) < limit / 4


@pytest.mark.parametrize("frames", [1, 2, 13, 50])
def test_a_still_or_very_short_clip_has_no_repeats(frames: int) -> None:
    assert find_repeats(changes_of(np.zeros(frames, int)), 24).tolist() == [False] * frames


@pytest.mark.parametrize(("true", "stored"), [(25, 30), (24, 30), (15, 30), (24, 60), (24, 25), (10, 30)])
def test_repeats_go_at_any_phase_and_a_still_moment_keeps_its_length(true: int, stored: int) -> None:
    for phase in range(6):
        shown = (np.arange(121 + phase) + phase) * true // stored
        energy = np.where(np.diff(shown, prepend=0), 30, 0.3) * np.random.default_rng(phase).uniform(1, 3, len(shown))
        changes, count = np.sqrt(energy), len(shown) * true // stored
        assert set(np.diff(shown[frames_to_keep(changes, count)])) == {1}
        changes[40:70] = 0
        kept = frames_to_keep(changes, count)
        assert abs(((kept >= 40) & (kept < 70)).sum() - 30 * true / stored) <= 5
        moving = kept[kept < 38], kept[kept >= 72]  # a repeat next to the still moment is a part of it
        assert [set(np.diff(shown[each])) for each in moving] == [{1}, {1}]


@pytest.mark.parametrize(
    ("effect", "fps", "repeated"),
    [
        ("eq=brightness='if(lt(mod(n,6),1),0.15,0)':eval=frame", 24, 0),
        ("eq=brightness='if(lt(mod(n,6),2),0.3,-0.2)':eval=frame", 24, 0),
        ("select='lt(n,30)+gt(n,186)+not(mod(n,2))',fps=24", 24, 0),
        ("fps=8,fps=24", 24, 2 / 3),
        ("fps=20,fps=24", 20, 1 / 6),
    ],
    ids=["soft strobe", "hard strobe", "ones outside the middle", "threes", "converted"],
)
def test_a_job_scores_the_whole_clip(tmp_path: Path, effect: str, fps: float, repeated: float) -> None:
    command = ["ffmpeg", "-v", "error", "-f", "rawvideo", "-pix_fmt", "gray", "-s", "128x72", "-r", "24", "-i", "-"]
    command += ["-vf", f"format=yuv420p,{effect}", "-preset", "veryfast", "-crf", "12", str(tmp_path / "a.mp4")]
    subprocess.run(command, input=footage()[:216].tobytes(), check=True)
    segment, _ = InspectingStage().run(tmp_path / "a.mp4")
    assert isinstance(segment, Segment)
    (clip,) = segment.clips
    assert clip.row["true_fps"] == fps
    assert clip.row["repeated_frames"] == pytest.approx(repeated, abs=0.02)
    assert clip.row["stutter"] < 0.02
