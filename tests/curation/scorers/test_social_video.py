"""Decorated frames, captions that come word by word, and a phone's floating button stay out of a clip."""

import subprocess
from dataclasses import replace

import cv2
import numpy as np
import pytest

from curation.dataset.segment import Segment
from curation.scorers.overlays._changing_text import ChangingText, _changes
from curation.scorers.overlays._phone import floating_button, home_bar
from curation.scorers.overlays._repair import Overlay, Timeline
from curation.scorers.overlays.bars import Rect, inside_bars
from curation.scorers.overlays.scorer import Bars, Overlays
from curation.scorers.text.fast_text import FastTextArea
from curation.weights.registry import full_version
from curation.weights.retired import mixed_version
from tests.curation.inspected import InspectingStage
from tests.curation.scorers.test_overlays import FRAME, _search, write
from tests.curation.scorers.test_quality import SHOTS, luma, warped
from tests.media.packaged import film

pytestmark = pytest.mark.quick
INSIDE = Rect(0, 150, 288, 380)
TIMELINE = Timeline(np.arange(0, 50, 12), np.arange(51) / 25)
WORD = Rect(195, 215, 320, 242)


def framed(pictures, moves=False):
    """A portrait video whose frame is full of detail."""
    pattern = cv2.resize(np.random.default_rng(0).integers(0, 70, (128, 288), np.uint8), (288, 512))
    frames = np.stack([np.roll(pattern, 9 * number * moves, axis=1) for number in range(len(pictures))])
    INSIDE.of(frames)[:] = [cv2.resize(each, (INSIDE.width, INSIDE.height)) // 2 + 110 for each in pictures]
    return frames


def pan():
    return [np.roll(luma(*SHOTS[0])[0], 70 * number, axis=1) for number in range(6)]


@pytest.mark.parametrize("moves", [False, True])
def test_a_decorated_frame_is_a_pair_of_bars(moves):
    assert inside_bars(framed(pan(), moves)) == pytest.approx(INSIDE, abs=1)


def test_where_nothing_moves_only_the_source_tells_a_frame_from_a_shelf():
    still = framed(pan()[:1] * 4)
    assert inside_bars(still) == Rect(0, 0, 288, 512)
    assert inside_bars(still, of_source=INSIDE) == INSIDE


def test_a_shot_that_fills_the_screen_does_not_get_the_frame_of_its_source():
    assert inside_bars(luma(*SHOTS[1]), of_source=Rect(0, 60, 512, 228)) == FRAME


def test_a_small_picture_has_a_blurred_frame_on_all_sides():
    footage, picture = luma(*SHOTS[0]), Rect(120, 65, 392, 223)
    frames = np.stack([cv2.GaussianBlur(frame, (0, 0), 12) // 3 for frame in footage])
    picture.of(frames)[:] = [cv2.resize(frame, (picture.width, picture.height)) for frame in footage]
    assert inside_bars(frames) == pytest.approx(picture, abs=1)


def search_in(frames):
    """The search in a clip of 50 frames, and their tiny copies."""
    reader = FastTextArea(large=0, small_print=False)
    run = np.stack([cv2.resize(frame, (128, 72), interpolation=cv2.INTER_AREA) for frame in frames])
    return ChangingText(frames[TIMELINE.numbers], TIMELINE, FRAME, reader.boxes), run


def test_a_word_that_shows_for_half_a_second_is_found_unless_it_is_known():
    frames = luma(*SHOTS[0], step=1).copy()
    write(frames[18:30], "REALLY", 195, 240, size=1.1)
    search, run = search_in(frames)
    found = search.at_sudden_changes(run, known=[])
    assert any(WORD.within(each.box).area > 0.8 * WORD.area and each.shows_in(range(18, 19)) for each in found)
    assert all(each.box.height < 60 for each in found)
    assert not search.at_sudden_changes(run, known=[Overlay(WORD.grown(20, 10), 0.9, (range(50),))])


def test_a_caption_is_found_although_the_frame_beside_its_change_shows_a_pause():
    frames = luma(*SHOTS[0], step=1).copy()
    write(frames[14:22], "REALLY", 195, 240, size=1.1)
    captioned = frames.copy()
    write(captioned, "SURELY", 195, 240, size=1.1)
    opacity = np.clip((np.arange(50) - 26) / 10, 0, 1)[:, None, None]
    search, run = search_in((frames * (1 - opacity) + captioned * opacity).astype(np.uint8))
    assert any(each.shows_in(range(14, 22)) for each in search.at_sudden_changes(run, known=[]))


def test_neither_a_sign_in_the_scene_nor_a_light_that_comes_on_is_a_caption():
    scene = luma(*SHOTS[0])[:1].copy()
    write(scene, "BAKERY", 150, 100, size=1.1)
    frames = np.stack([warped(scene[0], 2 * number, 0) for number in range(50)])
    WORD.of(frames[20:])[:] = 250
    search, run = search_in(frames)
    assert not search.at_sudden_changes(run, known=[])


def test_a_change_without_strokes_is_not_read():
    frames = np.full((50, FRAME.height, FRAME.width), 90, np.uint8)
    WORD.of(frames[20:])[:] = 190
    search, run = search_in(frames)
    assert list(_changes(run, frames.shape[1:]))
    read = []
    assert not replace(search, read_text=lambda image: read.append(image) or []).at_sudden_changes(run, known=[])
    assert not read


def with_disc(frames, centre, blur_px=0.5):
    """A translucent bright disc on a dark plate."""
    plate = Rect(*centre, *centre).grown(22, 22)
    disc = cv2.GaussianBlur(cv2.circle(np.zeros(frames.shape[1:], np.float32), centre, 11, 1, -1), (0, 0), blur_px)
    levels = frames.astype(np.float32)
    plate.of(levels)[:] *= 0.5
    return (levels + 90 * disc).astype(np.uint8)


@pytest.mark.parametrize("centre", [(488, 140), (24, 60), (300, 264)])
def test_a_floating_button_is_found_at_any_border(centre):
    found = floating_button(with_disc(np.stack(pan()), centre))
    assert found == pytest.approx(Rect(*centre, *centre).grown(23, 23), abs=4)


def test_a_blurred_light_and_a_ball_in_the_middle_are_no_buttons():
    frames = np.stack(pan())
    assert floating_button(frames) is None
    assert floating_button(with_disc(frames, (488, 140), blur_px=5)) is None
    assert floating_button(with_disc(frames, (256, 144))) is None


@pytest.mark.parametrize(("left", "right", "is_found"), [(190, 322, True), (100, 300, False), (0, 512, False)])
def test_a_centred_line_at_the_bottom_of_one_frame_is_the_home_bar(left, right, is_found):
    frames = luma(*SHOTS[0]) // 2
    frames[1, 279:283, left:right] = 255
    assert home_bar(frames) == (Rect(left, 274, right, 288) if is_found else None)


@pytest.mark.parametrize(("after_s", "frames"), [(0, (range(25, 50),)), (0.6, (range(40, 50),)), (1.5, ())])
def test_only_the_last_clips_reach_into_the_end_of_a_video(after_s, frames):
    assert TIMELINE._replace(after_s=after_s).end_of_video(1.01) == frames


@pytest.mark.parametrize(("min_s", "kept"), [(0.5, range(5, 26)), (1.5, range(5, 50))])
def test_a_recording_that_is_too_short_to_lose_its_end_is_still_trimmed_at_its_start(min_s, kept):
    frames = luma(*SHOTS[0]) // 2
    frames[:, 279:283, 190:322] = 255
    timeline = TIMELINE._replace(min_s=min_s, after_s=1.01)
    assert _search().search(frames, FRAME, None, timeline.with_flaws([range(5)], "black frames")).frames == kept


def write_recording(path):
    """A phone's screen recording of 4.6 s, with a floating button at the right."""
    disc = "if(lt(hypot(X-488,Y-140),11),lum(X,Y)/4+150,if(lt(max(abs(X-488),abs(Y-140)),22),lum(X,Y)/4,lum(X,Y)))"
    graph = f"scale=512:288,setsar=1,geq=lum='{disc}':cb='cb(X,Y)':cr='cr(X,Y)'"
    command = ["ffmpeg", "-v", "error", "-i", film("bigbuckbunny.mp4"), "-t", "4.6", "-an", "-vf", graph]
    subprocess.run([*command, "-preset", "ultrafast", path], check=True)


def test_a_screen_recording_loses_its_button_and_its_last_seconds(tmp_path):
    write_recording(tmp_path / "a.mp4")
    segment = next(each for each in InspectingStage(overlays=True).run(tmp_path / "a.mp4"))
    assert isinstance(segment, Segment)
    row = segment.clips[0].row
    assert 0.85 < row["clean_right"] < 467 / 512
    assert row["clean_end_s"] == pytest.approx(2.6, abs=0.1)
    assert row["clean_reason"] == "a phone's controls"


@pytest.mark.parametrize(
    ("scorer", "stored"),
    [
        (Bars(), "picture_area@2"),
        (Overlays(), "crop_area@9+979224b2+ada48d64"),
        (Overlays(), "crop_area@12+436b1202+ada48d64"),
    ],
)
def test_the_crops_that_releases_stored_are_not_outdated(scorer, stored):
    assert full_version(stored) == full_version(scorer.model(scorer.columns[0]))


@pytest.mark.parametrize("former", ["@2", ""])
def test_the_text_area_of_an_earlier_version_can_stand_beside_a_new_one(former):
    mixed = mixed_version([f"pp_ocr_v6_small_fast{former}", FastTextArea().name])
    assert mixed.renewal == "scores.versions.inspect=2"
