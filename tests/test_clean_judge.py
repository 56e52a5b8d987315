"""The judge of the clean benchmark finds planted faults in the pixels of real, re-encoded frames."""

import io
import subprocess
from fractions import Fraction

import av
import cv2
import numpy as np
import pytest

from tests.benchmarks.clean_clips.clean import faults, tally_clips
from tests.benchmarks.clean_clips.clean_labels import Delivered, cut_errors, has_flawed_end, is_usable
from tests.benchmarks.clean_clips.clean_pixels import decode, locate
from tests.benchmarks.clean_clips.clean_run import code_version
from tests.benchmarks.clean_clips.clean_sheets import write_sheets
from tests.benchmarks.harness import interval
from tests.media import film

FPS = 25
FIRST, CUT = 76, 137  # a shot of the video "bikes"
LOGO, FACE = [85, 5, 95, 15], [40, 5, 55, 40]


def encoded(frames, fps=FPS):
    file = io.BytesIO()
    with av.open(file, "w", format="mp4") as container:
        stream = container.add_stream("libx264", rate=Fraction(fps), options={"preset": "ultrafast", "crf": "23"})
        stream.height, stream.width = frames[0].shape
        for frame in frames:
            container.mux(stream.encode(av.VideoFrame.from_ndarray(np.ascontiguousarray(frame), format="gray")))
        container.mux(stream.encode())
    file.seek(0)
    return decode(file)


@pytest.fixture(scope="module")
def source():
    """320x120, with a cut."""
    return encoded([frame[:240:2, ::2] for frame in decode(film("bikes.mp4")).frames[FIRST : CUT + 20]])


def labelled(kind="edited", **label):
    cut_s = (CUT - FIRST) / FPS
    return {"kind": kind, "transitions_s": [[cut_s, cut_s]], "clips": [{"span_s": [0, cut_s], **label}]}


def export(source, numbers=range(5, 60), rows=slice(None), columns=slice(None), fps=FPS):
    return locate(encoded([source.frames[k][rows, columns] for k in numbers], fps), source)


def test_the_frames_and_the_rectangle_are_found_from_the_pixels(source):
    clip = export(source, rows=slice(12, 108), columns=slice(48, 304))
    assert (clip.start_s, clip.end_s, clip.rate_fps) == pytest.approx((0.2, 2.4, FPS))
    assert clip.box == (15, 10, 95, 90)


@pytest.mark.parametrize(
    ("planted", "label", "expected"),
    [
        ({}, {}, set()),
        ({"columns": slice(0, 272)}, {"logo": [LOGO], "faces": [FACE]}, set()),
        ({"rows": slice(12, 108)}, {"inside_bars": [0, 10, 100, 90]}, set()),
        ({}, {"logo": [[*LOGO, 0, 0.2]]}, set()),
        ({"columns": slice(0, 272)}, {}, {"needless crop"}),
        ({"columns": slice(0, 160)}, {"logo": [LOGO]}, {"needless crop"}),
        ({"rows": slice(20, 120)}, {"logo": [LOGO], "faces": [FACE]}, {"crop through faces"}),
        ({"columns": slice(0, 272)}, {"logo": [LOGO], "subject": [[70, 30, 100, 90]]}, {"crop through subject"}),
        ({}, {"logo": [LOGO]}, {"logo"}),
        ({"columns": slice(0, 290)}, {"logo": [LOGO]}, {"logo"}),
        ({}, {"inside_bars": [0, 10, 100, 90]}, {"bars"}),
        ({"numbers": range(5, 62)}, {}, {"cut"}),
        ({"numbers": [k for k in range(5, 60) if k != 25]}, {}, {"deleted frames"}),
        ({"numbers": [k for k in range(5, 60) if k % 5], "fps": 20}, {}, {"deleted frames"}),
        ({"fps": 20}, {}, {"retimed"}),
    ],
)
def test_a_planted_fault_is_named_and_a_faultless_export_has_none(source, planted, label, expected):
    assert faults(export(source, **planted), labelled(**label)) == expected


def test_repeats_may_be_removed_and_are_a_flaw_except_in_animation(source):
    doubled = encoded([source.frames[k // 2] for k in range(60)])
    assert faults(export(doubled, range(0, 60, 2), fps=12.5), labelled(true_fps=12.5)) == set()
    whole = export(doubled, range(60))
    assert faults(whole, labelled(true_fps=12.5)) == {"repeats"}
    assert faults(whole, labelled("animation", true_fps=12.5)) == set()


def test_tone_mapping_is_no_harm(source):
    brighter = [(255 * (frame[:, 32:] / 255) ** 0.6).astype(np.uint8) for frame in source.frames[5:60]]
    clip = locate(encoded(brighter), source)
    assert (clip.start_s, clip.box, clip.deleted, clip.drift_s) == (
        pytest.approx(0.2),
        (10, 0, 100, 100),
        0,
        pytest.approx(0),
    )


def test_frames_of_another_video_are_refused(source):
    with pytest.raises(ValueError, match="not in its source"):
        locate(encoded([frame[::-1] for frame in source.frames[:10]]), source)


@pytest.mark.parametrize(
    ("label", "usable"),
    [
        ({"subtitles": [[10, 80, 90, 95]], "faces": [FACE]}, True),
        ({"subtitles": [[10, 80, 90, 95]], "faces": [[40, 50, 60, 95]]}, False),
        ({"subtitles": [[10, 45, 90, 55]]}, False),
        ({"defects": ["still"]}, False),
    ],
)
def test_a_clip_is_usable_if_a_large_clean_rectangle_keeps_the_faces(label, usable):
    video = labelled(**label)
    assert is_usable(video["clips"][0], video) == usable


def test_a_harmed_clip_is_not_delivered():
    assert tally_clips([Delivered(0, 2.4, FPS)], labelled())["usable clips delivered"] == (1, 1)
    assert tally_clips([Delivered(0, 2.4, FPS, deleted=1)], labelled())["usable clips delivered"] == (0, 1)


def test_cuts_count_only_where_the_labels_are_sure():
    video = {"transitions_s": [[1, 1], [3, 4]], "doubtful_s": [[5, 6]], "until_s": 8}
    assert cut_errors([[2, 2], [3.5, 3.5], [5.5, 5.5], [9, 9]], video) == (2, 1, 1)


@pytest.mark.parametrize(
    ("span_s", "if_exact", "if_rough"),
    [
        ((2, 5), False, False),
        ((1.96, 5), True, False),
        ((1.8, 5), True, True),
        ((2, 5.04), True, True),
        ((2, 7), False, False),
    ],
)
def test_one_frame_of_a_transition_is_a_flawed_end_where_the_labels_are_exact(span_s, if_exact, if_rough):
    video = {"transitions_s": [[1, 2], [5, 5]]}
    assert has_flawed_end(Delivered(*span_s, FPS), video) == if_rough
    assert has_flawed_end(Delivered(*span_s, FPS), video | {"transition_kinds": ["push", "cut"]}) == if_exact


def test_a_sheet_shows_the_very_first_and_last_frame(tmp_path):
    counting = "color=s=64x48:r=60:d=1,geq=lum=16+4*N*219/255:cb=128:cr=128"
    video = tmp_path / "counting.mkv"
    subprocess.run(["ffmpeg", "-v", "error", "-f", "lavfi", "-i", counting, "-c:v", "ffv1", video], check=True)
    write_sheets({str(video): [("", Delivered(10 / 60, 50 / 60, 60))]}, tmp_path / "sheets")
    sheet = cv2.imread(str(tmp_path / "sheets/000.png"))
    assert (sheet[200, [200, -200], 0] / 4).round().tolist() == [10, 49]


def test_clips_of_one_video_do_not_narrow_the_interval():
    one_each = np.array([[1, 1], [0, 1]] * 10)
    assert interval(4 * one_each) == interval(one_each)
    assert interval(one_each) == pytest.approx((0.3, 0.7), abs=0.051)


def test_an_uncommitted_change_gives_the_code_another_version(tmp_path):
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    (tmp_path / "scorer.py").write_text("THRESHOLD = 1")
    before = code_version(tmp_path)
    (tmp_path / "scorer.py").write_text("THRESHOLD = 2")
    assert code_version(tmp_path) != before


def test_a_source_with_wide_pixels_is_compared_as_it_is_shown(tmp_path):
    wide = tmp_path / "wide.mp4"
    ffmpeg = ["ffmpeg", "-v", "error", "-i", film("bikes.mp4"), "-frames:v", "10", "-vf", "scale=160:120,setsar=2"]
    subprocess.run([*ffmpeg, wide], check=True)
    shown = decode(wide)
    assert shown.frames[0].shape == (120, 320)
    assert export(shown, range(10), columns=slice(32, 320)).box == (10, 0, 100, 100)
