"""The networks find cuts in films that they have not seen, wherever the encoder put its key frames."""

import dataclasses
import subprocess
from pathlib import Path
from typing import Any

import pytest

from curation.cuts import detector
from curation.cuts.cascade import detector as learned
from curation.cuts.cut import Cut
from curation.errors import CannotDecode
from curation.video.probe import probe
from tests.curation.cuts.cut_films import SIZE, A, B, C, spans
from tests.media import BIKES_CUTS, Join, Shot, film, make_film


def found(path: Path) -> list[Cut]:
    return detector("cascade").detect(probe(path))


@pytest.mark.parametrize(
    ("name", "encoding"),
    [
        ("a.mp4", {"scenecut": False, "bframes": 3}),
        ("b.mkv", {"open_gop": True, "gop": 48, "bframes": 3}),
        ("c.mp4", {"codec": "libx265", "rate": 12}),
        ("d.webm", {"codec": "libvpx-vp9"}),
        ("e.mp4", {"codec": "libsvtav1", "rate": 30}),
        ("f.mp4", {"vfr": True, "size": (160, 90)}),
    ],
)
def test_hard_cuts_are_exact(tmp_path: Path, name: str, encoding: dict[str, Any]) -> None:
    labels = make_film(tmp_path / name, (A, B, C), [Join(), Join()], **{"size": SIZE} | encoding)
    cuts = found(labels.path)
    assert spans(cuts) == [("hard", 60, 60), ("hard", 130, 130)]
    assert all(cut.confidence > 0.9 for cut in cuts)


def test_a_film_is_judged_in_chunks_without_losing_or_doubling_cuts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(learned, "_CHUNK_FRAMES", 200)
    monkeypatch.setattr(learned, "_SHARED_FRAMES", 150)
    shares = list[float]()
    cuts = detector("cascade").detect(probe(film("bikes.mp4")), seen=shares.append)
    assert [cut.frame for cut in cuts] == list(BIKES_CUTS)
    assert shares == sorted(shares)
    assert 0 <= shares[0] < shares[-1] <= 1


def test_confidence_decides_what_is_reported() -> None:
    info = probe(film("bikes.mp4"))
    sure = [cut.confidence for cut in detector("cascade").detect(info)]
    least = sorted(sure)[2]
    assert [cut.confidence for cut in detector("cascade", least).detect(info)] == [
        each for each in sure if each >= least
    ]
    assert len(detector("cascade", 0.01).detect(info)) >= len(sure)


def sampled(path: Path, every: int, seconds: float) -> Path:
    """One in `every` frames of bikes.mp4, each shown for so long."""
    command = ["ffmpeg", "-v", "error", "-i", str(film("bikes.mp4"))]
    command += ["-vf", f"select='not(mod(n,{every}))',setpts=N*{seconds}/TB,scale=256:-2", "-fps_mode", "passthrough"]
    command += ["-preset", "veryfast", str(path)]
    subprocess.run(command, check=True)
    return path


@pytest.mark.parametrize(("every", "confidence"), [(3, 0.5), (5, 0.15)])  # the weakest cut gets 0.2 to 0.4, by encoder
def test_a_film_of_few_frames_a_second_has_its_cuts(tmp_path: Path, every: int, confidence: float) -> None:
    cuts = [-(-at // every) for at in BIKES_CUTS]
    info = probe(sampled(tmp_path / "a.mp4", every, every / 25))
    assert spans(detector("cascade", confidence).detect(info)) == [("hard", at, at) for at in cuts]


@pytest.mark.parametrize("frames", [1, 2, 3])
def test_a_film_of_hardly_a_frame_has_no_cuts(tmp_path: Path, frames: int) -> None:
    assert found(make_film(tmp_path / "a.mp4", (Shot("bunny", frames),)).path) == []


def test_a_film_that_breaks_off_has_the_cuts_that_can_be_read(tmp_path: Path) -> None:
    path = make_film(tmp_path / "a.mkv", (A, B, C), [Join(), Join()], gop=24, size=SIZE).path
    info = dataclasses.replace(probe(path), packets=None)  # else it has been read whole
    path.write_bytes(path.read_bytes()[: int(path.stat().st_size * 0.6)])
    assert spans(detector("cascade").detect(info))[:1] == [("hard", 60, 60)]
    path.write_bytes(path.read_bytes()[:1500])
    with pytest.raises(CannotDecode):
        detector("cascade").detect(info)
