"""A clip is trimmed until its first and last frames agree with its interior, whatever an editor did to them."""

import subprocess

import cv2
import numpy as np
import pytest

from curation.dataset.segment import Segment
from curation.rules import presets
from curation.scorers.flaws.ends import TRIMMED_FROM, end_change, settled_range
from curation.source import SourceSettings
from tests.curation.inspected import InspectingStage, inspected_again
from tests.curation.scorers.test_quality import luma, warped

FPS = 25.0
EFFECTS = {
    "flash": lambda frame, k: cv2.addWeighted(frame, 1 - k, np.full_like(frame, 255), k, 0),
    "whip": lambda frame, k: cv2.blur(warped(frame, 40 * k, 0), (1 + round(30 * k), 1)),
    "lost focus": lambda frame, k: cv2.GaussianBlur(frame, (0, 0), 0.4 + 3 * k),
    "push": lambda frame, k: np.roll(np.hstack([frame, 255 - frame]), round(60 * k), axis=1)[:, : frame.shape[1]],
    "sticker": lambda frame, k: cv2.circle(frame.copy(), (90, 30), round(8 + 20 * k), 255, cv2.FILLED),
}


def shot(size=(128, 72)):
    """Four seconds."""
    return np.concatenate([luma("bigbuckbunny.mp4", first, 1, size) for first in (30, 80)])


def begun_with(effect, frames, count):
    edited = frames.copy()
    edited[:count] = [EFFECTS[effect](frames[number], 1 - number / count) for number in range(count)]
    return edited


@pytest.mark.quick
@pytest.mark.parametrize("count", [1, 5, 11])
@pytest.mark.parametrize("effect", EFFECTS)
def test_a_transition_is_trimmed_off_either_end(effect, count):
    frames = begun_with(effect, shot(), count)
    kept = settled_range(frames, FPS)
    assert count <= kept.start <= count + 5
    assert kept.stop == len(frames)
    assert settled_range(frames[::-1], FPS) == range(len(frames) - kept.start)
    assert end_change(frames, FPS) > TRIMMED_FROM > end_change(frames[kept.start :], FPS)


@pytest.mark.quick
@pytest.mark.parametrize(
    "change",
    [
        lambda frames: frames,
        lambda frames: np.repeat(frames[::3], 3, axis=0),
        lambda frames: np.stack([warped(frame, -number, 0) for number, frame in enumerate(frames)]),
        lambda frames: np.where(np.arange(len(frames))[:, None, None] == 50, np.uint8(255), frames),
        lambda frames: frames[:1],
        lambda frames: frames[:, :1],
    ],
    ids=["as it is", "on threes", "a pan", "a flash in the middle", "one frame", "one row"],
)
def test_a_shot_without_a_transition_stays_whole(change):
    frames = change(shot())
    assert settled_range(frames, FPS) == range(len(frames))


def curated(frames, folder, settings):
    command = "ffmpeg -v error -f rawvideo -pix_fmt gray -s 256x144 -r 25 -i - -pix_fmt yuv420p -preset veryfast"
    subprocess.run([*command.split(), folder / "video.mp4"], input=frames.tobytes(), check=True)
    parts = InspectingStage(settings, overlays=True).run(folder / "video.mp4")
    (clip,) = (clip for part in parts if isinstance(part, Segment) for clip in part.clips)
    return clip


def with_sticker():
    """Shot detection finds nothing in it."""
    return begun_with("sticker", shot((256, 144)), 4)


def test_a_job_and_a_later_score_trim_the_same_frames(tmp_path):
    settings = SourceSettings()
    clip = curated(with_sticker(), tmp_path, settings)
    assert (clip.row["frames"], clip.row["clean_reason"]) == (100, "a possible transition")
    assert 4 <= clip.row["clean_start_frame"] <= 9
    assert clip.row["end_change"] < TRIMMED_FROM
    assert inspected_again(clip, overlays=True).row == clip.row


@pytest.mark.parametrize("setting", [{"min_s": 3.9}, {"detector": "off"}])
def test_a_clip_that_must_not_be_trimmed_is_dropped(setting, tmp_path):
    clip = curated(with_sticker(), tmp_path, SourceSettings(**setting))
    assert clip.row["clean_start_frame"] is None
    assert clip.row["end_change"] > TRIMMED_FROM == presets.read("clean")["rules"]["end_change"]["max"]


@pytest.mark.quick
@pytest.mark.parametrize("effect", [*EFFECTS, "subject"])
def test_only_a_subject_that_leaves_a_fixed_scene_is_no_transition(effect):
    frames = np.stack([shot()[0]] * 60)
    if effect == "subject":
        for number in range(8):
            cv2.circle(frames[number], (14 - 5 * number, 40), 20, 0, cv2.FILLED)
        assert end_change(frames, FPS) == TRIMMED_FROM
    else:
        assert end_change(begun_with(effect, frames, 8), FPS) > TRIMMED_FROM
