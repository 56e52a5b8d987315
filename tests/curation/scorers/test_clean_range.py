"""The choice between a crop and a trim."""

import numpy as np
import pytest

from curation.rules import presets
from curation.scorers.flaws.ranges import Flaw
from curation.scorers.overlays import _repair
from curation.scorers.overlays._face_network import Face
from curation.scorers.overlays._fades import dark_ranges
from curation.scorers.overlays._regions import _shown
from curation.scorers.overlays._repair import Overlay, Timeline, best_repair, trim_reason
from curation.scorers.overlays._subject import framing_weights
from curation.scorers.overlays.bars import Rect
from curation.scorers.overlays.crop import Cropper
from curation.video.repeats import stutter
from tests.curation.scorers.test_overlays import write
from tests.curation.scorers.test_quality import SHOTS, luma

pytestmark = pytest.mark.quick
FRAME, SUBTITLE, TITLE = Rect(0, 0, 512, 288), Rect(100, 230, 400, 288), Rect(60, 100, 450, 180)
ABOVE, LOGO = Rect(0, 0, 512, 230), Rect(440, 0, 512, 26)
TEN_SECONDS = Timeline(np.arange(0, 100, 5), np.arange(101) / 10, min_s=2)


def repair(overlays, *flawed):
    cropper = Cropper(FRAME, [], np.ones((288, 512), np.float32))
    return best_repair(FRAME, [Overlay(*each) for each in overlays], TEN_SECONDS.with_flaws(flawed, "a flaw"), cropper)


@pytest.mark.parametrize(
    ("overlays", "expected"),
    [
        ([(SUBTITLE, 0.9, (range(90, 100),))], (FRAME, range(90))),
        ([(SUBTITLE, 0.9, (range(50, 100),))], (ABOVE, range(100))),
        ([(SUBTITLE, 0.9, (range(100),)), (TITLE, 0.9, (range(20),))], (ABOVE, range(20, 100))),
        ([(TITLE, 0.9, (range(10), range(40, 50)))], (FRAME, range(50, 100))),
        ([(TITLE, 0.7, (range(10),))], (FRAME, range(10, 100))),
        ([(TITLE, 0.3, (range(10),))], (FRAME, range(100))),
        *(([(LOGO, p, (range(100),))], (Rect(0, 26, 512, 288), range(100))) for p in (0.6, 0.7, 0.85)),
        ([(LOGO, 0.55, (range(100),))], (FRAME, range(100))),
        ([(SUBTITLE, 0.4, (range(100),))], (FRAME, range(100))),
        ([(SUBTITLE, 0.7, (range(100),))], (ABOVE, range(100))),
        ([(TITLE, 0.7, (range(100),))], (FRAME, range(100))),
    ],
)
def test_the_repair_that_keeps_more_is_taken(overlays, expected):
    assert repair(overlays) == expected


def test_a_repair_aims_at_what_the_preset_keeps():
    rules = presets.read("clean")["rules"]
    assert rules["overlay_left"]["max"] == _repair.LIKELY
    assert rules["continuity"]["min"] == pytest.approx(1 - _repair.POSSIBLE_CUT)
    assert "crop_loss" not in rules  # so its limit is the default, from which `ENOUGH` follows


@pytest.mark.parametrize(("last_text", "is_shown_between"), [("HEALTH 100", True), ("see you soon", False)])
def test_only_the_same_overlay_at_both_ends_counts_in_between(last_text, is_shown_between):
    frames = np.full((3, 30, 160), 90, np.uint8)
    write(frames[:1], "HEALTH 100", 5, 20)
    write(frames[2:], last_text, 5, 20)
    assert _shown(frames, peaks=np.array([0.9, 0, 0.8])).tolist() == [True, is_shown_between, True]


def test_a_range_that_is_too_short_is_no_repair():
    rectangle, frames = repair([(TITLE, 0.9, (range(85),))])
    assert frames == range(100)
    assert rectangle.area < 0.6 * FRAME.area


def test_the_longer_side_of_a_possible_cut_is_kept():
    assert repair([], range(30, 30)) == (FRAME, range(30, 100))


@pytest.mark.parametrize(
    ("flaws", "overlay", "expected"),
    [
        ({"black frames": range(25, 30), "a title card": range(28)}, (0.9, ()), "a title card"),
        ({"black frames": range(27), "a title card": range(25, 30)}, (0.9, ()), "black frames"),
        ({"black frames": range(5)}, (0.9, (range(5, 30),)), "an overlay"),
        ({"a title card": range(20, 30)}, (0.3, (range(30),)), "a title card"),
        ({"a possible cut": range(30, 30)}, (0.9, (range(10), range(100))), "a possible cut"),
    ],
)
def test_a_trim_is_named_after_its_longest_flaw(flaws, overlay, expected):
    flawed = [Flaw(frames, reason) for reason, frames in flaws.items()]
    assert trim_reason(range(30, 100), flawed, [Overlay(TITLE, *overlay)]) == expected


def test_an_overlay_may_show_up_to_the_next_frames_without_it():
    is_shown = np.isin(np.arange(20), (0, 4, 5, 19))
    assert TEN_SECONDS.around(is_shown) == (range(5), range(16, 30), range(91, 100))


def test_black_frames_take_their_fades_with_them():
    levels = np.concatenate([np.linspace(0, 1, 11), np.ones(30), np.linspace(1, 0, 11)])
    first, last = dark_ranges((luma(*SHOTS[0])[0, ::4, ::4] * levels[:, None, None]).astype(np.uint8))
    assert (first, last) == (range(10), range(42, 52))


def test_a_stop_in_sped_up_footage_is_no_stutter():
    assert stutter(np.tile([12.0, 9, 5, 0.8, 5, 9], 10)) == 0
    assert stutter(np.tile([9.0, 9, 9, 0.8, 9, 9], 10)) > 0.15


@pytest.mark.parametrize(("top", "is_cropped"), [(225, True), (190, False)])
def test_only_a_small_crop_may_take_a_part_of_the_subject(top, is_cropped):
    worth = np.ones((288, 512), np.float32)
    Rect(200, 100, 300, 280).of(worth)[:] = 1.5
    assert bool(Cropper(FRAME, [], worth).best_rectangle([Rect(0, top, 512, 288)]).area) == is_cropped


@pytest.mark.parametrize(
    ("banner_top", "is_cropped"), [(235, True), (175, False)], ids=["below the chest", "at the neck"]
)
def test_a_crop_keeps_the_upper_body_of_a_person_who_only_talks(banner_top, is_cropped):
    face, worth = Rect(226, 90, 286, 165), np.ones((288, 512), np.float32)
    face.of(worth)[:] = 5
    banner, faces = [Rect(0, banner_top, 512, 288)], [Face(face, 0.99)]
    assert Cropper(FRAME, faces, worth + np.linspace(1, 0, 288, dtype=np.float32)[:, None]).best_rectangle(banner).area
    cropper = Cropper(FRAME, faces, worth, framing=framing_weights(FRAME, [face]))
    assert bool(cropper.best_rectangle(banner).area) == is_cropped
