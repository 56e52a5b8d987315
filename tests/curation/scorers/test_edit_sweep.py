"""A few edits of the benchmark `edit_sweep`. Unlike its shots, these are among the training videos."""

import pytest

from tests.benchmarks.clean_clips import edits
from tests.benchmarks.clean_clips.clean_in_process import Clean
from tests.media import film

IN_CI = (
    *("plain", "grain", "changing light"),
    *("Arabic subtitle", "brief subtitle", "faint corner name", "ticker", "white border"),
    *("moving handle", "progress bar"),
    *("still, heavy noise", "still, zoom and ticker", "still, changing contrast", "snow"),
)


@pytest.fixture(scope="module")
def shot(tmp_path_factory):
    path = tmp_path_factory.mktemp("shot") / "shot.nut"
    edits.write_shot(film("bigbuckbunny.mp4"), 1.0, path)
    return path


@pytest.fixture(scope="module")
def clean():
    return Clean()


@pytest.mark.parametrize("name", IN_CI)
def test_clean_gets_an_edited_shot_right(name, shot, clean, tmp_path):
    edit, file = edits.EDITS[name], tmp_path / "edited.mp4"
    edits.write_edit(shot, edit, file)
    assert edit.group != edits.MARK or edits.is_visible(shot, file, edit)
    clips = clean.clips(file)
    assert edits.mistake(edit, clips) is None
    if edit.group == edits.STILL:
        assert ["slideshow" in clip["reasons"] for clip in clips] == [True]


@pytest.mark.parametrize(("name", "mistake"), [("subtitle", "delivered"), ("still", "kept")])
def test_the_judge_notices_a_clip_that_is_delivered_as_it_is(name, mistake):
    row = {"width": 640, "height": 360, "frames": 75, "rate_fps": 25.0, "start_s": 0.0, "duration_s": 3.0}
    assert edits.mistake(edits.EDITS[name], [row | {"reasons": []}]) == mistake


@pytest.mark.parametrize(
    ("moving", "reasons"),
    [("scale=220:180", []), ("crop=12:12:82:76", ["motion.coarse"])],
    ids=["a person who talks", "a speck"],
)
def test_a_clip_in_which_nothing_visibly_moves_is_dropped(moving, reasons, shot, clean, tmp_path):
    scene = "[0]trim=end_frame=1,loop=-1:1,setpts=N/25/TB[scene]"
    graph = f"{scene};movie={film('carphone_pristine.mp4')},fps=25,{moving}[part];[scene][part]overlay=210:180"
    edits.write_edit(shot, edits.Edit(edits.HARMLESS, graph), tmp_path / "edited.mp4")
    (clip,) = clean.clips(tmp_path / "edited.mp4")
    assert [reason for reason in clip["reasons"] if reason == "motion.coarse"] == reasons
    assert reasons or "slideshow" not in clip["reasons"]
