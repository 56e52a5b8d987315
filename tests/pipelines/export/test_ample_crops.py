"""A crop beyond the usual limit is accepted if it leaves a large image with the whole subject."""

import numpy as np
import pytest

import clipmill
from curation.clips.delivery import plan_delivery
from curation.clips.frames import ClipFrames
from curation.scorers.frames import scene_of
from curation.scorers.overlays._repair import Overlay, Timeline, best_repair
from curation.scorers.overlays._subject import weights_of
from curation.scorers.overlays.bars import Rect
from curation.scorers.overlays.crop import Cropper
from curation.scorers.overlays.marks import Subject, repair_columns
from curation.scoring.scorer import ClipInput
from tests.synthetic import make_dataset

pytestmark = pytest.mark.quick
SIDES = ("left", "top", "right", "bottom")
FRAME = Rect(0, 0, 512, 288)
# Two logos, a score bar and a column of results leave 49 % of the image.
BROADCAST = [Rect(0, 0, 512, 36), Rect(0, 236, 512, 288), Rect(0, 0, 76, 288), Rect(436, 0, 512, 288)]


def cropped(height, subject, box=(0.15, 0.125, 0.85, 0.825)):
    row = {"width": height * 16 // 9, "height": height, "picture_area": 1.0, "crop_subject": subject}
    row |= {f"crop_{side}": float(at) for side, at in zip(SIDES, (0, 0, 1, 1), strict=True)}
    row |= {f"clean_{side}": at for side, at in zip(SIDES, box, strict=True)}
    return row | {"crop_area": (box[2] - box[0]) * (box[3] - box[1]), "frames": 50, "rate_fps": 25.0, "duration_s": 2.0}


CLIPS = {
    "large": cropped(1080, 0.95),
    "small": cropped(720, 0.95),
    "without its subject": cropped(1080, 0.6),
    "of an earlier release": cropped(1080, None),
    "a detail of 4K": cropped(2160, 0.95, (0.3, 0.3, 0.7, 0.7)),
}


@pytest.mark.parametrize(("limit", "expected"), [(0.4, ["large"]), (0.39, []), (0.6, list(CLIPS)[:4])])
def test_a_decision_and_the_delivery_agree_on_which_crops_leave_enough(tmp_path, limit, expected):
    names = iter(CLIPS)

    def change(_, row):
        name = next(names)
        row.update(CLIPS[name], caption_spatial=name)

    clips = clipmill.open(make_dataset(tmp_path, clips=len(CLIPS), sources=1, media=False, change=change))
    kept = list(clips.filter({"crop": "auto", "crop_loss": {"max": limit}}))
    assert [clip["caption_spatial"] for clip in kept] == expected
    assert [name for name, row in CLIPS.items() if plan_delivery(row, limit).is_cropped] == expected
    assert [clip["crop_loss"] for clip in kept] == pytest.approx([0.51] * len(kept))


@pytest.mark.parametrize(
    ("size_px", "column", "is_cropped"), [((1920, 1080), 16, True), ((1280, 720), 16, False), ((1920, 1080), 4, False)]
)
def test_the_search_takes_a_large_crop_only_with_the_whole_subject(size_px, column, is_cropped):
    motion = np.zeros((32, 32), np.float32)
    motion[12:20, column - 2 : column + 2] = 20
    cropper = Cropper(FRAME, [], weights_of(motion, FRAME), size_px)
    overlays = [Overlay(box, 0.7, (range(50),)) for box in BROADCAST]
    repair = best_repair(FRAME, overlays, Timeline(np.arange(0, 50, 12), np.arange(51) / 25), cropper)
    assert repair.rectangle == (Rect(76, 36, 436, 236) if is_cropped else FRAME)


@pytest.mark.parametrize(("subject", "is_cropped"), [(1.0, True), (None, False)])
def test_marks_give_a_large_crop_only_to_a_clip_that_was_stored_with_its_subject(subject, is_cropped):
    boxes = [dict(zip(SIDES, np.divide(box, (512, 288) * 2), strict=True)) for box in BROADCAST]
    row = cropped(1080, subject, (0, 0, 1, 1)) | {"face_left": None}
    row["overlay_boxes"] = [box | {"start_s": 0, "end_s": 2, "probability": 0.9} for box in boxes]
    assert plan_delivery(row | repair_columns(row, [], may_grow=False), 0.4).is_cropped == is_cropped


def test_a_reviewed_crop_stays_although_the_search_would_spare_more_of_the_subject():
    motion = np.zeros((16, 16))
    motion[6:14, 6:10] = 1
    boxes = [dict(zip(SIDES, (left, 0.66, left + 0.3, 1), strict=True)) for left in (0, 0.7)]
    row = cropped(720, 1.0, (0, 0, 1, 1)) | {"face_left": None}
    row["overlay_boxes"] = [box | {"start_s": 0, "end_s": 2, "probability": 1.0} for box in boxes]
    columns = repair_columns(row, [Subject([], motion.tolist())], may_grow=False)
    assert columns["crop_area"] == pytest.approx(0.66, abs=0.01)
    assert columns["crop_subject"] < 0.8


@pytest.mark.parametrize(("name", "width"), [("large", 358), ("small", 512), ("without its subject", 512)])
def test_the_scores_of_quality_measure_a_crop_that_is_delivered_and_no_scrap(name, width):
    row, frames = CLIPS[name], ClipFrames(b"")
    frames.sampled, frames.run = np.zeros((2, 288, 512), np.uint8), np.zeros((50, 72, 128), np.uint8)
    frames.edges_s = np.arange(51) / 25
    assert scene_of(ClipInput(None, None, b"", row, decoded=frames), row).sampled.shape[2] == pytest.approx(
        width, abs=2
    )


@pytest.mark.parametrize(("subject", "is_cropped"), [(None, True), (1.0, False)])
def test_a_corrected_clip_of_an_earlier_release_keeps_its_crop_of_a_doubtful_overlay(subject, is_cropped):
    doubtful = dict(zip(SIDES, (0, 0, 0.2, 0.1), strict=True)) | {"start_s": 0, "end_s": 2, "probability": 0.55}
    row = cropped(720, subject) | {"overlay_boxes": [doubtful], "face_left": None}
    assert (repair_columns(row, [], may_grow=False)["crop_area"] < 1) == is_cropped
