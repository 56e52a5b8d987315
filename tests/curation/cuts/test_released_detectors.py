"""The released detectors that skip steady GOPs: the frames that they leave undecoded hide no cut."""

import dataclasses
import importlib
import math
import subprocess
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from curation._released import follow, judged, sparse
from curation._released.judged import JudgedDetector
from curation._released.threshold_cascade import CascadeDetector
from curation.cuts.pairs import thumb
from curation.cuts.paper.boundaries import Limits
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.curation.cuts.cut_films import SIZE, TWO, A, B, C, Find, spans
from tests.media import BIKES_CUTS, Join, Labels, Shot, make_film
from tests.media import film as packaged_video


def test_passing_over_steady_gops_loses_nothing(tmp_path: Path) -> None:
    shots = (Shot("bikes.3", 90, move="static"), Shot("bunny", 150), Shot("bikes.4", 100), Shot("carphone", 100))
    labels = make_film(tmp_path / "a.mp4", shots, [Join(), Join("dissolve", 20), Join()], gop=50, size=SIZE)
    info = probe(labels.path)
    sparse, whole = FilmFrames(info), FilmFrames(info)
    assert spans(CascadeDetector().detect(info, sparse)) == spans(CascadeDetector(steadiness=None).detect(info, whole))
    assert sparse.decoded_frames < whole.decoded_frames
    assert [cut.kind for cut in CascadeDetector().detect(info)] == ["hard", "gradual", "hard"]


@pytest.mark.parametrize("kind", ["dissolve", pytest.param("fade_black", marks=pytest.mark.long)])
def test_a_gop_is_left_once_it_agrees_with_the_next_key_frame(tmp_path: Path, kind: Any) -> None:
    shots = (Shot("carphone", 140), Shot("bunny", 500, move="static"), Shot("bikes.3", 120, move="static"))
    labels = make_film(tmp_path / "a.mp4", shots, [Join(kind, 20), Join()], size=SIZE)
    info = probe(labels.path)
    cuts = CascadeDetector().detect(info)
    assert spans(cuts) == spans(CascadeDetector(steadiness=None).detect(info))
    assert [cut.kind for cut in cuts] == ["gradual", "hard"]
    numbers: list[int] = []
    alone, lent = CascadeDetector(), FilmFrames(info)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(follow, "thumb", lambda frame: (numbers.append(frame.pts), thumb(frame))[1])
        alone.detect(info)
        seen = len(numbers)
        assert spans(CascadeDetector().detect(info, lent)) == spans(cuts)
    assert seen < 0.6 * info.frames
    shared = math.ceil(2 * info.duration_s)  # frames that motion needs are decoded with the rest
    assert 2 * seen <= len(numbers) <= 2 * seen + shared  # frames lent to others: no more is looked at
    assert lent.decoded_frames > seen  # ... but GOPs are decoded to their ends, for the others


def test_a_cut_between_two_gops_that_are_looked_at_is_not_lost(tmp_path: Path) -> None:
    """Both GOPs are followed, the first is left one frame before its end, so the cut lies between two chunks."""
    labels = make_film(tmp_path / "a.mp4", (A, B, C, A), [Join()] * 3, size=SIZE)
    info = probe(labels.path)
    film, keys = FilmFrames(info), np.flatnonzero(info.keyframe)
    thumbs = {number: thumb(frame) for number, frame in film.keyframes()}
    assert keys.tolist() == [0, 60, 130, 190]
    looks = [sparse.Look(0, 60, 59, True), sparse.Look(60, 130, 100, True), sparse.Look(130, 190, 160, True)]
    follower = follow.Follower(info, film, sparse.Plan(looks, [], thumbs), Limits(), sparse.Steadiness(), leave=True)
    chunks = [(numbers[0], numbers[-1], is_last) for numbers, _, is_last in follower.chunks(np.zeros(250, bool))]
    assert [first for first, _, _ in chunks] == [0, 60, 130]
    assert all(is_last for _, _, is_last in chunks)
    assert [at for at, _ in follower.key_cuts] == [60, 130, 190]
    assert not any(first < at < stop for first, stop in follower.seen for at, _ in follower.key_cuts)


def test_after_a_sharp_end_nothing_more_is_looked_at(tmp_path: Path) -> None:
    """A GOP seen to its end, and a key frame that surely shows another shot: no transition goes on beyond it."""
    labels = make_film(tmp_path / "a.mp4", (A, B, C), [Join()] * 2, size=SIZE)
    info = probe(labels.path)
    film, limits, margins = FilmFrames(info), Limits(), sparse.Steadiness()
    thumbs = {number: thumb(frame) for number, frame in film.keyframes()}
    for sharp in (False, True):
        todo = sparse.Plan([sparse.Look(0, 60, sharp=sharp)], [], thumbs)
        follower = follow.Follower(info, film, todo, limits, margins, leave=True)
        list(follower.chunks(sparse.spared_frames(info)))
        assert [at for at, _ in follower.key_cuts] == ([60] if sharp else [])
        assert (follower.seen[0][1] <= 63) == sharp


@pytest.mark.parametrize("scenecut", [True, False])
@pytest.mark.parametrize("at", [58, 59, 60, 61])
def test_a_cut_between_frames_left_out_is_exact(tmp_path: Path, at: int, scenecut: bool) -> None:
    """Wherever the cut falls among P- and B-frames, and whether or not the shots move."""
    shots = (Shot("bikes.3", at), Shot("bunny", 100, move="shake"), Shot("bikes.0", 45))
    labels = make_film(tmp_path / "a.mp4", shots, [Join()] * 2, scenecut=scenecut, bframes=3, gop=50, size=SIZE)
    info = probe(labels.path)
    assert info.b_frames_optional
    scouts = CascadeDetector()
    with pytest.MonkeyPatch.context() as patch:  # every GOP is scouted: no B-frames at first, but where packets jump
        everything = [sparse.Look(0, info.frames, scout=True)]
        patch.setattr(sparse, "plan", lambda *_: sparse.Plan(everything, [], {}))
        assert spans(scouts.detect(info)) == [("hard", at, at), ("hard", at + 100, at + 100)]
        patch.setattr(sparse, "spared_frames", lambda info: np.zeros(info.frames, bool))
        assert spans(scouts.detect(info)) == [("hard", at, at), ("hard", at + 100, at + 100)]


def test_p_frames_tell_fast_motion_from_a_mixture_of_shots(tmp_path: Path) -> None:
    info = probe(make_film(tmp_path / "a.mp4", (A, B, C), [Join()] * 2, scenecut=False, size=SIZE).path)
    ordinary = np.where(np.isin(np.arange(info.frames), info.anchors), 1000, 100)
    ordinary[info.keyframe] = 10_000

    def even(at: slice, size: int) -> bool:
        sizes = ordinary.copy()
        sizes[info.anchors[at]] = size
        return sparse.even(dataclasses.replace(info, packet_size=sizes), 0, info.frames, sparse.Steadiness())

    assert even(slice(10, 20), 2000)  # it moves faster for a while
    assert not even(slice(10, 20), 2500)  # some far heavier than the others
    assert not even(slice(1, None), 9000)  # as heavy as a key frame, all of them
    assert not even(slice(10, 12), 6000)


def test_p_frames_that_grow_towards_a_light_key_frame_may_be_a_transition(tmp_path: Path) -> None:
    info = probe(make_film(tmp_path / "a.mp4", (A, B, C), [Join()] * 2, scenecut=False, size=SIZE).path)
    stop, sizes = int(info.anchors[30]), np.where(np.isin(np.arange(info.frames), info.anchors), 1000, 100)
    sizes[0], sizes[stop] = 10_000, 3000
    for anchors, steady in ((slice(5, 10), True), (slice(26, 30), False)):
        changed = sizes.copy()
        changed[info.anchors[anchors]] = 2000
        film = dataclasses.replace(info, packet_size=changed)
        assert sparse.even(film, 0, stop, sparse.Steadiness()) == steady


@pytest.mark.parametrize(
    ("found", "rate"),
    [
        pytest.param("cascade", ["-bufsize", "60k"], id="cascade-rate0", marks=pytest.mark.long),
        pytest.param("cascade", ["-bufsize", "100k", "-x264-params", "nal-hrd=cbr"], id="cascade-rate1"),
        pytest.param("paper", ["-bufsize", "60k"], id="paper-rate0"),
        pytest.param("paper", ["-bufsize", "100k", "-x264-params", "nal-hrd=cbr"], id="paper-rate1"),
    ],
    indirect=["found"],
)
def test_a_constant_rate_hides_no_cuts(found: Find, tmp_path: Path, rate: list[str]) -> None:
    """Sizes of packets say nothing where filler or a small buffer keeps them alike."""
    shots = (Shot("bikes.3", 130), Shot("bunny", 18), Shot("bikes.3", 164), Shot("carphone", 18), Shot("bikes.3", 120))
    source, path = make_film(tmp_path / "a.mp4", shots, size=SIZE).path, tmp_path / "b.mkv"
    command = ["ffmpeg", "-v", "error", "-i", str(source), "-c:v", "libx264", "-preset", "veryfast", "-g", "120"]
    command += ["-sc_threshold", "0", "-b:v", "300k", "-minrate", "300k", "-maxrate", "300k", *rate, str(path)]
    subprocess.run(command, check=True)
    assert sparse._held_rate(probe(path)) < sparse.Steadiness().held_rate
    assert [cut.frame for cut in found(path)] == [130, 148, 312, 330]


def test_hundreds_of_frames_a_second(tmp_path: Path) -> None:
    labels = make_film(
        tmp_path / "a.mp4", (Shot("bikes.3", 1700), Shot("bunny", 900)), rate=480, gop=None, size=(64, 36)
    )
    film_frames = FilmFrames(probe(labels.path))
    assert spans(CascadeDetector().detect(film_frames.info, film_frames)) == [("hard", 1700, 1700)]
    assert film_frames.decoded_frames <= 1.1 * film_frames.info.frames


def test_a_flash_on_a_key_frame_is_no_cut(found: Find, tmp_path: Path) -> None:
    """A flash gets the key frame; what follows is the shot before, and then the encoder is steady again."""
    shots = (Shot("bikes.3", 90), Shot("bunny", 130, flashes=(60, 61)), Shot("carphone", 90), Shot("bikes.1", 60))
    path = make_film(tmp_path / "a.mp4", shots, [Join()] * 3, size=SIZE).path
    assert 150 in np.flatnonzero(probe(path).keyframe)
    assert spans(found(path)) == [("hard", 90, 90), ("hard", 220, 220), ("hard", 310, 310)]


@pytest.mark.parametrize("frames", [8, 10])
def test_a_shot_too_short_for_a_second_key_frame_is_found(found: Find, tmp_path: Path, frames: int) -> None:
    """Its end is one large packet shortly after a key frame, where encoders need a while to become steady."""
    shots = (Shot("bikes.3", 100), Shot("carphone", frames), Shot("bunny", 120), Shot("bikes.1", 80))
    path = make_film(tmp_path / "a.mp4", shots, [Join()] * 3, size=SIZE).path
    assert 100 + frames not in np.flatnonzero(probe(path).keyframe)
    assert spans(found(path)) == [("hard", at, at) for at in (100, 100 + frames, 220 + frames)]
    info = probe(path)
    for share, settles in ((0.35, True), (0.55, False)):  # a slow start, and another shot
        sizes = np.full(info.frames, 100)
        sizes[100], sizes[100 + frames] = 10_000, round(10_000 * share)
        odd = dataclasses.replace(info, packet_size=sizes)
        assert sparse._settles(odd, 100, 100 + frames, sparse.Steadiness()) == settles


def test_a_flash_before_a_key_frame_is_no_cut(found: Find, tmp_path: Path) -> None:
    """The picture after it gets the key frame; the GOP ends with the flash, which the shot before it begins."""
    shots = (
        Shot("bikes.0", 92),
        Shot("bunny", 120, move="static", flashes=(10, 11, 12, 60, 61, 62)),
        Shot("bikes.3", 60),
    )
    path = make_film(tmp_path / "a.mp4", shots, [Join()] * 2, size=SIZE).path
    info = probe(path)
    assert 105 in np.flatnonzero(info.keyframe)
    assert spans(found(path)) == [("hard", 92, 92), ("hard", 212, 212)]
    thumbs = {number: thumb(frame) for number, frame in FilmFrames(info).keyframes()}
    todo = sparse.Plan([sparse.Look(92, 105, sharp=True)], [], thumbs)
    follower = follow.Follower(info, FilmFrames(info), todo, Limits(), sparse.Steadiness(), leave=True)
    list(follower.chunks(np.ones(info.frames, bool)))
    assert follower.key_cuts == []


def test_motion_needs_no_second_decode_of_what_was_examined(tmp_path: Path) -> None:
    info = probe(make_film(tmp_path / "a.mp4", TWO, [Join("dissolve", 20)], gop=None, size=SIZE).path)
    frames = FilmFrames(info)
    CascadeDetector().detect(info, frames)
    decoded = frames.decoded_frames
    frames.small(frames.grid(2.0))
    assert frames.decoded_frames == decoded


def long_film(path: Path) -> Labels:
    shots = (Shot("bunny", 300, "static"), Shot("bikes.1", 300, "static"), Shot("carphone", 300, "static"))
    return make_film(path, shots, [Join(), Join("dissolve", 20)], gop=75, size=SIZE)


def test_steady_stretches_are_not_decoded_and_lose_nothing(tmp_path: Path) -> None:
    info = probe(long_film(tmp_path / "a.mp4").path)
    sparse, whole = FilmFrames(info), FilmFrames(info)
    cuts = JudgedDetector().detect(info, sparse)
    assert [cut.kind for cut in cuts] == ["hard", "gradual"]
    assert [cut.frame for cut in cuts] == [cut.frame for cut in JudgedDetector(steadiness=None).detect(info, whole)]
    assert sparse.decoded_frames < 0.7 * whole.decoded_frames


@pytest.mark.parametrize(("before", "after", "in_doubt"), [(30, 30, True), (1, 30, False), (30, 1, False)])
def test_a_key_frame_in_the_midst_of_motion_is_judged(before: int, after: int, in_doubt: bool) -> None:
    """Two key frames that differ are a cut for sure only where the film is calm on one side."""
    info = probe(packaged_video("bikes.mp4"))
    sizes, keys = np.full(info.frames, before), np.zeros(info.frames, bool)
    keys[[0, 100]], sizes[100:], sizes[[0, 100]] = True, after, 100
    plan = sparse.Plan([], [(100, 2.0)], {})
    seen = judged._wanted(dataclasses.replace(info, packet_size=sizes, keyframe=keys), plan)
    assert (seen.any(), seen[100]) == (in_doubt, in_doubt)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize(("module", "name"), [("cascade", "CascadeDetector"), ("judged", "JudgedDetector")])
def test_the_detectors_run_under_their_released_names(module: str, name: str) -> None:
    released = getattr(importlib.import_module(f"curation.cuts.{module}"), name)
    progress = list[float]()
    cuts = released().detect(probe(packaged_video("bikes.mp4")), seen=progress.append)
    assert [cut.frame for cut in cuts] == list(BIKES_CUTS)
    assert progress == sorted(progress)
