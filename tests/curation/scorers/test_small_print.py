"""Dense small text counts in the text area, in whichever frame of a clip it shows."""

import cv2
import numpy as np
import pytest
from PIL import Image, ImageDraw, ImageFont

from curation.scorers.text.fast_text import FastTextArea
from curation.scorers.text.text_area import PPOCRTextArea, union_ratio
from curation.scorers.text.text_look import TextLook, has_small_print
from tests.media import film_frames
from tests.media.pages import STYLES, page


def small(kind: str, letters: float = 0.02) -> tuple[np.ndarray, float]:
    """A page as the shared decode gives it."""
    frame, drawn = page(kind, (1024, 576), letters, 0.6)
    return cv2.resize(frame, (512, 288), interpolation=cv2.INTER_AREA), drawn


@pytest.mark.parametrize("kind", STYLES)
def test_letters_of_two_percent_are_measured(kind: str) -> None:
    frame, drawn = small(kind)
    assert 0.7 * drawn < union_ratio(FastTextArea().boxes(frame), 288, 512) < 2.2 * drawn


@pytest.mark.parametrize("letters", [0.02, 0.04])
def test_no_first_look_skips_a_page_at_the_start_of_a_clip(letters: float) -> None:
    frames = [small("credits", letters)[0], *[np.zeros((288, 512, 3), np.uint8)] * 2]
    assert [bool(boxes) for boxes in FastTextArea().detect(frames)] == [True, False, False]
    assert TextLook().views(frames)[0] is not None


def test_a_large_box_that_is_read_by_chance_is_not_confirmed(monkeypatch) -> None:
    person = np.array([[100, 60], [400, 60], [400, 200], [100, 200]], np.float32)
    characters = iter([2, 0, 0])
    monkeypatch.setattr(PPOCRTextArea, "boxes", lambda *_: [person])
    monkeypatch.setattr(FastTextArea, "_characters", lambda *_: next(characters))
    assert FastTextArea().boxes(np.zeros((288, 512, 3), np.uint8)) == []


def test_large_letters_are_confirmed() -> None:
    frame = cv2.putText(np.full((288, 512, 3), 200, np.uint8), "SALE", (90, 180), cv2.FONT_HERSHEY_SIMPLEX, 4, 0, 10)
    assert union_ratio(FastTextArea().boxes(frame), 288, 512) > 0.1


def test_faint_text_does_not_look_like_a_blank_frame() -> None:
    blank = np.full((288, 512, 3), 100, np.uint8)
    frames = [blank + small("credits", 0.04)[0] // 10, blank, blank]
    assert [bool(boxes) for boxes in FastTextArea().detect(frames)] == [True, False, False]


@pytest.mark.parametrize("name", ["bigbuckbunny.mp4", "bikes.mp4"])
def test_foliage_and_streets_get_no_second_look(name: str) -> None:
    assert not any(map(has_small_print, film_frames(name, 3, step=20)))


def test_a_word_whose_capitals_look_like_small_letters_is_confirmed() -> None:
    image, font = Image.new("RGB", (512, 288), "gray"), ImageFont.truetype("DejaVuSans-Bold.ttf", 110)
    ImageDraw.Draw(image).text((256, 144), "WOW", "yellow", font, "mm", stroke_width=11, stroke_fill="black")
    frame = np.asarray(image.rotate(10, Image.Resampling.BICUBIC, fillcolor="gray"))
    assert union_ratio(FastTextArea().boxes(frame), 288, 512) > 0.1
