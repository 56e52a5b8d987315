"""Films whose pictures have odd sides, HDR10 or interlaced ones, and pictures that an encoder refuses."""

import io
import re
import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest

from curation.clips.clip import ClipFailure, EncodedClip, Mode
from curation.clips.cut import cut_clips
from curation.clips.encode import PieceEncoder
from curation.dataset.segment import Segment
from curation.source import SourceReport, SourceSettings, SourceStage
from curation.video.fields import is_interlaced
from curation.video.probe import probe
from tests.curation.clips.clip_proof import frames_by_pts, prove, psnr, span
from tests.media import Shot, film, make_film


def _planes(film: Any) -> list[list[np.ndarray]]:
    """The three planes of every frame of a yuv420p film."""
    with av.open(film) as container:
        return [
            [
                np.frombuffer(plane, np.uint8).reshape(plane.height, plane.line_size)[:, : plane.width].copy()
                for plane in frame.planes
            ]
            for frame in container.decode(video=0)
        ]


@pytest.mark.parametrize("size", [(131, 75), (130, 75), (131, 74)])
def test_the_odd_column_and_row_is_left_out_and_nothing_else_changes(tmp_path: Path, size: tuple[int, int]) -> None:
    path = tmp_path / "film.webm"
    make_film(path, [Shot("bikes.1", 20)], codec="libvpx-vp9", size=size)
    info = probe(path)
    (clip,) = cut_clips(info, [span(info, 0, 20)], mode="exact")
    assert isinstance(clip, EncodedClip), clip
    width, height = size[0] // 2 * 2, size[1] // 2 * 2
    assert (clip.codec, clip.width, clip.height) == ("h264", width, height)
    film, made = _planes(str(path)), _planes(io.BytesIO(clip.data))
    assert len(film) == len(made) == 20
    for theirs, ours in zip(film, made, strict=True):
        assert ours[0].shape == (height, width)
        for whole, kept in zip(theirs, ours, strict=True):
            assert psnr(whole[: kept.shape[0], : kept.shape[1]], kept) > 37


def test_a_copied_clip_keeps_its_odd_sides(tmp_path: Path) -> None:
    path = tmp_path / "film.webm"
    make_film(path, [Shot("bikes.1", 20)], codec="libvpx-vp9", size=(131, 75), gop=10)
    info = probe(path)
    (clip,) = cut_clips(info, [span(info, 2, 20)])
    assert isinstance(clip, EncodedClip), clip
    assert (clip.codec, clip.width, clip.height) == ("vp9", 131, 75)
    assert clip.copied_s > 0
    assert [planes[0].shape for planes in _planes(io.BytesIO(clip.data))] == [(75, 131)] * 18


def _encoded(path: Path, filters: str, *options: str, size: str = "160x90") -> None:
    """A film of 60 frames with a key frame every 20, by ffmpeg, which has encoders and filters that PyAV lacks."""
    source = f"testsrc2=s={size}:r=50:d=3,{filters}"
    command = ["ffmpeg", "-v", "error", "-f", "lavfi", "-i", source]
    subprocess.run([*command, "-frames:v", "60", "-g", "20", *options, str(path)], check=True)


def _stored(clip: EncodedClip, folder: Path) -> Path:
    path = folder / "clip.mp4"
    path.write_bytes(clip.data)
    return path


def _hdr10_film(folder: Path) -> Path:
    path = folder / "hevc.mkv"
    params = "log-level=none:master-display=G(13250,34500)B(7500,3000)R(34000,16000)WP(15635,16450)L(10000000,1)"
    params += ":max-cll=1000,400"
    _encoded(path, "format=yuv420p10le", "-c:v", "libx265", "-preset", "ultrafast", "-x265-params", params)
    return path


def _hdr10(path: Path) -> list[tuple[bytes, bytes]]:
    """Of each frame that carries it: all of HEVC and AV1, only key frames of H.264."""
    with av.open(str(path)) as container:
        sides = [frame.side_data for frame in container.decode(video=0)]
    return [
        (bytes(each["MASTERING_DISPLAY_METADATA"]), bytes(each["CONTENT_LIGHT_LEVEL"])) for each in sides if len(each)
    ]


@pytest.mark.parametrize("mode", ["smart", "exact"])
def test_every_frame_of_a_clip_carries_the_films_hdr10(tmp_path: Path, mode: Mode) -> None:
    path = _hdr10_film(tmp_path)
    info = probe(path)
    (clip,) = cut_clips(info, [span(info, 5, 55)], mode=mode)
    assert isinstance(clip, EncodedClip), clip
    assert (clip.copied_s > 0) == (mode == "smart")
    of_film = _hdr10(path)
    assert len(set(of_film)) == 1
    assert _hdr10(_stored(clip, tmp_path)) == of_film[5:55]


def test_hdr10_of_a_film_in_another_codec_goes_into_h264(tmp_path: Path) -> None:
    path = tmp_path / "av1.mkv"
    params = "mastering-display=G(0.265,0.69)B(0.15,0.06)R(0.68,0.32)WP(0.3127,0.329)L(1000,0.0001)"
    params += ":content-light=1000,400"
    _encoded(path, "format=yuv420p10le", "-c:v", "libsvtav1", "-preset", "12", "-svtav1-params", params)
    info = probe(path)
    (clip,) = cut_clips(info, [span(info, 5, 55)], mode="exact")
    assert isinstance(clip, EncodedClip), clip
    assert clip.codec == "h264"
    display, light = _hdr10(_stored(clip, tmp_path))[0]
    numerator, denominator = np.frombuffer(display, np.int32)[:20].reshape(10, 2).T  # each codec has its own unit
    colours = [0.68, 0.32, 0.265, 0.69, 0.15, 0.06, 0.3127, 0.329]
    assert numerator / denominator == pytest.approx([*colours, 0.0001, 1000], abs=1e-4)
    assert light == np.array([1000, 400], np.uint32).tobytes()


def _showinfo(path: Path) -> str:
    command = ["ffmpeg", "-i", str(path), "-vf", "showinfo", "-f", "null", "-"]
    return subprocess.run(command, check=True, capture_output=True, text=True).stderr


def _fields(path: Path) -> str:
    """A letter a frame: T where the top field comes first, B where the bottom one does, P of progressive frames."""
    return "".join(re.findall(r" i:([TBP]) ", _showinfo(path)))


def _broadcast(path: Path, filters: str, *options: str) -> None:
    """A real film as a station sends it: 25 frames a second that are called interlaced, whether they are or not."""
    command = ["ffmpeg", "-v", "error", "-i", str(film("bikes.mp4"))]
    filters = f"setpts=N/50/TB,fps=50,{filters},scale=320:184:interl=1,setfield=tff"
    subprocess.run([*command, "-vf", filters, "-frames:v", "60", "-g", "20", "-flags", "+ildct", *options, str(path)])


@pytest.mark.parametrize("codec", ["libx264", "mpeg2video"])
@pytest.mark.parametrize(("filters", "scan"), [("interlace", "deinterlaced"), ("fps=25", "progressive")])
def test_combed_film_is_deinterlaced_and_film_that_is_only_called_so_is_not(
    tmp_path: Path, codec: str, filters: str, scan: str
) -> None:
    _broadcast(tmp_path / "film.ts", filters, "-c:v", codec, "-q:v", "3", "-preset", "veryfast")
    info = probe(tmp_path / "film.ts")
    (clip,) = cut_clips(info, [span(info, 5, 55)])
    assert isinstance(clip, EncodedClip), clip
    assert (clip.scan, clip.frames) == (scan, 50)
    assert (clip.copied_s > 0) == (codec == "libx264" and scan == "progressive")
    assert _fields(_stored(clip, tmp_path)) == ("P" if scan == "deinterlaced" else "T") * 50
    assert not is_interlaced(replace(probe(_stored(clip, tmp_path)), field_order=2)), "nothing is combed any more"


@pytest.mark.parametrize(
    ("mode", "scan", "message"),
    [("keyframe", "interlaced", "its clips are copied, and so combed"),
     ("smart", "deinterlaced", "its clips are deinterlaced")],
)  # fmt: skip
def test_a_dataset_says_what_was_interlaced(tmp_path: Path, mode: Mode, scan: str, message: str) -> None:
    _broadcast(tmp_path / "film.ts", "interlace", "-c:v", "libx264", "-preset", "veryfast")
    settings = SourceSettings(mode=mode, min_s=0.5)
    segment, report = SourceStage(settings).run(tmp_path / "film.ts")
    assert isinstance(segment, Segment)
    assert isinstance(report, SourceReport)
    assert {clip.row["scan"] for clip in segment.clips} == {scan}
    assert (report.row["status"], report.row["reason"], report.row["message"]) == ("ok", "interlaced", message)


def test_what_the_encoder_refuses_is_no_damage_and_fails_that_clip_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "film.mp4"
    make_film(path, [Shot("bunny", 30)], size=(130, 74))
    info = probe(path)
    encode = PieceEncoder.encode

    def refusing(self: PieceEncoder, frame: Any) -> Any:
        if frame.pts < info.pts[10]:
            raise av.error.ExternalError(542398533, "Generic error in an external library")
        return encode(self, frame)

    monkeypatch.setattr(PieceEncoder, "encode", refusing)
    refused, fine = cut_clips(info, [span(info, 0, 10), span(info, 10, 30, 1)], mode="exact")
    assert isinstance(refused, ClipFailure)
    assert refused.reason == "cannot_write"
    assert "frames 0 to 10 cannot be encoded" in refused.message
    assert isinstance(fine, EncodedClip), fine


@pytest.mark.parametrize(("start", "copied_s"), [(5, 0.0), (20, 0.8)])
def test_lossless_h264_is_copied_or_encoded_whole(tmp_path: Path, start: int, copied_s: float) -> None:
    """Behind lossy pictures FFmpeg decodes lossless ones into others, and reports no error."""
    path = tmp_path / "film.mp4"
    _encoded(path, "format=yuv420p", "-c:v", "libx264", "-preset", "veryfast", "-qp", "0", "-sc_threshold", "0")
    info = probe(path)
    (clip,) = cut_clips(info, [span(info, start, 60)])
    assert isinstance(clip, EncodedClip), clip
    assert clip.copied_s == pytest.approx(copied_s)
    prove(clip, info, frames_by_pts(path), tmp_path)
