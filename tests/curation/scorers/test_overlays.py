"""Bars, logos and subtitles drawn over real footage stay outside the clean rectangle."""

import functools
import itertools
import subprocess
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from curation.dataset.segment import Segment
from curation.scorers.flaws.stillness import still_fraction
from curation.scorers.overlays._face_network import Face, FaceNetwork
from curation.scorers.overlays._planes import Edges, most_different, shared_edges
from curation.scorers.overlays._regions import Region
from curation.scorers.overlays._repair import Timeline
from curation.scorers.overlays._searched import AllFrames
from curation.scorers.overlays._subject import subject_weights
from curation.scorers.overlays.bars import Rect, exact_edges, inside_bars
from curation.scorers.overlays.crop import Cropper, free_rectangles
from curation.scorers.overlays.overlays import Findings, OverlaySearch
from curation.scorers.text.fast_text import FastTextArea
from curation.scorers.text.text_area import PPOCRTextArea
from curation.scoring.finished_clip import FinishedClip
from tests.curation.inspected import InspectingStage, inspected_again, showing
from tests.curation.scorers.loaded_models import text_scorer
from tests.curation.scorers.test_quality import SHOTS, luma, passes, warped
from tests.media.packaged import film, rgb
from tests.sweeps import with_long

FRAME = Rect(0, 0, 512, 288)
EVEN = np.ones((288, 512), np.float32)


@functools.cache
def _search() -> OverlaySearch:
    return OverlaySearch()


def best_rectangle(picture: Rect, overlays: list[Rect], faces: list[Face], subject: np.ndarray) -> Rect:
    return Cropper(picture, faces, subject).best_rectangle(overlays)


def shared_by(frames: np.ndarray) -> Edges | None:
    return shared_edges(most_different(frames))


def findings(frames: np.ndarray, source: Edges | None = None) -> Findings:
    return _search().search(frames, FRAME, source)


def clean(frames: np.ndarray, source: Edges | None = None) -> Rect:
    return findings(frames, source).rectangle


def is_kept(found: Findings) -> bool:
    scores = found.kinds | {"overlay_left": found.left}
    is_still = scores.pop("animated_still") > 0.9  # no rule of `clean` reads the network's opinion on that
    return found.rectangle.area >= 0.6 * FRAME.area and not is_still and all(passes(*each) for each in scores.items())


def write(frames: np.ndarray, text: str, x: int, y: int, size: float = 0.6) -> None:
    for frame, (level, thickness) in itertools.product(frames, ((0, 4), (255, 2))):
        cv2.putText(frame, text, (x, y), cv2.FONT_HERSHEY_SIMPLEX, size, (level,) * 3, thickness, cv2.LINE_AA)


@pytest.mark.parametrize("shot", with_long(SHOTS, SHOTS[0]))
def test_clean_footage_is_not_cropped(shot: tuple[str, int]) -> None:
    assert inside_bars(luma(*shot)) == clean(luma(*shot)) == FRAME
    assert is_kept(findings(luma(*shot)))


@pytest.mark.parametrize("picture", [Rect(0, 36, 512, 252), Rect(175, 0, 337, 288), Rect(40, 30, 472, 258)])
@pytest.mark.parametrize("fill", [0, 16, 255, "blurred"])
def test_bars_are_found_to_a_pixel(picture: Rect, fill: int | str) -> None:
    footage = luma(*SHOTS[0])
    frames = np.stack(
        [cv2.GaussianBlur(f, (0, 0), 12) if fill == "blurred" else np.full_like(f, fill) for f in footage]
    )
    picture.of(frames)[:] = [cv2.resize(frame, (picture.width, picture.height)) for frame in footage]
    assert inside_bars(frames) == pytest.approx(picture, abs=1)


@pytest.mark.parametrize("product", [Rect(210, 0, 302, 288), Rect(210, 50, 302, 250), Rect(176, 70, 336, 288)])
def test_a_plain_wall_beside_a_product_is_no_bar(product: Rect) -> None:
    frames = np.full_like(luma(*SHOTS[0]), 190)
    product.of(frames)[:] = product.of(luma(*SHOTS[0])) // 2
    assert inside_bars(frames) == FRAME
    frames[:, :30] = frames[:, -30:] = 0
    assert inside_bars(frames) == pytest.approx(Rect(0, 30, 512, 258), abs=1)


def test_faint_text_that_all_shots_share_is_found_away_from_the_corners() -> None:
    mark = np.zeros((288, 512), np.uint8)
    cv2.putText(mark, "UG edits", (290, 130), cv2.FONT_HERSHEY_SIMPLEX, 0.55, 30, 2, cv2.LINE_AA)
    others = [luma("bikes.mp4", first)[0] for first in (0, 40, 60, 85, 120, 150, 200)]
    source = shared_by(np.stack([cv2.add(frame, mark) for frame in others]))
    found = findings(np.stack([cv2.add(frame, mark) for frame in luma(*SHOTS[0])]), source)
    assert any(box.within(Rect(295, 120, 350, 130)).area for box in found.overlays)


def test_a_small_face_in_the_background_does_not_prevent_a_crop() -> None:
    main, small, subtitle = Face(Rect(220, 40, 300, 140), 1), Face(Rect(80, 215, 115, 260), 1), Rect(150, 236, 360, 288)
    assert best_rectangle(FRAME, [subtitle], [main, small], EVEN) == Rect(0, 0, 512, 236)
    assert best_rectangle(FRAME, [subtitle], [small], EVEN).area < 0.6 * FRAME.area


def test_a_dark_scene_has_the_bars_of_its_source_and_no_others() -> None:
    spot = cv2.GaussianBlur(cv2.circle(np.zeros((288, 512)), (256, 144), 60, 1, -1), (0, 0), 12)
    dark = (luma(*SHOTS[0]) * spot).astype(np.uint8)
    letterbox = Rect(0, 36, 512, 252)
    assert inside_bars(dark) == FRAME
    assert inside_bars(dark, letterbox) == letterbox
    assert inside_bars(luma(*SHOTS[0]), letterbox) == FRAME


def test_a_subtitle_between_the_first_and_the_middle_frame_is_found() -> None:
    frames = np.concatenate([luma("bigbuckbunny.mp4", 0), luma("bigbuckbunny.mp4", 60)])
    write(frames[1:3], "Shown for one second only", 130, 265)
    assert 0.75 * FRAME.area < clean(frames).area
    assert clean(frames).bottom <= 252


def test_a_mark_that_changes_corner_is_found_in_both() -> None:
    frames = luma("bikes.mp4", 80).copy()
    write(frames[:2], "@channel", 10, 25)
    write(frames[2:], "@channel", 400, 275)
    box = clean(frames)
    assert not any(box.within(mark).area for mark in (Rect(10, 12, 87, 25), Rect(400, 262, 477, 275)))
    assert box.area > 0.65 * FRAME.area


def test_other_shots_reveal_a_translucent_emblem_in_a_static_shot() -> None:
    emblem = cv2.drawMarker(np.zeros((288, 512)), (460, 40), 0.4, cv2.MARKER_STAR, 36, 2)
    footage = np.concatenate([luma("bikes.mp4", first) for first in (30, 80, 137, 190)])
    frames = (footage * (1 - emblem) + 255 * emblem).astype(np.uint8)
    source = shared_by(frames)
    assert clean(frames[[11] * 4]) == FRAME
    assert not clean(frames[[11] * 4], source).within(Rect(442, 22, 478, 58)).area
    assert clean(footage[[11] * 4], source) == FRAME


def test_a_faint_stock_mark_over_moving_texture_is_found() -> None:
    mark = cv2.putText(np.zeros((288, 512), np.uint8), "stockfootage", (90, 190), cv2.FONT_HERSHEY_SIMPLEX, 1.7, 14, 3)
    texture = np.random.default_rng(0).integers(60, 180, (20, 288, 512), np.uint8)
    assert clean(texture) == FRAME
    assert not clean(texture + mark).within(Rect(100, 165, 400, 190)).area


def test_a_pattern_that_looks_like_one_large_character_is_no_text(monkeypatch: pytest.MonkeyPatch) -> None:
    frame = cv2.resize(rgb("bigbuckbunny.mp4", 30), (512, 288))
    write(frame[None], "SALE", 20, 90, 2.5)
    word, scenery = (
        np.float32(box)[[[0, 1], [2, 1], [2, 3], [0, 3]]] for box in ([10, 20, 230, 105], [250, 120, 490, 280])
    )
    monkeypatch.setattr(PPOCRTextArea, "boxes", lambda self, frame: [word, scenery])
    (found,) = FastTextArea().boxes(frame)
    assert found.mean(axis=0) == pytest.approx(word.mean(axis=0))


def test_a_face_is_no_vertical_text() -> None:
    frame = cv2.resize(rgb("carphone_pristine.mp4", 30), (192, 144), interpolation=cv2.INTER_LANCZOS4)
    assert not FastTextArea().boxes(frame)


def test_text_that_moves_with_the_scene_stays() -> None:
    scene = luma(*SHOTS[1])[:1].copy()
    write(scene, "BAKERY", 100, 150, 1)
    assert clean(np.stack([np.roll(scene[0], (2 * k, 7 * k), (0, 1)) for k in range(5)])) == FRAME


@given(st.lists(st.builds(Rect, *[st.integers(0, 5)] * 4), max_size=6))
def test_every_free_rectangle_lies_in_one_that_is_found(overlays: list[Rect]) -> None:
    every = itertools.starmap(Rect, itertools.product(range(6), repeat=4))
    free = [box for box in every if not any(box.within(each).area for each in overlays)]
    found = list(free_rectangles(Rect(0, 0, 5, 5), overlays))
    assert set(found) <= set(free)
    assert all(any(box.within(each) == box for each in found) for box in free if box.area)


def test_the_crop_goes_around_a_face_and_is_empty_if_it_cannot() -> None:
    logo, face = Rect(420, 0, 512, 30), Face(Rect(200, 10, 280, 110), 0.95)
    assert best_rectangle(FRAME, [logo], [], EVEN) == Rect(0, 30, 512, 288)
    assert best_rectangle(FRAME, [logo], [face], EVEN) == Rect(0, 0, 420, 288)
    assert not best_rectangle(FRAME, [Rect(100, 60, 400, 80)], [face], EVEN).area


def test_a_possible_face_steers_the_crop_but_does_not_forbid_it() -> None:
    face = Face(Rect(200, 10, 280, 110), 0.5)
    assert best_rectangle(FRAME, [Rect(420, 0, 512, 30)], [face], EVEN) == Rect(0, 0, 420, 288)
    assert best_rectangle(FRAME, [Rect(100, 0, 400, 40)], [face], EVEN) == Rect(0, 40, 512, 288)


def moving_at(left: int, top: int) -> np.ndarray:
    """A panned scene in which only a patch moves by itself."""
    scene, other = luma(*SHOTS[1])[0], luma(*SHOTS[0], size=(96, 56))
    frames = np.stack([warped(scene, -3 * k, 0, 1.1) for k in range(len(other))])
    frames[:, top : top + 56, left : left + 96] = other
    return frames


def test_the_crop_keeps_what_moves_against_the_scene() -> None:
    logo = [Rect(412, 232, 512, 288)]
    at_the_side, at_the_bottom = (subject_weights(moving_at(*at), FRAME, logo) for at in ((414, 100), (200, 232)))
    assert best_rectangle(FRAME, logo, [], at_the_side) == Rect(0, 0, 512, 232)
    assert best_rectangle(FRAME, logo, [], at_the_bottom) == Rect(0, 0, 412, 288)


def test_no_rectangle_is_left_if_the_subject_is_behind_the_overlay() -> None:
    line = [Rect(0, 205, 512, 225)]
    assert best_rectangle(FRAME, line, [], subject_weights(moving_at(200, 60), FRAME, line)).area > 0.7 * FRAME.area
    assert best_rectangle(FRAME, line, [], subject_weights(moving_at(200, 230), FRAME, line)).area < 0.3 * FRAME.area


def test_a_window_that_the_crop_removes_is_no_inset() -> None:
    frames = luma(*SHOTS[1]).copy()
    frames[:, 10:80, 380:504] = luma(*SHOTS[0], size=(124, 70))
    found = findings(frames)
    assert not found.rectangle.within(Rect(384, 14, 500, 76)).area
    assert is_kept(found)


@pytest.mark.parametrize("height", [72, 144, 288])
def test_small_and_large_faces_are_found(height: int) -> None:
    frame, width = luma(*SHOTS[1])[0].copy(), height * 11 // 9
    frame[:height, :width] = luma("carphone_pristine.mp4", 0, size=(width, height))[0]
    box, probability = FaceNetwork().find(frame[None])[0][0]
    assert probability > 0.85
    assert np.divide(box, (width, height) * 2) == pytest.approx([0.37, 0.22, 0.67, 0.66], abs=0.1)


def test_a_real_face_is_not_cut_to_remove_a_logo() -> None:
    frames = np.stack([cv2.resize(frame[60:240], (512, 288)) for frame in luma("carphone_pristine.mp4", 0)])
    write(frames, "CHANNEL", 20, 36)
    box = clean(frames)
    assert box.top == 0
    assert 100 <= box.left < 170


def test_a_brief_title_over_a_face_does_not_let_the_crop_cut_it(monkeypatch: pytest.MonkeyPatch) -> None:
    frames = np.stack([cv2.resize(luma("carphone_pristine.mp4", 0)[0, 60:240], (512, 288))] * 8)
    seen, _ = _search().look(frames[:2], None, FRAME, [0])
    seen = replace(seen, kinds=np.zeros((8, seen.kinds.shape[1])))
    logo = Region(Rect(10, 10, 120, 40), {"faint_line": 2}, np.ones(8, bool))
    title = Region(Rect(130, 0, 420, 280), {"faint_line": 2}, np.arange(8) == 0)
    monkeypatch.setattr(
        OverlaySearch, "look", lambda self, frames, shared, box, *_, **__: (seen, [logo, title] * (box == FRAME))
    )
    found = _search().search(frames, FRAME, None, Timeline(np.arange(8), np.arange(9.0), min_s=2))
    assert (found.frames, found.rectangle) == (range(1, 8), Rect(123, 0, 512, 288))
    assert found.faces


@pytest.mark.parametrize("picture", [Rect(3, 0, 509, 288), Rect(0, 0, 510, 288), Rect(0, 1, 512, 287)])
def test_black_edges_of_a_few_pixels_are_found(picture: Rect) -> None:
    footage = luma(*SHOTS[0])
    frames = np.full_like(footage, 3)
    picture.of(frames)[:] = picture.of(footage)
    assert inside_bars(frames) == picture


@pytest.mark.parametrize("picture", [Rect(0, 0, 512, 280), Rect(2, 0, 512, 288)])
def test_a_coloured_stripe_along_one_edge_is_found(picture: Rect) -> None:
    footage = luma(*SHOTS[0])
    frames = np.full_like(footage, 200)
    picture.of(frames)[:] = picture.of(footage)
    assert inside_bars(frames) == picture


def test_captions_that_change_with_every_frame_are_found() -> None:
    frames = luma(*SHOTS[0]).copy()
    for frame, word in zip(frames, ["EVERY", "WORD", "COMES", "ALL", "ALONE"], strict=True):
        write(frame[None], word, 210, 250, 1)
    assert 200 < clean(frames).bottom <= 230


def faint_caption() -> np.ndarray:
    """Return levels to add to a frame, a quarter of white."""
    blank = np.zeros((288, 512), np.uint8)
    return cv2.putText(blank, "said the rabbit", (40, 262), cv2.FONT_HERSHEY_SIMPLEX, 0.7, 60, 2, cv2.LINE_AA)


def test_a_faint_caption_that_shows_in_one_frame_is_found() -> None:
    frames = luma(*SHOTS[0])[[1] * 4]
    frames[1] = cv2.add(frames[1], faint_caption())
    assert clean(frames).bottom < 250


def test_handwriting_that_grows_is_found() -> None:
    frames = luma(*SHOTS[0]).copy()
    for number, frame in enumerate(frames):
        text = "Happy holidays"[: 4 * number]
        cv2.putText(frame, text, (110, 255), cv2.FONT_HERSHEY_SCRIPT_SIMPLEX, 1.2, 255, 2, cv2.LINE_AA)
    assert 190 < clean(frames).bottom <= 232


def test_a_word_in_hollow_letters_is_found_in_a_single_frame() -> None:
    frames = luma(*SHOTS[0]).copy()
    word = cv2.putText(np.zeros_like(frames[0]), "AMAZING", (120, 160), cv2.FONT_HERSHEY_SIMPLEX, 2, 255, 7)
    frames[1] |= cv2.morphologyEx(word, cv2.MORPH_GRADIENT, np.ones((3, 3)))
    assert not is_kept(findings(frames))


def test_neither_a_caption_box_nor_bars_that_were_missed_are_an_inset() -> None:
    boxed, pillarboxed = luma(*SHOTS[0]).copy(), luma(*SHOTS[0]).copy()
    boxed[:, 90:200, 150:370] = 20
    for number, line in enumerate(["When you wake up", "and remember that", "it is Saturday"]):
        write(boxed, line, 170, 120 + 30 * number)
    pillarboxed[..., :112] = pillarboxed[..., -112:] = 255
    assert passes("inset", findings(boxed).kinds["inset"])
    assert passes("inset", findings(pillarboxed).kinds["inset"])


def test_a_large_title_drops_the_clip() -> None:
    frames = luma(*SHOTS[0]).copy()
    write(frames[2:], "SUMMER", 90, 130, 2.6)
    write(frames[2:], "HOLIDAY", 90, 210, 2.6)
    assert not is_kept(findings(frames))


def test_a_large_picture_in_picture_drops_the_clip() -> None:
    frames = luma(*SHOTS[1]).copy()
    frames[:, 130:265, 240:480] = luma(*SHOTS[0], size=(240, 135))
    assert not is_kept(findings(frames))


def test_a_photo_with_zoom_and_flashes_is_an_animated_still() -> None:
    photo = luma(*SHOTS[0])[0]
    frames = [cv2.add(warped(photo, -8 * k, -4 * k, 1 + 0.03 * k), 50 * (k == 3)) for k in range(6)]
    assert not passes("slideshow", still_fraction(np.stack(frames)))


def curated(tmp_path: Path, filters: str) -> dict[str, float]:
    options = ["-t", "3.5", "-an", "-vf", f"scale=640:360,{filters}", "-preset", "veryfast", "-threads", "1"]
    subprocess.run(["ffmpeg", "-v", "error", "-i", film("bigbuckbunny.mp4"), *options, tmp_path / "a.mp4"], check=True)
    segment, _ = InspectingStage(overlays=True).run(tmp_path / "a.mp4")
    assert isinstance(segment, Segment)
    return segment.clips[0].row


def test_a_banner_goes_with_its_background(tmp_path: Path) -> None:
    banner = np.full((1, 90, 640, 3), (0, 0, 192), np.uint8)
    write(banner, "MORNING REPORT", 30, 72, 0.9)
    cv2.imwrite(str(tmp_path / "banner.png"), banner[0])
    row = curated(tmp_path, f"null[scene];movie={tmp_path / 'banner.png'}[banner];[scene][banner]overlay=0:270")
    assert 0.68 < row["clean_bottom"] <= 0.75
    assert passes("overlay_left", row["overlay_left"])


def test_text_area_is_per_frame_and_also_measured_inside_the_crop() -> None:
    frames = np.stack([cv2.resize(rgb("bigbuckbunny.mp4", 30), (512, 288))] * 3)
    write(frames[2:], "THE END OF IT", 100, 270, 1.4)
    row = {"crop_area": 0.75, "clean_left": 0, "clean_top": 0, "clean_right": 1, "clean_bottom": 0.75}
    clip = showing(row, list(frames))
    text_scorer(FastTextArea(), ["crop_area"]).run([clip])
    assert clip.row["text_area"] == [0, 0, pytest.approx(0.07, abs=0.025)]
    assert clip.row["text_area_cropped"] == [0, 0, 0]


def test_text_area_is_also_measured_outside_the_mask_of_each_frame() -> None:
    frames = np.stack([cv2.resize(rgb("bigbuckbunny.mp4", 30), (512, 288))] * 3)
    write(frames, "THE END OF IT", 100, 270, 1.4)
    row = {"picture_area": 1, "crop_left": 0, "crop_top": 0, "crop_right": 1, "crop_bottom": 1}
    box = {"left": 0, "top": 0.75, "right": 1, "bottom": 1, "start_s": 0.5, "end_s": 2, "probability": 0.9}
    clip = showing(row | {"overlay_boxes": [box], "duration_s": 2, "frames": 50}, list(frames))
    text_scorer(FastTextArea(), ["overlay_area"]).run([clip])
    assert clip.row["text_area_masked"] == [pytest.approx(0.07, abs=0.025), 0, 0]


@pytest.mark.long
@pytest.mark.parametrize("pixels", ["yuv420p", "yuv420p10le"])
def test_a_source_and_its_stored_clips_get_the_rectangle_and_the_rate(tmp_path: Path, pixels: str) -> None:
    flaws = "trim=start_frame=76:end_frame=137,setpts=PTS-STARTPTS,drawbox=590:10:30:24:white:4,pad=640:360:0:44,fps=30"
    options = ["-vf", flaws, "-pix_fmt", pixels, "-preset", "veryfast", "-threads", "1"]
    subprocess.run(["ffmpeg", "-v", "error", "-i", film("bikes.mp4"), *options, tmp_path / "a.mp4"], check=True)
    segment, _ = InspectingStage(overlays=True).run(tmp_path / "a.mp4")
    assert isinstance(segment, Segment)
    (clip,) = segment.clips
    stored = inspected_again(FinishedClip(clip.row, clip.data), overlays=True)  # without its evidence
    for row in (clip.row, stored.row):
        assert row["picture_area"] == pytest.approx(272 / 360, abs=0.008)
        assert row["clean_top"] >= 44 / 360
        assert row["clean_bottom"] <= 316 / 360
        assert row["clean_right"] <= 590 / 640
        assert row["crop_area"] > 0.6
        assert 0 < row["overlay_area"] < 0.05
        assert row["true_fps"] == 25


@pytest.mark.parametrize("titled", [range(3), range(45, 48)])
def test_a_title_outside_the_searched_frames_is_trimmed_off_either_end(titled: range) -> None:
    frames = luma("bigbuckbunny.mp4", 30, step=1)[:48].copy()
    write(frames[titled.start : titled.stop], "THE NEXT MORNING", 100, 160, size=1.1)
    timeline = Timeline(np.array([6, 18, 30, 42]), np.arange(49) / 24, min_s=1.0)
    decoded = []
    clip = AllFrames(frames[:, 2::4, 2::4], lambda numbers: decoded.extend(numbers) or frames[numbers])
    found = _search().search(frames[timeline.numbers], FRAME, None, timeline, clip)
    assert len(found.frames) >= 42
    assert not set(titled) & set(found.frames)
    assert set(decoded) <= set(titled)


def test_a_fixed_logo_has_the_same_box_in_all_shots_that_show_it() -> None:
    shots = [luma("bikes.mp4", first).copy() for first in (76, 137, 187)]
    for frames in shots:
        write(frames, "HOME 2:1", 20, 35)
    source = shared_by(np.concatenate(shots))
    (box,) = {tuple(findings(frames, source).overlays) for frames in shots}
    assert len(box) == 1
    assert clean(luma(*SHOTS[1]), source) == FRAME


def test_a_subtitle_between_the_evenly_searched_frames_of_a_long_clip_is_found() -> None:
    frames = luma(*SHOTS[1])[[0, 1, 2, 3, 4, 3, 2, 1] * 5]
    write(frames[1:3], "Shown for one second only", 130, 265)
    timeline = Timeline(np.arange(40), np.arange(41) / 2)
    assert _search().search(frames, FRAME, None, timeline).rectangle == FRAME
    clip = AllFrames(np.stack([cv2.resize(frame, (128, 72)) for frame in frames]), frames.__getitem__)
    assert _search().search(frames, FRAME, None, timeline, clip).rectangle.bottom <= 252


@pytest.mark.parametrize(
    ("seam", "bar_px"),
    [((16, 120), 41), ((120, 120), 40), ((90, 120), None), ((18, 18), None)],
    ids=["sharp", "sharp and earlier", "soft", "faint"],
)
def test_only_a_sharp_bar_has_an_exact_edge(seam: tuple[int, int], bar_px: int | None) -> None:
    half = [16] * 40 + [*seam] + [seam[-1]] * 158
    lines = np.tile(np.array(half + half[::-1], np.uint8), (2, 3, 1))
    upright = exact_edges(Rect(0, 20, 100, 180), (100, 200), np.full((2, 3, 200), 120, np.uint8), lines.mT)
    assert upright == pytest.approx({"top": bar_px / 400, "bottom": 1 - bar_px / 400} if bar_px else {})
