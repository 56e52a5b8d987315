"""The camera's path comes from the background, and `motion.subject` from what moves against it."""

import functools

import cv2
import numpy as np
import pytest

from curation.scorers.motion._camera_label import label_and_confidence
from curation.scorers.motion.camera import LABELS
from curation.scorers.motion.path import camera_path
from tests.benchmarks.scores.subject_motion import write_video
from tests.curation.inspected import InspectingStage
from tests.curation.scorers import composed_shots as shots
from tests.curation.scorers.camera_moves import path_of
from tests.curation.scorers.test_quality import passes
from tests.media import film_frames

pytestmark = pytest.mark.quick
STILL = 0.1  # of `motion.subject`; a cow that walks slowly has about 1


@functools.cache
def man():
    frames = film_frames("carphone_pristine.mp4", shots.FRAMES)
    mask = cv2.ellipse(np.zeros(frames[0].shape[:2], np.uint8), (88, 72), (55, 70), 0, 0, 360, 255, cv2.FILLED)
    return shots.Subject(frames, [mask] * len(frames))


@functools.cache
def meadow():
    return film_frames("bigbuckbunny.mp4", 1)[0]


def shot(label, area=0.0, *, is_shaken=False):
    rng = np.random.default_rng(1)
    path = shots.camera_path(label, rng)
    return shots.composed(meadow(), shots.shaken(path, rng) if is_shaken else path, man() if area else None, area, rng)


def run_of(frames):
    gray = (cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in frames)
    return np.stack([cv2.resize(frame, (128, 72), interpolation=cv2.INTER_AREA) for frame in gray])


def measured(run):
    return path_of(np.clip(run, 0, 255).astype(np.uint8), shots.RATE_FPS)


@pytest.mark.parametrize("label", LABELS)
def test_a_large_subject_neither_names_nor_shakes_the_camera(label):
    path = measured(run_of(shot(label, area=0.4)))
    assert label_and_confidence(path)[0] == label
    assert path.shake() < 0.2
    assert path.subject_speed() > 3 * STILL


@pytest.mark.parametrize("label", LABELS)
def test_a_move_over_a_still_scene_has_no_subject(label):
    assert measured(run_of(shot(label))).subject_speed() < STILL


def test_a_large_subject_hides_no_shake():
    assert not passes("shake", measured(run_of(shot("static", area=0.4, is_shaken=True))).shake())


@pytest.mark.parametrize("label", ["static", "horizontal"])
@pytest.mark.parametrize("step_px", [0.5, 1, 2])
def test_a_subject_has_its_speed_against_the_background(label, step_px):
    scene, run = run_of([meadow()])[0], []
    patch, pan_px = run_of(man().frames[:1])[0, 20:50, 45:75], int(label == "horizontal")
    for number in range(25):
        frame = np.roll(scene, pan_px * number, axis=1)
        warp = np.array([[1, 0, 10 + (step_px + pan_px) * number], [0, 1, 20.0]])
        run.append(cv2.warpAffine(patch, warp, (128, 72), frame, borderMode=cv2.BORDER_TRANSPARENT))
    expected = step_px * shots.RATE_FPS / 2 * 16 / 72
    assert measured(np.stack(run)).subject_speed() == pytest.approx(expected, rel=0.25)


@pytest.mark.parametrize("change", ["flicker", "shadow", "noise", "snow"])
def test_light_and_noise_are_no_motion(change):
    run, rng = run_of(shot("static")), np.random.default_rng(0)
    numbers = np.arange(len(run))[:, None, None]
    changed = {
        "flicker": run * (0.8 + 0.2 * np.sin(numbers / 2)),
        "shadow": run * (1 - 0.4 * np.exp(-(((np.arange(128) - 2 * numbers) / 25) ** 2))),
        "noise": run + rng.normal(0, 4, run.shape),
        "snow": rng.normal(128, 25, run.shape),
    }
    path = measured(changed[change])
    assert path.subject_speed() < STILL
    assert path.shake() < 0.1


def test_a_subject_before_a_plain_wall_is_not_the_background():
    run = np.full((60, 72, 128), 150, np.uint8)
    patch = run_of(man().frames[:1])[0, 25:45, 55:75]
    for number, frame in enumerate(run):
        frame[round(26 + 5 * np.sin(0.9 * number)) :][:20, 54:74] = patch
    path = measured(run)
    assert passes("shake", path.shake())
    assert label_and_confidence(path)[0] == "static"
    assert path.subject_speed() > 1


@pytest.mark.parametrize("shape", [(2, 72, 128), (3, 4, 24), (40, 24, 1), (5, 300, 500)])
def test_few_frames_of_any_size_have_a_path(shape):
    run = np.random.default_rng(0).integers(256, size=shape, dtype=np.uint8)
    path = camera_path(run, np.arange(len(run)) / 240)
    assert np.isfinite([path.shake(), path.subject_speed(), label_and_confidence(path)[1]]).all()


@pytest.mark.parametrize("area", [0, 0.3])
def test_a_job_tells_action_from_a_pan_under_a_logo_and_tracks_the_clip_once(tmp_path, monkeypatch, area):
    frames, calls = shot("horizontal", area), []
    for frame in frames:
        frame[10:34, 240:310] = (200, 0, 0)
        cv2.putText(frame, "NEWS", (244, 30), cv2.FONT_HERSHEY_SIMPLEX, 0.7, (255, 255, 255), 2)
    write_video(tmp_path / "a.mp4", frames)
    monkeypatch.setattr("curation.scorers.frames.camera_path", lambda *given: calls.append(1) or camera_path(*given))
    segment, _ = InspectingStage(overlays=True).run(tmp_path / "a.mp4")
    (clip,) = segment.clips
    assert clip.row["camera"] == "horizontal"
    assert clip.row["motion_coarse"] > 0.5
    assert (clip.row["motion_subject"] > 3 * STILL) == bool(area)
    assert len(calls) == 1
