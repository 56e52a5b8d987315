"""Film that was telecined gets its own pictures back, at its own rate; video that it is joined to is left as it was."""

import io
from collections.abc import Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from pathlib import Path

import av
import numpy as np
import pytest
from av.codec.context import Flags
from av.filter import Graph
from av.video.frame import PictureType, VideoFrame
from av.video.reformatter import VideoReformatter

from curation.clips.clip import EncodedClip
from curation.clips.cut import cut_clips
from curation.clips.plan import plan
from curation.cuts import detector
from curation.dataset.segment import Segment
from curation.scoring.finished_clip import FinishedClip
from curation.source import SourceReport, SourceSettings
from curation.video.probe import probe
from curation.video.telecine import CYCLE, Field
from tests.curation.clips.clip_proof import psnr, span
from tests.curation.clips.film_info import is_vfr
from tests.curation.inspected import InspectingStage, inspected_again
from tests.media import Join, Shot, joined

_SIZE = (160, 120)
_VIDEO_FPS, _FILM_FPS = Fraction(30000, 1001), Fraction(24000, 1001)
_SHOTS = (Shot("bikes.1", 34, move="pan"), Shot("bunny", 33, move="pan", seed=2), Shot("carphone", 33, move="pan"))
_AT = (0, 1, 3, 4)  # frames of video, of each five, whose first field is the first of a picture


@pytest.fixture(scope="module")
def pictures() -> list[VideoFrame]:
    """Three shots as they were shot, 24 pictures a second. Telecined, both cuts lie between the fields of a frame."""
    return _pictures(_SHOTS)


def _pictures(shots: Sequence[Shot]) -> list[VideoFrame]:
    images, _, _ = joined(shots, [Join()] * (len(shots) - 1), _SIZE)
    scaler = VideoReformatter()
    return [scaler.reformat(VideoFrame.from_ndarray(image, "rgb24"), format="yuv420p", threads=1) for image in images]


def _filtered(frames: Sequence[VideoFrame], fps: Fraction, *filters: tuple[str, str]) -> list[VideoFrame]:
    graph = Graph()
    shape = f"video_size={_SIZE[0]}x{_SIZE[1]}:pix_fmt=yuv420p:pixel_aspect=1/1"
    chain = [("buffer", f"{shape}:time_base={1 / fps}:frame_rate={fps}"), *filters, ("buffersink", "")]
    nodes = [graph.add(name, options) for name, options in chain]
    graph.link_nodes(*nodes).configure()
    made = []
    for number, frame in enumerate([*frames, None]):
        if frame is not None:
            frame.pts, frame.time_base = number, 1 / fps
        graph.push(frame)
        try:
            while isinstance(each := graph.pull(), VideoFrame):
                made.append(each)
        except av.error.BlockingIOError, av.error.EOFError:
            pass
    return made


def _telecined(frames: Sequence[VideoFrame], first: Field = "top") -> list[VideoFrame]:
    return _filtered(frames, _FILM_FPS, ("telecine", f"first_field={first}"))


def _store(path: Path, frames: Sequence[VideoFrame], first: Field = "top") -> None:
    """Encode as interlaced video: H.264 in mp4, else MPEG-2."""
    fps = _VIDEO_FPS
    with av.open(str(path), "w") as out:
        stream = out.add_stream("libx264" if path.suffix == ".mp4" else "mpeg2video", rate=fps)
        stream.width, stream.height, stream.pix_fmt = *_SIZE, "yuv420p"
        context = stream.codec_context
        context.flags |= Flags.interlaced_dct | Flags.interlaced_me | Flags.qscale
        context.global_quality, context.gop_size, context.thread_count = 3 * 118, 24, 1
        context.options = {"crf": "18", "preset": "veryfast"} if path.suffix == ".mp4" else {}
        for number, frame in enumerate(_filtered(frames, fps, ("setfield", f"{first[0]}ff"))):
            frame.pts, frame.time_base, frame.pict_type = number, 1 / fps, PictureType.NONE
            out.mux(stream.encode(frame))
        out.mux(stream.encode(None))


@dataclass(frozen=True)
class _Shown:
    rate: Fraction | None
    times: list[Fraction]
    interlaced: bool
    pictures: list[np.ndarray]


def _shown(data: bytes) -> _Shown:
    with av.open(io.BytesIO(data)) as container:
        stream = container.streams.video[0]
        frames = list(container.decode(stream))
        return _Shown(
            rate=stream.average_rate,
            times=[Fraction(frame.pts or 0) * (frame.time_base or 0) for frame in frames],
            interlaced=any(frame.interlaced_frame for frame in frames),
            pictures=[frame.to_ndarray() for frame in frames],
        )


def _prove(data: bytes, wanted: Sequence[VideoFrame]) -> None:
    """The clip shows exactly these pictures, evenly, 24 a second: each is far nearer to its own than to the next."""
    shown = _shown(data)
    assert (shown.rate, shown.interlaced) == (_FILM_FPS, False)
    assert shown.times == [number / _FILM_FPS for number in range(len(wanted))]
    film = [frame.to_ndarray() for frame in wanted]
    for number, picture in enumerate(shown.pictures):
        assert psnr(picture, film[number]) > 33
        for other in film[max(0, number - 1) : number] + film[number + 1 : number + 2]:
            assert psnr(picture, film[number]) > psnr(picture, other) + 3


def _curated(path: Path, **settings: object) -> tuple[list[FinishedClip], dict[str, object]]:
    *segments, report = InspectingStage(SourceSettings(min_s=0.5, **settings)).run(path)  # type: ignore[arg-type]
    assert isinstance(report, SourceReport)
    return [clip for each in segments if isinstance(each, Segment) for clip in each.clips], report.row


@pytest.mark.parametrize("first", ["top", "bottom"])
@pytest.mark.parametrize("phase", range(CYCLE))
def test_clips_of_telecined_film_have_its_own_pictures(
    tmp_path: Path, pictures: list[VideoFrame], first: Field, phase: int
) -> None:
    """Whichever field comes first, and wherever in the cycle the file begins."""
    path = tmp_path / ("film.mp4" if first == "top" else "film.ts")
    _store(path, _telecined(pictures, first)[phase:], first)
    clips, source = _curated(path)
    cuts = np.cumsum([0, *(shot.frames for shot in _SHOTS)]).tolist()
    starts = [max(0, CYCLE * (cut // 4) + _AT[cut % 4] - phase) for cut in cuts]
    assert (source["hard_cuts"], source["gradual_cuts"], source["reason"]) == (2, 0, "telecined")
    assert source["lost_error_s"] == 0
    assert [clip.row["start_frame"] for clip in clips] == starts[:-1]
    for clip, start, begin, end in zip(clips, starts, [(0, 1, 2, 3, 3)[phase], *cuts[1:]], cuts[1:], strict=False):
        _prove(clip.data, pictures[begin:end])
        assert (clip.row["scan"], clip.row["frames"]) == ("detelecined", end - begin)
        assert clip.row["rate_fps"] == pytest.approx(float(_FILM_FPS))
        assert clip.row["start_s"] == pytest.approx(start / float(_VIDEO_FPS), abs=1e-3)
        assert clip.row["duration_s"] == pytest.approx((end - begin) / float(_FILM_FPS), abs=0.05)


@pytest.mark.parametrize(("stop", "start"), [(41, 0), (42, 3), (43, 4), (43, 2), (44, 1)])
def test_an_edit_of_the_video_loses_no_whole_picture(tmp_path: Path, stop: int, start: int) -> None:
    """The cycle breaks off at frame `stop`, and another one goes on from its position `start`."""
    before, after = _pictures([Shot("bikes.1", 40, move="pan")]), _pictures([Shot("bunny", 40, move="pan", seed=2)])
    _store(tmp_path / "film.ts", [*_telecined(before)[:stop], *_telecined(after)[start:]])
    info = probe(tmp_path / "film.ts")
    cuts = detector("cascade").detect(info)
    assert [(cut.kind, cut.frame) for cut in cuts] == [("hard", stop)]
    one, other = cut_clips(info, plan(info, cuts, min_s=0.5).spans)
    assert isinstance(one, EncodedClip)
    assert isinstance(other, EncodedClip)
    _prove(one.data, before[: 32 + (0, 1, 2, 2, 3)[stop - 40]])
    _prove(other.data, after[(0, 1, 2, 3, 3)[start] :])


def _interlaced(frames: Sequence[VideoFrame]) -> list[VideoFrame]:
    """Video of 60 fields a second, each of which shows another moment."""
    every_other = "eq(mod(n\\,4)\\,0)+eq(mod(n\\,4)\\,3)"
    return _filtered(frames, 2 * _VIDEO_FPS, ("separatefields", ""), ("select", every_other), ("weave", "top"))


def test_video_that_is_joined_to_film_is_deinterlaced(tmp_path: Path, pictures: list[VideoFrame]) -> None:
    video = _interlaced(_pictures([Shot("bunny", 120, move="pan", seed=4)]))
    _store(tmp_path / "film.ts", [*_telecined(pictures[:32]), *video])
    clips, source = _curated(tmp_path / "film.ts")
    assert [(clip.row["scan"], clip.row["frames"]) for clip in clips] == [("detelecined", 32), ("deinterlaced", 60)]
    assert source["message"] == "its clips have the original frames at 24 fps, the others are deinterlaced"
    _prove(clips[0].data, pictures[:32])
    assert _shown(clips[1].data).rate == _VIDEO_FPS


@pytest.mark.parametrize(
    ("kind", "scan"), [("fields", "deinterlaced"), ("frames", "progressive"), ("eight", "progressive")]
)
def test_video_of_the_same_rate_keeps_all_its_frames(tmp_path: Path, kind: str, scan: str) -> None:
    """Also where its pictures change eight times a second only, as in some animation."""
    moments = _pictures([Shot("carphone", 100, move="pan", speed=2)])
    changing = [moments[8 * number // 30] for number in range(100)]
    frames = {"fields": _interlaced(moments), "frames": moments, "eight": changing}[kind]
    _store(tmp_path / "film.ts", frames)
    info = probe(tmp_path / "film.ts")
    (clip,) = cut_clips(info, [span(info, 0, info.frames)])
    assert isinstance(clip, EncodedClip), clip
    assert (clip.scan, clip.frames) == (scan, len(frames))
    assert _shown(clip.data).rate == _VIDEO_FPS


def test_frames_that_are_shown_for_two_fields_and_three_get_even_times(tmp_path: Path) -> None:
    """Soft telecine: the film's own pictures are stored, and the packets' times say how to show them as video."""
    pictures, path, field = _pictures([Shot("bikes.1", 40, move="pan")]), tmp_path / "film.mkv", 1 / (2 * _VIDEO_FPS)
    with av.open(str(path), "w") as out:
        stream = out.add_stream("libx264", rate=_FILM_FPS, options={"g": "10", "crf": "18", "bf": "0"})
        stream.width, stream.height, stream.pix_fmt = *_SIZE, "yuv420p"
        stream.codec_context.time_base = field
        for number, frame in enumerate(pictures):
            frame.pts, frame.time_base = 5 * number // 2, field
            out.mux(stream.encode(frame))
        out.mux(stream.encode(None))
    info = probe(path)
    assert is_vfr(info)
    (clip,) = cut_clips(info, [span(info, 5, 40)])
    assert isinstance(clip, EncodedClip), clip
    assert (clip.scan, clip.frames, clip.rate_fps) == ("progressive", 35, pytest.approx(float(_FILM_FPS)))
    assert clip.copied_s > 1
    _prove(clip.data, pictures[5:])


def test_copied_packets_hold_no_field_of_the_next_shot(tmp_path: Path, pictures: list[VideoFrame]) -> None:
    """The first shot's last frame does, and the second shot begins at a key frame."""
    _store(tmp_path / "film.mp4", _telecined(pictures))
    info = probe(tmp_path / "film.mp4")
    (cut, *_) = cuts = detector("cascade").detect(info)
    info = replace(info, keyframe=info.keyframe | (np.arange(info.frames) == cut.frame))
    spans = plan(info, cuts, mode="keyframe", min_s=0.1).spans
    assert max(each.end_frame for each in spans if each.shot == 0) < cut.frame
    clips = [each for each in cut_clips(probe(info.path), spans[:1], mode="keyframe") if isinstance(each, EncodedClip)]
    assert [clip.scan for clip in clips] == ["interlaced"]


def test_scores_look_at_the_pictures_of_the_clip(tmp_path: Path, pictures: list[VideoFrame]) -> None:
    """Those taken from the film are those that the stored clip gives later."""
    _store(tmp_path / "film.ts", _telecined(pictures))
    clips, _ = _curated(tmp_path / "film.ts")
    assert len(clips) == 3
    assert [inspected_again(clip).row for clip in clips] == [clip.row for clip in clips]
