"""The cascade finds a dissolve or a fade as one span of frames, and takes no motion and no flash for one."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from curation.cuts.pairs import THUMB_BYTES
from curation.cuts.paper.boundaries import Boundary, Limits, Run
from curation.cuts.paper.detector import _merged
from tests.curation.cuts.cut_films import SIZE, TWO, B, Find, spans
from tests.media import Join, Labels, Shot, make_film
from tests.sweeps import sweep


@sweep(
    {
        "join": [Join("dissolve", 8), Join("dissolve", 24), Join("dissolve", 50)],
        "encoding": [{}, {"codec": "mpeg4", "gop": 12}, {"gop": None, "bframes": 3}],
    }
)
def test_a_dissolve_is_one_span_that_covers_its_mixed_frames(
    found: Find, tmp_path: Path, join: Join, encoding: dict[str, Any]
) -> None:
    shots = (Shot("bikes.3", 110), Shot("bunny", 110, mirror=True))
    check_span(found, make_film(tmp_path / "a.mp4", shots, [join], size=SIZE, **encoding))


@pytest.mark.parametrize("kind", ["fade_black", "fade_white"])
@pytest.mark.parametrize(("frames", "hold"), [(12, 0), (30, 6)])
def test_a_fade_through_a_colour_is_one_span(found: Find, tmp_path: Path, kind: Any, frames: int, hold: int) -> None:
    check_span(found, make_film(tmp_path / "a.mp4", TWO, [Join(kind, frames, hold)], size=SIZE))


def check_span(found: Find, labels: Labels) -> None:
    (cut,) = found(labels.path)
    (join,) = labels.joins
    assert cut.kind == "gradual"
    assert cut.frame == cut.end_frame
    assert abs(cut.start_frame - join.start_frame) <= 4
    assert abs(cut.end_frame - join.end_frame) <= 4
    covered = min(cut.end_frame, join.end_frame) - max(cut.start_frame, join.start_frame)
    assert covered >= 0.8 * (join.end_frame - join.start_frame)


def test_fades_at_the_ends_of_a_film_are_spans(found: Find, tmp_path: Path) -> None:
    black = Join("fade_black", 20)
    labels = make_film(tmp_path / "a.mp4", TWO, [black, Join(), black], size=SIZE)
    opening, middle, closing = found(labels.path)
    assert (opening.start_frame, closing.end_frame) == (0, labels.frames)
    assert abs(opening.end_frame - 20) <= 3
    assert abs(closing.start_frame - (labels.frames - 20)) <= 3
    assert spans([middle]) == [("hard", 60, 60)]


def test_a_fade_ends_where_it_ends_though_the_picture_moves_on(found: Find, tmp_path: Path) -> None:
    shots = (Shot("bikes.0", 100, move="pan", seed=4, speed=2.0), B)
    labels = make_film(tmp_path / "a.mp4", shots, [Join("fade_black", 16), Join(), Join()], size=SIZE)
    opening, *_ = found(labels.path)
    assert opening.start_frame == 0
    assert abs(opening.end_frame - 16) <= 4


@pytest.mark.parametrize(("found", "slack"), [("cascade", 0), ("paper", 4)], indirect=["found"])
def test_a_cut_right_after_a_dissolve_is_not_lost_in_it(found: Find, slack: int, tmp_path: Path) -> None:
    """As where a title comes up over the end of a shot; the cut changes more than the whole dissolve does.

    Where the paper's detector ends a dissolve depends on the encoding, by as many frames as `check_span` allows.
    """
    still = Shot("bunny", 50, "static", start=80)
    shots = (still, replace(still, frames=18, mirror=True), Shot("bikes.1", 50, "static"))
    labels = make_film(tmp_path / "a.mp4", shots, [Join("dissolve", 16), Join()], size=(320, 180), rate=25)
    dissolve, cut = found(labels.path)
    assert dissolve.kind == "gradual"
    assert 0 <= labels.joins[0].end_frame - dissolve.end_frame <= slack
    assert spans([cut]) == [("hard", 52, 52)]


def test_cuts_a_frame_or_two_apart_are_one_transition() -> None:
    """No shot is so short: they are the large steps of one quick dissolve."""
    rng = np.random.default_rng(0)
    thumbs = rng.integers(0, 256, (40, THUMB_BYTES), dtype=np.uint8)
    run = Run(thumbs, np.arange(40) / 60, Limits())
    steps = [Boundary(17, 18, "hard", 3.0), Boundary(19, 20, "hard", 2.0), Boundary(30, 31, "hard", 4.0)]
    merged = _merged([(step, 1.0) for step in steps], run)
    assert [(b.kind, b.before, b.after) for b, _ in merged] == [("gradual", 17, 20), ("hard", 30, 31)]


@pytest.mark.parametrize("found", [pytest.param("cascade", marks=pytest.mark.long), "paper"], indirect=True)
def test_dark_films_have_all_their_transitions(found: Find, tmp_path: Path) -> None:
    shots = [Shot(piece, 100, gain=0.35) for piece in ("bunny", "bikes.3", "carphone", "bikes.0")]
    joins = (Join("dissolve", 24), Join(), Join("fade_black", 24))
    labels = make_film(tmp_path / "a.mp4", shots, joins, size=SIZE)
    cuts = found(labels.path)
    assert [cut.kind for cut in cuts] == ["gradual", "hard", "gradual"]
    for cut, join in zip(cuts, labels.joins, strict=True):
        assert abs(cut.start_frame - join.start_frame) <= 4
        assert abs(cut.end_frame - join.end_frame) <= 4


FLASHES = (Shot("carphone", 150, flashes=(40, 41, 90)), Shot("bikes.3", 150, flashes=(60, 61, 62)))
ZOOM = Shot("bunny", 150, move="zoom_in")
UNCUT = [
    Shot("bunny", 150, move="pan", seed=1),
    Shot("bunny", 330, move="pan", seed=2),  # over the edge of a hill: at 16x9 a wipe from ground to sky
    Shot("bikes.3", 150, move="pan", seed=2, speed=2.0),
    ZOOM,
    Shot("bikes.4", 150, move="shake", seed=3),
    *FLASHES,
    Shot("bikes.2", 120),  # a car passes close to the camera
    Shot("bunny", 150, move="static"),
]


@pytest.mark.parametrize(
    ("found", "shot"),
    [
        pytest.param(
            name, shot, id=f"{name}-shot{k}", marks=pytest.mark.long if (name, shot) == ("cascade", ZOOM) else ()
        )
        for name in ("cascade", "paper")
        for k, shot in enumerate(UNCUT)
    ],
    indirect=["found"],
)
def test_motion_flashes_and_passers_by_are_no_cuts(found: Find, tmp_path: Path, shot: Shot) -> None:
    assert found(make_film(tmp_path / "a.mp4", [shot], [], size=SIZE).path) == []


@pytest.mark.parametrize("shot", FLASHES)
def test_flashes_without_a_key_frame_are_no_cuts(found: Find, tmp_path: Path, shot: Shot) -> None:
    assert found(make_film(tmp_path / "a.mp4", [shot], [], scenecut=False, size=SIZE).path) == []
