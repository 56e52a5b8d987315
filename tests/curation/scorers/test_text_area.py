"""Text area: drawn text of known area, overlapping boxes, nothing to read, and real film, by both detectors."""

import cv2
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from curation.errors import CannotScore
from curation.scorers.text.text_area import CraftTextArea, PPOCRTextArea, union_ratio
from tests.curation.scorers.drawn_text import with_text
from tests.examples import examples
from tests.media import film_frames


@pytest.fixture(scope="module")
def craft() -> CraftTextArea:
    return CraftTextArea(threads=1)


@pytest.fixture(scope="module")
def pp_ocr() -> PPOCRTextArea:
    return PPOCRTextArea()


def plain(height: int, grey: int = 60) -> np.ndarray:
    return np.full((height, height * 16 // 9, 3), grey, np.uint8)


@pytest.mark.parametrize("height", [360, 1080])
def test_craft_finds_drawn_text_of_known_area(craft: CraftTextArea, height: int) -> None:
    frame, drawn = plain(height), []
    for share, top in ((0.03, 0.1), (0.05, 0.4), (0.1, 0.7)):  # a line in each third of the frame
        frame, area = with_text(frame, share, at=(0.1, top))
        drawn.append(area)
    lines: list[list[np.ndarray]] = [[], [], []]
    for box in craft.boxes(frame):
        lines[int(3 * box[:, 1].mean() / height)].append(box)
    found = [union_ratio(line, *frame.shape[:2]) for line in lines]
    assert found == pytest.approx(drawn, rel=0.25)


@pytest.mark.parametrize("height", [360, 720, 1080])
def test_pp_ocr_finds_drawn_text_of_known_area(pp_ocr: PPOCRTextArea, height: int) -> None:
    for share in (0.05, 0.1):
        frame, true = with_text(plain(height), share)
        assert pp_ocr.ratio([frame])[0] == pytest.approx(true, rel=0.33)


def test_both_detectors_put_the_box_where_the_text_is(craft: CraftTextArea, pp_ocr: PPOCRTextArea) -> None:
    frame, _ = with_text(plain(180), 0.1, at=(0.05, 0.75))
    for detector in (craft, pp_ocr):
        corners = np.concatenate(detector.boxes(frame))
        assert corners[:, 1].min() > 0.72 * 180
        assert corners[:, 0].min() < 0.08 * 320
        assert corners[:, 0].max() < 320


def test_title_on_real_film_stands_out_from_the_film(craft: CraftTextArea, pp_ocr: PPOCRTextArea) -> None:
    film = cv2.resize(film_frames("bikes.mp4", 2, step=200)[1], (320, 136), interpolation=cv2.INTER_AREA)
    titled, true = with_text(film, 0.12, at=(0.05, 0.1))
    for detector in (craft, pp_ocr):
        without, found = detector.ratio([film, titled])
        assert without < 0.01
        assert found - without == pytest.approx(true, rel=0.4)


@pytest.mark.parametrize(("name", "number"), [("bikes.mp4", 29), ("bigbuckbunny.mp4", 66)])
def test_wheels_and_branches_are_no_text(pp_ocr: PPOCRTextArea, name: str, number: int) -> None:
    frame = film_frames(name, 2, step=number)[1]
    assert pp_ocr.ratio([frame])[0] < 0.01


def test_film_without_text_has_no_boxes(craft: CraftTextArea, pp_ocr: PPOCRTextArea) -> None:
    film = cv2.resize(film_frames("bigbuckbunny.mp4", 1)[0], (320, 180), interpolation=cv2.INTER_AREA)
    for detector in (craft, pp_ocr):
        assert detector.boxes(film) == []


@pytest.mark.parametrize("grey", [0, 128, 255])
def test_blank_frame_is_zero(craft: CraftTextArea, pp_ocr: PPOCRTextArea, grey: int) -> None:
    for detector in (craft, pp_ocr):
        assert detector.ratio([plain(180, grey)])[0] == 0.0


def test_frames_of_different_sizes_and_order_in_one_call(craft: CraftTextArea) -> None:
    small, _ = with_text(plain(90), 0.2)
    tall = np.ascontiguousarray(np.rot90(plain(90)))
    together = craft.ratio([small, tall, plain(180), small])
    assert together[0] == pytest.approx(craft.ratio([small])[0], rel=1e-3)
    assert together[0] == together[3] > 0
    assert together[1] == together[2] == 0


def test_a_strip_is_taken_and_a_stamp_is_refused(craft: CraftTextArea, pp_ocr: PPOCRTextArea) -> None:
    strip = np.tile(np.arange(320, dtype=np.uint8)[None, :, None] // 3, (80, 1, 3))  # 4:1
    for detector in (craft, pp_ocr):
        assert detector.ratio([strip])[0] == 0.0
        with pytest.raises(CannotScore) as caught:
            detector.ratio([np.zeros((16, 16, 3), np.uint8)])
        assert caught.value.reason == "too_small"
        with pytest.raises(ValueError, match="RGB"):
            detector.ratio([np.zeros((90, 160), np.uint8)])


def test_overlapping_boxes_count_once() -> None:
    left = np.array([[0, 0], [59, 0], [59, 49], [0, 49]], np.float32)
    right = left + np.array([40, 0], np.float32)
    assert union_ratio([left], 50, 200) == pytest.approx(60 / 200)
    assert union_ratio([left, right], 50, 200) == pytest.approx(100 / 200)
    assert union_ratio([left, left], 50, 200) == pytest.approx(60 / 200)
    assert union_ratio([], 50, 200) == 0.0


def test_a_box_that_leaves_the_frame_counts_only_inside() -> None:
    box = np.array([[-50, -50], [300, -50], [300, 300], [-50, 300]], np.float32)
    assert union_ratio([box], 50, 200) == 1.0


@examples(50)
@given(st.lists(st.tuples(*[st.integers(0, 60)] * 4), max_size=6))
def test_union_is_at_least_the_largest_and_at_most_the_sum(rectangles: list[tuple[int, int, int, int]]) -> None:
    polygons = [np.array([[x, y], [x + w, y], [x + w, y + h], [x, y + h]], np.float32) for x, y, w, h in rectangles]
    alone = [union_ratio([p], 64, 64) for p in polygons]
    together = union_ratio(polygons, 64, 64)
    assert max(alone, default=0) <= together <= min(1.0, sum(alone)) + 1e-12
