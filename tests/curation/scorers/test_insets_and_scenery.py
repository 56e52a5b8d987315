"""An inset in a corner and a logo on black are found, and an object before a fixed camera is no overlay."""

import cv2
import numpy as np
import pytest

from curation.scorers.overlays._insets import corner_inset, has_straight_outline
from curation.scorers.overlays._planes import shared_edges
from curation.scorers.overlays._regions import find_regions
from curation.scorers.overlays.bars import Rect
from curation.scorers.text.text_area import PPOCRTextArea
from tests.curation.scorers.test_overlays import FRAME, findings, write
from tests.curation.scorers.test_quality import SHOTS, luma

pytestmark = pytest.mark.quick


def with_inset(box, *, is_round, moves=True):
    frames, other = luma(*SHOTS[0]).copy(), luma(*SHOTS[1])[0]
    shape = np.ones((box.height, box.width), np.uint8)
    if is_round:
        shape = cv2.circle(0 * shape, (box.width // 2,) * 2, box.width // 2, 1)
    for number, frame in enumerate(frames):
        shown = cv2.resize(np.roll(other, 40 * number * moves, axis=1), shape.shape[::-1], interpolation=cv2.INTER_AREA)
        np.copyto(box.of(frame), shown, where=shape > 0)
    return frames


@pytest.mark.parametrize(
    ("box", "is_round"),
    [(Rect(362, 198, 502, 278), False), (Rect(0, 0, 100, 76), False), (Rect(10, 192, 98, 280), True)],
)
def test_an_inset_is_cropped_away(box, is_round):
    frames = with_inset(box, is_round=is_round)
    found = corner_inset(frames, FRAME)
    assert box.within(found.grown(2, 2)) == box
    assert found.area < 1.5 * box.area
    assert not findings(frames).rectangle.within(box).area


def test_an_inset_is_found_between_bars_and_a_tiny_image_has_none():
    frames = with_inset(Rect(362, 198, 502, 278), is_round=False)
    padded = np.pad(frames, ((0, 0), (40, 40), (0, 0)))
    assert corner_inset(padded, FRAME.moved(0, 40)) == corner_inset(frames, FRAME).moved(0, 40)
    assert corner_inset(frames, Rect(0, 0, 512, 20)) is None


def test_a_weak_outline_counts_where_the_network_suspects_an_inset():
    frames = with_inset(Rect(362, 198, 502, 278), is_round=False)
    frames[:, 190:206, 362:392] = 128  # its corner does not stand out from the scene
    assert corner_inset(frames, FRAME) is None
    assert corner_inset(frames, FRAME, is_suspected=True) is not None


def test_a_painting_or_a_texture_before_a_fixed_camera_is_no_inset():
    painting = with_inset(Rect(362, 198, 502, 278), is_round=False, moves=False)[[0] * 4]
    assert corner_inset(painting, FRAME) is None
    texture = np.random.default_rng(0).integers(0, 256, (1, 288, 512), np.uint8).repeat(4, axis=0)
    texture[2:] //= 2  # the light changes
    assert corner_inset(texture, FRAME) is None


def test_a_subject_on_black_is_no_title_card():
    disc = cv2.circle(np.zeros((288, 512), np.uint8), (256, 144), 90, 1, -1)
    assert findings(luma(*SHOTS[0]) * disc).kinds["title_card"] < 0.5


@pytest.mark.parametrize(("is_fixed", "peak", "regions"), [(True, 0.7, 0), (True, 0.99, 1), (False, 0.7, 1)])
def test_before_a_fixed_camera_only_what_the_network_is_sure_of_counts(is_fixed, peak, regions):
    scene, label = luma(*SHOTS[0])[0], Rect(400, 224, 464, 256)
    frames = np.stack([np.roll(scene, 0 if is_fixed else 30 * number, axis=1) for number in range(6)])
    label.of(frames)[:] = label.of(scene)
    masks = np.zeros((6, 36, 64), np.float32)
    masks[:, 28:32, 50:58] = peak
    for shared in (None, shared_edges(frames)):
        found = find_regions(masks, frames, shared, FRAME, lambda image: [])
        assert sum(region.box.within(label).area > 0 for region in found) == regions


@pytest.mark.parametrize(("step_px", "shown"), [(30, [0, 1, 2, 3, 4, 5]), (130, [2])], ids=["drifts", "jumps"])
def test_a_name_is_followed_into_the_frames_in_which_the_network_misses_it(step_px, shown):
    frames = luma(*SHOTS[0])[:1].repeat(6, axis=0)
    for number in range(6):
        write(frames[number : number + 1], "@river.walks", (160 + step_px * (number - 2)) % 400, 142)
    masks = np.zeros((6, 36, 64), np.float32)
    masks[2, 16:19, 20:35] = 0.999
    found = find_regions(masks, frames, None, FRAME, PPOCRTextArea().boxes)
    region = max(found, key=lambda each: each.probability)
    assert np.flatnonzero(region.shown).tolist() == shown
    assert (region.box.left < 110 and region.box.right > 340) == (step_px == 30)


@pytest.mark.parametrize("scene_px", [0, 2], ids=["before a fixed camera", "in a pan"])
def test_a_name_that_drifts_over_the_scene_is_an_overlay(scene_px):
    scene = luma(*SHOTS[0])[0]
    frames = np.stack([np.roll(scene, 12 * scene_px * number, axis=1) for number in range(6)])
    for number in range(6):
        write(frames[number : number + 1], "@hill.runner", 100 + 30 * number, 200 + 10 * number)
    assert findings(frames).overlays


def test_a_tilted_screen_lacks_the_outline_of_an_inset_or_a_split_screen():
    box = Rect(200, 80, 340, 170)
    window = with_inset(box, is_round=False)
    assert has_straight_outline(window, [box.grown(8, 8)])
    assert not has_straight_outline(window, [Rect(20, 190, 160, 280)])  # a door's edges are no outline of a screen
    assert has_straight_outline(with_inset(Rect(0, 0, 256, 288), is_round=False), [])
    tilt = cv2.getRotationMatrix2D((256, 144), 6, 1.2)
    assert not has_straight_outline(np.stack([cv2.warpAffine(frame, tilt, (512, 288)) for frame in window]), [box])


@pytest.mark.parametrize(("radius", "is_mark"), [(25, True), (90, False)])
def test_the_rim_of_a_cup_is_too_large_for_a_letter(radius, is_mark):
    def as_one_letter(image):
        return [cv2.findNonZero(cv2.Canny(image, 50, 100))]

    frames = cv2.circle(np.full((288, 512), 180, np.uint8), (256, 144), radius, 90, 3)[None].repeat(6, axis=0)
    found = find_regions(np.zeros((6, 36, 64), np.float32), frames, shared_edges(frames), FRAME, as_one_letter)
    assert any(region.probability > 0.6 for region in found) == is_mark


@pytest.mark.parametrize(
    ("board", "is_overlay"),
    [(Rect(96, 200, 288, 288), False), (Rect(96, 168, 288, 256), True), (Rect(8, 200, 200, 288), True)],
    ids=["a counter on the bottom edge", "a title with a margin", "a lower third at the side"],
)
def test_a_sign_that_stands_in_the_scene_is_no_overlay(board, is_overlay):
    frames = luma(*SHOTS[0])[:1].repeat(6, axis=0)
    board.of(frames)[:] = 90
    write(frames, "FRESH FISH", board.left + 20, board.top + 50)
    masks = np.zeros((6, 36, 64), np.float32)
    Rect(*(edge // 8 for edge in board)).of(masks)[:] = 0.999
    (region,) = find_regions(masks, frames, None, FRAME, PPOCRTextArea().boxes)
    assert (region.probability >= 0.6) == is_overlay


@pytest.mark.parametrize("is_in_scene", [False, True], ids=["over the scene", "with the scene"])
def test_a_faint_line_is_an_overlay_if_it_drifts_against_the_scene(is_in_scene):
    scene = luma(*SHOTS[1])[0]
    frames = np.stack([np.roll(scene, 30 * number * is_in_scene, axis=1) for number in range(6)])
    for number in range(6):
        write(frames[number : number + 1], "@river.walks", 60 + 30 * number, 142)
    masks = np.zeros((6, 36, 64), np.float32)
    masks[2, 16:19, 15:30] = 0.93
    (region,) = find_regions(masks, frames, None, FRAME, PPOCRTextArea().boxes)
    assert (region.probability >= 0.6) != is_in_scene
