"""The default detector leaves no jump cut and no part of a transition in a shot."""

import re
import subprocess
from pathlib import Path

import av
import cv2
import numpy as np
import pytest

from curation.cuts import detector
from curation.cuts.cascade import detector as learned
from curation.cuts.cascade._jumps import jump_cuts
from curation.cuts.cascade._transitions import transitions
from curation.cuts.continuity import continuity
from curation.cuts.cut import Cut
from curation.cuts.pairs import HEIGHT, WIDTH, thumb
from curation.dataset.segment import Segment
from curation.scorers.overlays._repair import POSSIBLE_CUT
from curation.source import SourceSettings, SourceStage
from curation.video.probe import probe
from tests.curation.cuts.cut_films import SIZE, spans
from tests.curation.inspected import InspectingStage
from tests.media import Join, Shot, film, film_frames, make_film, small_bikes

JUMP = "[0]select='not(between(n,40,69))',setpts=N/FRAME_RATE/TB"
SMEAR = ",".join(f"avgblur={3 * 2**k}:sizeY=1:enable='between(n,{50 + k},{57 - k})'" for k in range(4))
TWO = (
    "[0]scale=256:144,setsar=1,fps=25[a];"
    "[1]scale=256:144,setsar=1,fps=25,trim=start_frame=137:end_frame=187,setpts=PTS-STARTPTS,fps=25[b];"
)


def edited(folder: Path, graph: str) -> Path:
    """The output of an ffmpeg filter graph whose inputs are a man who talks, and a street."""
    inputs = ["-i", str(film("carphone_pristine.mp4")), "-i", str(small_bikes())]
    output = ["-pix_fmt", "yuv420p", "-preset", "veryfast", str(folder / "edited.mp4")]
    subprocess.run(["ffmpeg", "-v", "error", *inputs, "-filter_complex", graph, *output], check=True)
    return folder / "edited.mp4"


def cuts_of(path: Path) -> list[Cut]:
    return detector("cascade").detect(probe(path))


def test_a_second_removed_from_a_talking_head_is_a_cut(tmp_path: Path) -> None:
    path = edited(tmp_path, JUMP)
    assert spans(cuts_of(path)) == [("hard", 40, 40)]


def drawing(zoom: float) -> np.ndarray:
    """A thumb of lines on white paper, under a pen."""
    paper = np.full((360, 640), 230, np.uint8)
    cv2.ellipse(paper, (320, 180), (round(110 * zoom), round(80 * zoom)), 20, 0, 360, 40, 8)
    cv2.line(paper, (320, 180), (410, 360), 70, 24)
    light = cv2.resize(paper, (WIDTH, HEIGHT), interpolation=cv2.INTER_AREA).ravel()
    return np.concatenate([light, np.full(len(light) // 2, 128, np.uint8)])


def test_the_steps_of_a_very_low_frame_rate_are_no_jumps() -> None:
    thumbs = np.stack([drawing(1 + number // 15 / 2) for number in range(45)])
    assert not [each for each in jump_cuts(thumbs) if each.probability > POSSIBLE_CUT]


@pytest.mark.parametrize(
    "graph",
    [
        "drawbox=10:100:150:35:white:fill:enable='gte(n,45)'",
        "eq=brightness=0.08:enable='gte(n,45)'",
        "select='mod(n,6)',setpts=N/FRAME_RATE/TB",
        "fps=5,fps=30",
    ],
    ids=["caption", "exposure", "dropped frames", "repeated frames"],
)
def test_other_sudden_changes_are_no_jump_cuts(tmp_path: Path, graph: str) -> None:
    assert cuts_of(edited(tmp_path, f"[0]{graph}")) == []


@pytest.mark.parametrize(("effect", "frames"), [("fade", 2), ("wipeleft", 4), ("slideup", 6), ("fadewhite", 6)])
def test_a_quick_transition_is_removed_whole(tmp_path: Path, effect: str, frames: int) -> None:
    (cut,) = cuts_of(edited(tmp_path, f"{TWO}[a][b]xfade={effect}:{frames / 25}:2"))
    assert 47 <= cut.start_frame <= 51
    assert 50 + frames <= cut.end_frame <= 54 + frames


@pytest.mark.parametrize(
    "graph",
    [
        "[a]trim=end_frame=54[c];[c][b]concat,eq=brightness='0.7*exp(-pow((n-54)/3,2))':eval=frame",
        "[a][b]xfade=slideleft:0.32:2,avgblur=40:sizeY=1:enable='between(n,51,57)'",
        "[a][b]xfade=zoomin:0.4:2",
        "[a]trim=end_frame=54[c];[c][b]concat,scale=80:144,pad=256:144:88:0:0xE03070",
        "[a]trim=end_frame=54[c];[c][b]concat,scale=80:144[d];smptebars=256x144[e];[e][d]overlay=88:shortest=1",
    ],
    ids=["flash", "whip", "zoom", "wide coloured bars", "patterned bars"],
)
def test_a_hidden_cut_is_found(tmp_path: Path, graph: str) -> None:
    cuts = cuts_of(edited(tmp_path, TWO + graph))  # each end of an effect may be a cut of its own
    assert 44 <= cuts[0].start_frame <= 56
    assert 54 <= cuts[-1].end_frame <= 64


def test_a_whip_between_two_views_of_one_scene_is_a_cut(tmp_path: Path) -> None:
    closer = "crop=iw*0.7:ih*0.7,scale=176:144,setsar=1"
    views = f"[0]setsar=1,split[a][b];[a]trim=end_frame=54[c];[b]trim=start_frame=60,setpts=PTS-STARTPTS,{closer}[d];"
    (cut,) = cuts_of(edited(tmp_path, f"{views}[c][d]concat,{SMEAR}"))
    assert [cut.start_frame, cut.end_frame] == pytest.approx([54, 54], abs=6)


@pytest.mark.parametrize(
    "graph", ["eq=brightness='0.7*exp(-pow((n-54)/3,2))':eval=frame", SMEAR], ids=["flash", "blur"]
)
def test_an_effect_inside_a_shot_is_no_cut(tmp_path: Path, graph: str) -> None:
    assert cuts_of(edited(tmp_path, f"[0]{graph}")) == []


@pytest.mark.parametrize("hold", [2, 3])
def test_fast_motion_with_held_frames_has_only_its_own_cuts(tmp_path: Path, hold: int) -> None:
    expected = [cut.frame for cut in cuts_of(small_bikes())]
    held = cuts_of(edited(tmp_path, f"[1]framestep={hold},fps=25"))
    assert [cut.frame for cut in held] == pytest.approx(expected, abs=hold)


def test_a_fast_series_of_photos_is_not_one_shot(tmp_path: Path) -> None:
    photos = "select='eq(n,10)+eq(n,50)+eq(n,100)+eq(n,160)+eq(n,210)',loop=5:5,setpts=N*4/25/TB,fps=25"
    frames = [cut.frame for cut in cuts_of(edited(tmp_path, f"[1]{photos}"))]
    assert np.diff([0, *frames, 120]).max() < 25


def test_a_cut_into_fast_motion_stays_hard_and_the_job_trims_the_motion(tmp_path: Path) -> None:
    settling = "crop=200:112:'56*pow(0.6,n)':16,scale=256:144,setsar=1"
    street = "[1]scale=256:144,trim=start_frame=150:end_frame=151,loop=79:1,setpts=N/25/TB"
    man = "[0]scale=256:144,setsar=1,fps=25,trim=end_frame=60"
    path = edited(tmp_path, f"{man}[a];{street},{settling}[b];[a][b]concat,fps=25")
    assert spans(cuts_of(path)) == [("hard", 60, 60)]
    segment, _ = SourceStage(SourceSettings()).run(path)
    assert isinstance(segment, Segment)
    assert segment.clips[1].row["start_s"] > 62 / 25


@pytest.mark.parametrize("chunk", [3000, 500])
def test_a_dissolve_of_five_seconds_is_one_span(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, chunk: int) -> None:
    monkeypatch.setattr(learned, "_CHUNK_FRAMES", chunk)
    shots = (Shot("carphone", 380), Shot("bunny", 300))
    labels = make_film(tmp_path / "a.mp4", shots, [Join("dissolve", 150)], size=SIZE, rate=30)
    (cut,), (join,) = cuts_of(labels.path), labels.joins
    assert [cut.start_frame, cut.end_frame] == pytest.approx([join.start_frame, join.end_frame], abs=20)


def test_bars_do_not_hide_a_dissolve(tmp_path: Path) -> None:
    (cut,) = cuts_of(edited(tmp_path, f"{TWO}[a][b]xfade=fade:0.8:2,eq=contrast=0.5,pad=256:400:0:128"))
    assert [cut.start_frame, cut.end_frame] == pytest.approx([50, 70], abs=4)


@pytest.mark.parametrize(
    "settings", [SourceSettings(min_confidence=0.9999), SourceSettings(detector="paper", thresholds=(255, 255, 255))]
)
@pytest.mark.parametrize(("graph", "one_shot"), [(JUMP, False), ("[0]null", True)])
def test_continuity_shows_a_cut_that_the_detector_left(
    tmp_path: Path, settings: SourceSettings, graph: str, one_shot: bool
) -> None:
    segment, report = InspectingStage(settings).run(edited(tmp_path, graph))
    assert isinstance(segment, Segment)
    (clip,) = segment.clips
    assert re.fullmatch(r"paper|cascade@\d+(\+[0-9a-f]{8}){2}", report.row["detector"])
    assert (clip.row["continuity"] >= 0.85) == one_shot
    assert clip.row["camera_model"].startswith("camera_network@2+")


@pytest.mark.parametrize("name", ["bigbuckbunny.mp4", "bikes.mp4"])
def test_a_pan_by_the_width_of_the_frame_is_no_transition(name: str) -> None:
    scene = cv2.resize(film_frames(name, 1)[0], (512, 288), interpolation=cv2.INTER_AREA)
    progress = np.clip((np.arange(100) - 30) / 38, 0, 1)
    lefts = np.rint(128 * (1 - np.cos(np.pi * progress))).astype(int)
    frames = (av.VideoFrame.from_ndarray(scene[72:216, left : left + 256].copy()) for left in lefts)
    accepted, _ = transitions(np.stack([thumb(frame) for frame in frames]), 25, 0.5)
    assert accepted == []


def test_a_van_that_passes_just_after_a_cut_leaves_no_doubt() -> None:
    cuts, candidates = learned.LearnedDetector().cuts_and_candidates(probe(film("bikes.mp4")))
    assert [cut.frame for cut in cuts] == [30, 76, 137, 187, 242]
    assert continuity([(each.start_frame, each.end_frame, each.confidence) for each in candidates], 76, 137) > 0.85


def street(first: int, count: int) -> list[np.ndarray]:
    frames = film_frames("bikes.mp4", first + count)[first:]
    return [cv2.resize(frame, (256, 144), interpolation=cv2.INTER_AREA) for frame in frames]


def found_in(frames: list[np.ndarray]) -> list:
    return transitions(np.stack([thumb(av.VideoFrame.from_ndarray(frame)) for frame in frames]), 25, 0.5)[0]


def test_a_person_who_leaves_a_close_view_is_no_transition() -> None:
    frames = street(137, 50)
    for number, frame in enumerate(frames):
        middle = round(70 - 190 * np.clip((number - 18) / 16, 0, 1))
        person = cv2.ellipse(np.zeros((144, 256), np.float32), (middle, 150), (110, 90), 0, 0, 360, 1, -1)
        person = cv2.blur(cv2.circle(person, (middle, 30), 60, 1, -1), (9, 9))[..., None]
        frame[:] = frame * (1 - person) + 25 * person
    assert found_in(frames) == []


def test_a_push_between_two_streets_is_no_pan() -> None:
    before, after = street(137, 50), street(187, 50)
    pairs = (np.hstack(pair) for pair in zip(before[38:], after, strict=False))
    pushed = [pair[:, 256 * step // 13 :][:, :256].copy() for step, pair in enumerate(pairs, 1)]
    (push,) = found_in([*before[:38], *pushed, *after[12:]])
    assert [push.start, push.end] == pytest.approx([38, 50], abs=2)


@pytest.mark.parametrize("view", ["crop=iw/1.2:ih/1.2,scale=176:144", "hflip"], ids=["closer", "from the other side"])
def test_a_change_between_two_cameras_on_one_person_is_a_cut(tmp_path: Path, view: str) -> None:
    first, second = "trim=end_frame=54", f"trim=start_frame=54,setpts=PTS-STARTPTS,{view},setsar=1"
    path = edited(tmp_path, f"[0]setsar=1,split[a][b];[a]{first}[c];[b]{second}[d];[c][d]concat")
    assert spans(cuts_of(path)) == [("hard", 54, 54)]
