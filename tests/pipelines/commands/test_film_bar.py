"""Where somebody watches, long work shows how far it is, and what it prints stays whole."""

import json
import os
import pty
import sys
from pathlib import Path
from threading import Thread

import pytest

from curation.cuts import DETECTORS, detector
from curation.video.probe import probe
from pipelines.commands.main import main
from tests.media import Shot, make_film


@pytest.fixture(scope="module")
def short(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Two shots of two seconds."""
    return make_film(tmp_path_factory.mktemp("film") / "film.mp4", [Shot("bikes.1", 50), Shot("bunny", 50)]).path


@pytest.mark.parametrize("name", DETECTORS)
def test_a_detector_tells_how_far_it_is(name: str, short: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Seconds for each window of frames. What it sees in them: tests/curation/cuts/test_transnetv2.py.
    monkeypatch.setattr("curation.cuts.transnetv2.TransNetV2.forward", lambda _, x: (x[..., 0, 0, 0] - 300.0,) * 2)
    shares: list[float] = []
    detector(name).detect(probe(short), seen=shares.append)
    assert shares == sorted(shares)
    assert shares[0] >= 0
    assert 0.9 < shares[-1] <= 1


_OVER = "\0"


class Watched:
    """Commands whose standard error is a terminal."""

    def __init__(self, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
        self._capsys, self._monkeypatch = capsys, monkeypatch
        monkeypatch.setenv("TERM", "xterm")
        monkeypatch.setenv("COLUMNS", "100")

    def __call__(self, *arguments: object) -> tuple[str, str]:
        """What a command has printed, and what the terminal has shown."""
        ours, theirs = pty.openpty()
        shown: list[bytes] = []

        def watch() -> None:
            while not shown or not shown[-1].endswith(_OVER.encode()):
                shown.append(os.read(ours, 1 << 16))

        watcher = Thread(target=watch, daemon=True)
        watcher.start()
        with self._monkeypatch.context() as patch, os.fdopen(theirs, "w") as terminal:
            patch.setattr(sys, "stderr", terminal)
            with pytest.raises(SystemExit) as end:
                main([str(each) for each in arguments])
            terminal.write(_OVER)  # not its end: Python's own helpers, started meanwhile, keep it open
        watcher.join()
        os.close(ours)
        assert not end.value.code, shown
        return self._capsys.readouterr().out, b"".join(shown).decode()


@pytest.fixture
def watched(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Watched:
    return Watched(capsys, monkeypatch)


@pytest.mark.parametrize("number", [1, 2])
def test_cuts_show_a_bar_beside_what_is_printed(watched: Watched, short: Path, number: int) -> None:
    printed, shown = watched("cuts", "--json", *[short] * number)
    assert len([json.loads(line) for line in printed.splitlines()]) == number
    assert f"0/{number} film" in shown
    assert "%" in shown


def test_clips_show_a_bar_beside_what_is_printed(watched: Watched, short: Path, tmp_path: Path) -> None:
    printed, shown = watched("clip", short, "-o", tmp_path)
    assert "lost: too short" in printed
    assert "films" not in printed
    assert "1/1 film " in shown
    assert "100%" in shown
