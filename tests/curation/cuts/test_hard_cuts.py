"""The cascade finds cuts where the films that the tests join have them, and nowhere else."""

import dataclasses
import subprocess
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from curation.cuts import detector
from curation.cuts.paper import detector as paper_frames
from curation.errors import CannotDecode
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.curation.cuts.cut_films import SIZE, TWO, A, B, C, Find, spans
from tests.media import BIKES_CUTS, Join, Shot, film, make_film, small_bikes
from tests.sweeps import sweep


def test_the_cuts_of_a_real_film(found: Find) -> None:
    cuts = found(film("bikes.mp4"))
    assert [cut.frame for cut in cuts] == list(BIKES_CUTS)
    assert all(cut.kind == "hard" and cut.start_frame == cut.end_frame == cut.frame for cut in cuts)
    assert [cut.time_s for cut in cuts] == pytest.approx([at / 25 for at in BIKES_CUTS])


@pytest.mark.parametrize("start_s", [0.2, 2.0, 2.6])
def test_a_film_trimmed_without_reencoding_keeps_its_first_cut(found: Find, tmp_path: Path, start_s: float) -> None:
    """It begins between key frames: those before its first frame are decoded, but not shown."""
    part = tmp_path / "part.mp4"
    command = ["ffmpeg", "-v", "error", "-ss", str(start_s), "-i", str(film("bikes.mp4"))]
    subprocess.run([*command, "-c", "copy", str(part)], check=True)
    assert not probe(part).keyframe[0]
    assert [cut.frame for cut in found(part)] == [at - round(25 * start_s) for at in BIKES_CUTS if at > 25 * start_s]


@pytest.mark.parametrize("name", ["bigbuckbunny.mp4", "carphone_pristine.mp4"])
def test_a_real_film_of_one_shot_has_no_cut(found: Find, name: str) -> None:
    assert found(film(name)) == []


@pytest.mark.parametrize(
    ("name", "encoding"),
    [
        ("a.mp4", {}),
        ("b.mp4", {"scenecut": False, "bframes": 3}),
        ("c.mp4", {"gop": 12}),
        ("d.mp4", {"gop": None, "rate": 60, "bframes": 3}),
        ("e.mkv", {"open_gop": True, "gop": 48, "bframes": 3}),
        ("f.mp4", {"codec": "libx265", "rate": 12}),
        ("g.webm", {"codec": "libvpx-vp9"}),
        ("h.mp4", {"codec": "libsvtav1", "rate": 30}),
        ("i.avi", {"codec": "mpeg4", "gop": 300}),
        ("j.mp4", {"vfr": True, "size": (160, 90)}),
    ],
)
def test_hard_cuts_are_exact_in_every_codec(found: Find, tmp_path: Path, name: str, encoding: dict[str, Any]) -> None:
    labels = make_film(tmp_path / name, (A, B, C), [Join(), Join()], **{"size": SIZE} | encoding)
    assert spans(found(labels.path)) == [("hard", 60, 60), ("hard", 130, 130)]


@pytest.mark.parametrize(
    ("found", "colours"),
    [
        ("cascade", "hue=s=0"),
        ("cascade", "hue=s=0,eq=contrast=0.5"),
        ("cascade", "hue=s=0,colorchannelmixer=.9:0:0:0:0:.8:0:0:0:0:.6"),
        pytest.param("paper", "hue=s=0", marks=pytest.mark.long),
        ("paper", "hue=s=0,eq=contrast=0.5"),
        pytest.param("paper", "hue=s=0,colorchannelmixer=.9:0:0:0:0:.8:0:0:0:0:.6", marks=pytest.mark.long),
    ],
    indirect=["found"],
)
def test_films_without_colours_have_all_their_cuts(found: Find, tmp_path: Path, colours: str) -> None:
    gops = ("250", "24")
    command = ["ffmpeg", "-v", "error", "-i", str(small_bikes())]
    command += ["-filter_complex", f"{colours},format=yuv420p,split=2[v250][v24]"]
    for gop in gops:
        command += ["-map", f"[v{gop}]", "-c:v", "libx264", "-preset", "veryfast", "-g", gop, f"{tmp_path}/{gop}.mp4"]
    subprocess.run(command, check=True)
    for gop in gops:
        assert spans(found(tmp_path / f"{gop}.mp4")) == [("hard", at, at) for at in BIKES_CUTS], gop


@sweep(
    {
        "gop": [250, 40],
        "piece": ["bunny", "carphone", "bikes.3"],
        "other": [{"mirror": True}, {"crop": (0.25, 0.2, 0.75, 0.7)}],
    }
)
def test_cuts_between_pictures_of_the_same_colours(
    found: Find, tmp_path: Path, piece: str, other: dict[str, Any], gop: int
) -> None:
    """Jump cuts, punch-ins, mirrored angles: nothing but the step tells them from motion."""
    shots = (Shot(piece, 50), Shot(piece, 50, start=50, **other))
    assert spans(found(make_film(tmp_path / "a.mp4", shots, gop=gop, size=SIZE).path)) == [("hard", 50, 50)]


@pytest.mark.parametrize("first", [73, 74, 75, 76])
def test_cuts_of_av1_are_exact_wherever_they_fall(found: Find, tmp_path: Path, first: int) -> None:
    """Its decoder asks once what to leave out, when it is opened."""
    path = make_film(tmp_path / "a.mp4", (Shot("bunny", first), Shot("bikes.3", 75)), codec="libsvtav1", size=SIZE).path
    assert spans(found(path)) == [("hard", first, first)]
    info = probe(path)
    assert [n for n, _ in FilmFrames(info).exact(np.arange(60, 71))] == list(range(60, 71))


@pytest.mark.parametrize(
    "codec", [pytest.param("libx264", marks=pytest.mark.long), pytest.param("libx265", marks=pytest.mark.long), "mpeg4"]
)
def test_a_cut_among_the_frames_that_lead_into_a_key_frame(tmp_path: Path, codec: str) -> None:
    """Frames that are stored after a key frame and shown before it may belong to its shot."""
    shots = (Shot("bunny", 100), Shot("carphone", 75), Shot("bikes.3", 75))
    source, path = make_film(tmp_path / "a.mkv", shots, crf=10, size=SIZE).path, tmp_path / "b.mp4"
    command = ["ffmpeg", "-v", "error", "-i", str(source), "-c:v", codec, "-g", "250"]
    if codec == "mpeg4":
        command += ["-bf", "2", "-q:v", "4"]
    else:  # a key frame two frames after each cut
        params = "open-gop=1:scenecut=0:b-adapt=0:bframes=3:log-level=error"
        command += ["-preset", "veryfast", f"-{codec[3:]}-params", params, "-force_key_frames", "4.08,7.08"]
    subprocess.run([*command, str(path)], check=True)
    assert (np.diff(probe(path).decode_rank) < 0).any()
    # With some versions of x265, thresholds alone find the first cut at the key frame.
    assert spans(detector("cascade").detect(probe(path))) == [("hard", 100, 100), ("hard", 175, 175)]


def test_pictures_that_stand_for_seconds_are_shots(found: Find, tmp_path: Path) -> None:
    command = ["ffmpeg", "-v", "error", "-i", str(film("bikes.mp4"))]
    command += ["-vf", "select='not(mod(n,50))',setpts=N*5/TB", "-fps_mode", "passthrough", str(tmp_path / "a.mp4")]
    subprocess.run(command, check=True)
    assert spans(found(tmp_path / "a.mp4")) == [("hard", at, at) for at in range(1, 5)]


@pytest.mark.parametrize(("frames", "scenecut"), [(3, False), (5, True), (8, False)])
def test_a_shot_between_two_pieces_of_another_is_no_flash(
    found: Find, tmp_path: Path, frames: int, scenecut: bool
) -> None:
    shots = (Shot("bikes.1", 50), Shot("bunny", frames), Shot("bikes.1", 50, start=50))
    found_at = spans(found(make_film(tmp_path / "a.mp4", shots, gop=50, scenecut=scenecut, size=SIZE).path))
    whole = [("hard", 50, 50), ("hard", 50 + frames, 50 + frames)]
    assert found_at == whole if frames > 3 else found_at in (whole, [("gradual", 50, 53)])


def test_frames_that_come_out_of_order_are_examined(found: Find, tmp_path: Path) -> None:
    """H.264 with B-frames in AVI: times follow decoding order, so frames come out of the decoder in another one."""
    shots = (Shot("bikes.1", 46), Shot("bunny", 60), Shot("carphone", 44))
    path = make_film(tmp_path / "a.avi", shots, gop=20, scenecut=False, bframes=3, size=SIZE).path
    hard = [at for kind, at, _ in spans(found(path)) if kind == "hard"]
    assert hard == pytest.approx([46, 106], abs=3)


def test_a_film_is_examined_in_chunks_without_losing_or_doubling_cuts(monkeypatch: pytest.MonkeyPatch) -> None:
    import curation.cuts.paper.detector as cascade

    monkeypatch.setattr(paper_frames, "CHUNK_FRAMES", 60)
    monkeypatch.setattr(paper_frames, "CONTEXT_S", 1.5)
    monkeypatch.setattr(cascade, "CONTEXT_S", 1.5)
    assert [cut.frame for cut in detector("paper").detect(probe(film("bikes.mp4")))] == list(BIKES_CUTS)


def test_odd_films(found: Find, tmp_path: Path) -> None:
    assert found(make_film(tmp_path / "one.mp4", [Shot("bikes.1", 1)], []).path) == []
    assert found(make_film(tmp_path / "two.mp4", [Shot("bikes.1", 2)], []).path) == []
    sideways = make_film(tmp_path / "turned.mp4", TWO, [Join()], rotation=90, size=SIZE).path
    assert spans(found(sideways)) == [("hard", 60, 60)]
    late = make_film(tmp_path / "late.ts", TWO, [Join()], start_s=5.0, size=SIZE).path
    assert spans(found(late)) == [("hard", 60, 60)]


def test_a_film_that_breaks_off_has_the_cuts_that_can_be_read(tmp_path: Path) -> None:
    path = make_film(tmp_path / "a.mkv", (A, B, C), [Join(), Join()], gop=24, size=SIZE).path
    info = dataclasses.replace(probe(path), packets=None)  # else it has been read whole
    path.write_bytes(path.read_bytes()[: int(path.stat().st_size * 0.6)])
    assert spans(detector("paper").detect(info))[:1] == [("hard", 60, 60)]
    path.write_bytes(path.read_bytes()[:1500])
    with pytest.raises(CannotDecode):
        detector("paper").detect(info)


def test_unknown_detectors_are_refused_by_name() -> None:
    with pytest.raises(ValueError, match="cascade, paper, transnetv2"):
        detector("magic")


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
    assert [cut.frame for cut in found(path)] == [130, 148, 312, 330]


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
