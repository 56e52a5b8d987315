"""What making films must not do to the tests that run after it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests import media
from tests.media import Shot, make_film


def test_an_encoder_leaves_the_priority_of_its_caller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """SVT-AV1 asks for real time; a Chromium that inherited it kept two cores from everything else for an hour."""
    monkeypatch.setattr(media.encode, "kept_film", lambda *_: None)  # it is to be encoded, not copied
    before = os.sched_getscheduler(0), os.sched_getparam(0)
    make_film(tmp_path / "a.mp4", [Shot("bunny", 4)], codec="libsvtav1", size=(64, 64))
    assert (os.sched_getscheduler(0), os.sched_getparam(0)) == before


def test_a_film_that_was_made_before_is_copied_and_may_be_damaged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(media.cache, "kept_films", lambda: tmp_path)
    first = make_film(tmp_path / "a.mp4", [Shot("bikes.0", 4)], size=(64, 64))
    whole = first.path.read_bytes()
    first.path.write_bytes(b"damaged")
    monkeypatch.setattr(media.joins, "render", lambda *_: pytest.fail("it has been made"))
    again = make_film(tmp_path / "b.mp4", (Shot("bikes.0", 4),), [], size=(64, 64))
    assert again.path.read_bytes() == whole
    assert (again.frames, again.joins, again.pts_s) == (first.frames, first.joins, first.pts_s)


_MAKE_FILM = """
import pathlib, sys
from tests.media.encode import make_film
from tests.media.shots import Shot

make_film(pathlib.Path(sys.argv[1]), [Shot("bikes.2", 44)], size=(96, 54))
"""


def test_a_film_does_not_depend_on_what_new_memory_holds(tmp_path: Path) -> None:
    uncached = {name: value for name, value in os.environ.items() if name != "PYTEST_VERSION"}
    for filling in ("1", "85"):
        command = [sys.executable, "-c", _MAKE_FILM, tmp_path / f"{filling}.mp4"]
        subprocess.run(command, env=uncached | {"MALLOC_PERTURB_": filling}, cwd=Path(__file__).parents[1], check=True)
    assert (tmp_path / "1.mp4").read_bytes() == (tmp_path / "85.mp4").read_bytes()
