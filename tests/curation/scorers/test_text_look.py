"""The light look before CRAFT: text that it sees, film without any, the same text in several frames of a clip, and a
faint mark that stays."""

import os
import subprocess
import sys
from collections.abc import Sequence
from importlib.metadata import distribution

import numpy as np
import pytest
from PIL import Image, ImageDraw, ImageFont

from curation.errors import CannotScore
from curation.scorers.text.text_area import Polygon, PPOCRTextArea
from curation.scorers.text.text_look import SURELY, TextLook
from tests.curation.inspected import showing
from tests.curation.scorers.drawn_text import with_text
from tests.curation.scorers.loaded_models import text_scorer
from tests.media import film_frames

pytestmark = pytest.mark.usefixtures("each_frame_once")


@pytest.fixture(scope="module")
def look() -> TextLook:
    return TextLook()


def asked(look: TextLook, frames: Sequence[np.ndarray]) -> list[int | None]:
    """Per frame the number of the one whose view shows its text; None where there is none."""
    views = look.views(frames)
    return [None if view is None else next(k for k, each in enumerate(views) if each is view) for view in views]


@pytest.fixture(scope="module")
def film() -> np.ndarray:
    return film_frames("bigbuckbunny.mp4", 3, step=20)


@pytest.mark.parametrize("height_share", [0.04, 0.2])
def test_text_on_real_film_is_seen(look: TextLook, film: np.ndarray, height_share: float) -> None:
    titled = [with_text(frame, height_share)[0] for frame in film]
    assert [asked(look, [frame]) for frame in titled] == [[0]] * 3


def test_film_without_text_and_blank_frames_are_not_asked_about(look: TextLook, film: np.ndarray) -> None:
    assert asked(look, [film[0], np.zeros_like(film[0])]) == [None] * 2


def test_only_frames_that_may_have_text_get_more_than_a_glance(film: np.ndarray) -> None:
    class Recording(PPOCRTextArea):
        def boxes(self, frame: np.ndarray) -> list[Polygon]:
            looked_at.append(frame)
            return super().boxes(frame)

    looked_at: list[np.ndarray] = []
    titled = with_text(film[1], 0.06)[0]
    assert asked(TextLook(Recording()), [film[0], titled, film[2]]) == [None, 1, None]
    assert [frame is titled for frame in looked_at] == [True]


def test_the_same_text_is_asked_about_once_and_other_text_again(look: TextLook, film: np.ndarray) -> None:
    mark = [with_text(frame, 0.12, (0.05, 0.8))[0] for frame in film]
    moved = with_text(film[2], 0.12, (0.05, 0.1))[0]
    assert asked(look, mark) == [0, 0, 0]
    assert asked(look, [mark[0], film[0], moved]) == [0, None, 2]
    assert asked(look, [mark[0], mark[1][:, :-64]]) == [0, 1], "frames of another size"


def marked(frame: np.ndarray, at: float) -> np.ndarray:
    """The frame under the outlines of letters, 15 % white, as a stock library marks its films."""
    height, width = frame.shape[:2]
    letters = Image.new("L", (width, height))
    font = ImageFont.load_default(round(0.07 * height))
    place = (at * width, 0.45 * height)
    ImageDraw.Draw(letters).text(place, "stockfilm", fill=0, font=font, stroke_width=3, stroke_fill=255)
    cover = 0.15 * np.asarray(letters, np.float32)[..., None] / 255
    return np.uint8(frame * (1 - cover) + 255 * cover)


def test_a_faint_mark_that_stays_is_asked_about_once(look: TextLook, film: np.ndarray) -> None:
    frames = [marked(frame, 0.3) for frame in film]
    assert PPOCRTextArea(surely=SURELY).detect(frames) == [[]] * 3, "PP-OCR misses it"
    assert asked(look, frames) == [0, 0, 0]


class Counting:
    """A detector that says that all it sees is text, and keeps what it was asked."""

    name = "counting"

    def __init__(self) -> None:
        self.asked: list[np.ndarray] = []

    def detect(self, frames: Sequence[np.ndarray]) -> list[list[Polygon]]:
        self.asked.extend(frames)
        return [[np.array([[0, 0], [w, 0], [w, h], [0, h]], np.float32)] for h, w, _ in (f.shape for f in frames)]


def test_a_row_says_which_frames_the_detector_has_seen(look: TextLook, film: np.ndarray) -> None:
    titled = with_text(film[0], 0.1)[0]
    stamp = np.zeros((16, 16, 3), np.uint8)
    shown = [[film[0], titled, titled], [film[0]] * 3, [stamp] * 3]
    clips = [showing({"clip_id": str(k)}, frames) for k, frames in enumerate(shown)]
    detector = Counting()
    text_scorer(detector, look=look).run(clips)
    first, second, small = (clip.row for clip in clips)
    area = first["text_area"][1]
    assert first["text_area"] == [0.0, area, area]
    assert 0.1 < area < 0.9, "the part of the frame around the text"
    assert first["text_area_by"] == [look.name, "counting", "counting"]
    assert second["text_area"] == [0.0] * 3
    assert second["text_area_by"] == [look.name] * 3
    assert (small["text_area_error"], small.get("text_area_by")) == ("too_small", None)
    assert {row["text_area_model"] for row in (first, second, small)} == {"counting"}
    assert len(detector.asked) == 1


def test_a_clip_does_not_take_the_text_of_the_one_before(look: TextLook, film: np.ndarray) -> None:
    titled = with_text(film[0], 0.1)[0]
    detector = Counting()
    text_scorer(detector, look=look).run([showing({}, [titled] * 3) for _ in range(2)])
    assert len(detector.asked) == 2


def test_a_frame_that_is_too_small_is_refused(look: TextLook) -> None:
    with pytest.raises(CannotScore) as caught:
        look.views([np.zeros((16, 16, 3), np.uint8)])
    assert caught.value.reason == "too_small"


def test_text_is_measured_without_torch_and_with_another_malloc() -> None:
    """Torch takes seconds to import, in each process of a job that is over in half a minute."""
    script = (
        "import sys, cv2, numpy as np\n"
        "from tests.curation.inspected import showing\n"
        "from curation.scorers.text.text_area import CraftTextArea\n"
        "from curation.scorers.text.text_look import TextLook\n"
        "from tests.curation.scorers.loaded_models import text_scorer\n"
        "frame = np.full((96, 160, 3), 60, np.uint8)\n"
        "cv2.putText(frame, 'TITLE', (30, 60), cv2.FONT_HERSHEY_SIMPLEX, 1, (240, 240, 240), 3)\n"
        "clip = showing({}, [frame] * 3)\n"
        "text_scorer(CraftTextArea(threads=1), look=TextLook()).run([clip])\n"
        "assert min(clip.row['text_area']) > 0.1, clip.row\n"
        "assert not {'torch', 'rapidocr'} & sys.modules.keys()\n"
    )
    jemalloc = distribution("ray").locate_file("ray/core/libjemalloc.so")
    assert jemalloc.exists() or sys.platform != "linux"
    untold = {name: value for name, value in os.environ.items() if not name.startswith("TBB_")}
    subprocess.run([sys.executable, "-c", script], check=True, env=untold | {"LD_PRELOAD": str(jemalloc)})
