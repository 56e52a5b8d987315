"""No clip spans a gap, a restart of the clock or a change of format, and every clip is what its row says."""

import io
import itertools
import struct
from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple

import av
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from curation.clips.check import failure_of
from curation.clips.clip import MODES, ClipSpan, EncodedClip
from curation.clips.cut import cut_clips
from curation.clips.plan import plan
from curation.scoring.finished_clip import FinishedClip
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo
from curation.video.probe import probe
from tests.curation.clips.film_info import film
from tests.curation.footage.footage_videos import X264, curated, decoded, ffmpeg, joined
from tests.curation.inspected import key_frames


def pattern(seconds: float, size: str = "96x64", rate: int = 25) -> str:
    return f"-f lavfi -i testsrc2=s={size}:r={rate}:d={seconds}"


def assert_true_rows(clips: list[FinishedClip]) -> None:
    for clip in clips:
        with av.open(io.BytesIO(bytes(clip.data))) as container:
            stream = container.streams.video[0]
            aspect, seconds = stream.sample_aspect_ratio or 1, float(stream.duration * stream.time_base)
            frames = list(container.decode(stream))
        assert {(round(each.width * aspect), each.height) for each in frames} == {
            (clip.row["width"], clip.row["height"])
        }
        assert (len(frames), seconds) == (clip.row["frames"], pytest.approx(clip.row["duration_s"], abs=0.002))
        assert not any(each.is_corrupt for each in frames)


class Part(NamedTuple):
    frames: int
    jump_s: int  # before it
    size: tuple[int, int]
    rate: int


def recording(parts: list[Part], bframes: int) -> bytes:
    """A transport stream. Frames get brighter slowly, so that no detector finds a cut, and each tells its number."""
    data, numbers, at_s = b"", itertools.count(), 5000.0
    for part in parts:
        buffer = io.BytesIO()
        at_s += part.jump_s
        with av.open(buffer, "w", format="mpegts") as out:
            options = {"preset": "ultrafast", "qp": "1", "g": "10", "bf": str(bframes)}
            stream: Any = out.add_stream("libx264", rate=part.rate, options=options)
            stream.width, stream.height = part.size
            for k in range(part.frames):
                planes = np.full((part.size[1] * 3 // 2, part.size[0]), 128, np.uint8)
                planes[: part.size[1]] = 30 + next(numbers)
                frame = av.VideoFrame.from_ndarray(planes, "yuv420p")
                frame.pts = round(at_s * part.rate) + k
                out.mux(stream.encode(frame))
            out.mux(stream.encode())
        at_s = np.ceil((at_s + part.frames / part.rate) * 25 - 1e-6) / 25
        data += buffer.getvalue()
    return data


PARTS = st.builds(
    Part,
    st.integers(6, 45),
    st.sampled_from([0, 0, 1, 10, 3600, -4, -1000]),
    st.sampled_from([(64, 48), (64, 48), (96, 48), (48, 80)]),
    st.sampled_from([25, 25, 50]),
)


@pytest.mark.long
@given(st.lists(PARTS, min_size=1, max_size=4), st.sampled_from([0, 2]), st.sampled_from(MODES))
def test_gaps_and_changes_anywhere_give_true_clips(
    tmp_path_factory: pytest.TempPathFactory, parts: list[Part], bframes: int, mode: str
) -> None:
    path = tmp_path_factory.mktemp("recording") / "a.ts"
    path.write_bytes(recording(parts, bframes))
    clips, row = curated(path, mode=mode, min_s=0.3, max_s=1.0, min_confidence=1.0)
    if mode == "keyframe" and len(parts) > 1 and row["lost_error_s"]:
        assert "marked as damaged" in row["message"]  # to FFmpeg, a join can look like a lost packet
        return
    assert (row["status"], row["lost_error_s"]) == ("ok", 0), row["message"]
    assert row["frames"] == sum(part.frames for part in parts)
    assert row["duration_s"] == pytest.approx(sum(part.frames / part.rate for part in parts), abs=0.05 * len(parts))
    assert_true_rows(clips)
    joins = [bool(b.jump_s) or (a.size, a.rate) != (b.size, b.rate) for a, b in itertools.pairwise(parts)]
    run_of = np.repeat(np.cumsum([0, *joins]), [part.frames for part in parts])
    part_of = [part for part in parts for _ in range(part.frames)]
    shown: list[int] = []
    for clip in clips:
        numbers = clip.row["start_frame"] + np.arange(clip.row["frames"])
        assert [each.to_ndarray()[8, 8] - 30 for each in decoded(clip.data)] == pytest.approx(numbers, abs=1)
        assert len(set(run_of[numbers])) == 1
        part = part_of[numbers[0]]
        assert (clip.row["width"], clip.row["height"]) == part.size
        assert clip.row["duration_s"] == pytest.approx(len(numbers) / part.rate, abs=0.045)
        assert 0.3 <= round(clip.row["duration_s"], 6) <= 1.0
        shown += numbers.tolist()
    if mode != "keyframe" and not row["lost_transition_s"]:
        runs = [np.flatnonzero(run_of == each) for each in set(run_of)]
        assert set(shown) >= {number for run in runs if len(run) / part_of[run[0]].rate > 0.3 for number in run}


@pytest.mark.parametrize("name", ["a.mp4", "a.mkv", "a.flv"])
@pytest.mark.parametrize("gap_s", [1, 600])
def test_a_gap_between_key_frames_is_a_cut(tmp_path: Path, name: str, gap_s: int) -> None:
    jump = f"-vf setpts=PTS+gte(N\\,30)*{gap_s}/TB -fps_mode passthrough"
    clips, row = curated(ffmpeg(f"{pattern(2.4)} {jump} {X264} -bf 2", tmp_path / name), motion=True)
    assert [(clip.row["start_s"], clip.row["duration_s"]) for clip in clips] == [
        pytest.approx((0, 1.2)),
        pytest.approx((1.2 + gap_s, 1.2)),
    ]
    assert (row["reason"], row["duration_s"], row["rate_fps"]) == ("timestamp_gaps", pytest.approx(2.4), 25)
    assert f"skip {gap_s:.1f} s in all, first after 1.2 s" in row["message"]
    assert_true_rows(clips)


def test_a_jump_to_the_wall_clock_costs_no_memory() -> None:
    info = film([40] * 24 + [1_700_000_000_040] + [40] * 25, [0])
    assert np.searchsorted(info.pts, FilmFrames(info).grid(2.0)).tolist() == [0, 12, 24, 25, 37, 49]
    assert plan(info, [], min_s=1).seconds_in == 2


def test_a_few_dropped_frames_and_slides_are_no_gaps() -> None:
    assert len(plan(film([40] * 50 + [300] + [40] * 50, [0]), []).spans) == 1
    assert len(plan(film([3000, 2000, 5000, 3000], [0]), []).spans) == 1


@pytest.mark.parametrize(
    ("name", "codec"),
    [
        ("a.ts", "-c:v mpeg2video -q:v 3"),
        ("a.ts", "-c:v libx265 -preset ultrafast -x265-params log-level=none"),
        ("a.mp4", X264),
        ("a.mkv", X264),
        ("a.webm", "-c:v libvpx -deadline realtime"),
        ("a.webm", "-c:v libvpx-vp9 -deadline realtime -cpu-used 8"),
        ("a.mkv", "-c:v libaom-av1 -usage realtime -cpu-used 8"),
        ("a.avi", "-c:v mjpeg"),
        ("a.avi", "-c:v mpeg4"),
        ("a.flv", "-c:v flv"),
        ("a.mov", "-c:v png"),
    ],
)
def test_a_change_of_size_is_a_cut(tmp_path: Path, name: str, codec: str) -> None:
    sizes = [(96, 64), (64, 128), (96, 64)]
    for number, (width, height) in enumerate(sizes):
        ffmpeg(f"{pattern(0.6, f'{width}x{height}')} -g 10 {codec}", tmp_path / f"{number}{name}")
    (tmp_path / "list").write_text("".join(f"file {number}{name}\n" for number in range(3)))
    clips, row = curated(ffmpeg(f"-f concat -i {tmp_path}/list -c copy", tmp_path / name), motion=True)
    assert [(clip.row["width"], clip.row["height"], clip.row["frames"]) for clip in clips] == [(*s, 15) for s in sizes]
    assert [key_frames(clip)[0].shape[1::-1] for clip in clips] == sizes, "scores see each clip in its own shape"
    assert row["reason"] == "format_changes"
    assert_true_rows(clips)


def test_parameter_sets_that_are_announced_once_reach_every_later_clip(tmp_path: Path) -> None:
    """A live stream in FLV whose encoder was restarted: a second header, and the clock begins again."""
    first = ffmpeg(f"{pattern(1.2)} {X264} -g 10", tmp_path / "first.flv")
    second = ffmpeg(f"{pattern(1.6, '128x96')} {X264} -g 10", tmp_path / "second.flv")
    second.write_bytes(second.read_bytes()[13:])
    info = probe(joined(tmp_path / "a.flv", first, second))
    (clip,) = cut_clips(info, plan(info, [], min_s=0.1, max_s=0.4).spans[-1:])
    assert isinstance(clip, EncodedClip), clip
    assert (clip.span.end_frame, {(each.width, each.height) for each in decoded(clip.data)}) == (70, {(128, 96)})


@pytest.mark.parametrize(
    ("options", "column", "values"),
    [
        ("-vf setsar=2", "width", [96, 192, 96]),
        ("-color_trc arib-std-b67 -colorspace bt2020nc", "tone_mapping", ["none", "hlg", "none"]),
        ("-pix_fmt yuv444p10le", "frames", [15, 15, 15]),
    ],
)
def test_other_changes_are_cuts_too(tmp_path: Path, options: str, column: str, values: list[Any]) -> None:
    parts = [
        ffmpeg(f"{pattern(0.6)} {X264} {each} -output_ts_offset {0.6 * k + 1}", tmp_path / f"{k}.ts")
        for k, each in enumerate(["", options, ""])
    ]
    clips, _ = curated(joined(tmp_path / "a.ts", *parts))
    assert [clip.row[column] for clip in clips] == values
    assert_true_rows(clips)


@pytest.mark.parametrize(
    ("filters", "scan"), [("interlace", "deinterlaced"), ("fps=24000/1001,telecine,setfield=tff", "detelecined")]
)
def test_an_interlaced_broadcast_may_change_its_size(tmp_path: Path, filters: str, scan: str) -> None:
    parts = [
        ffmpeg(f"{pattern(1, size, 60)} -vf {filters} -flags +ildct -c:v mpeg2video -q:v 3", tmp_path / f"{size}.ts")
        for size in ("160x96", "224x128")
    ]
    clips, row = curated(joined(tmp_path / "a.ts", *parts))
    assert [(clip.row["width"], clip.row["scan"]) for clip in clips] == [
        (160, scan),
        (224, scan),
    ], row


def test_a_recording_that_begins_between_key_frames_loses_only_its_start(tmp_path: Path) -> None:
    whole = ffmpeg(f"{pattern(2)} {X264} -g 20", tmp_path / "whole.ts")
    late = ffmpeg(f"-i {whole} -ss 0.4 -c copy -copyinkf", tmp_path / "late.ts")
    clips, row = curated(joined(tmp_path / "a.ts", whole, late))
    assert [clip.row["frames"] for clip in clips] == [50, 30]
    assert (row["lost_keyframe_s"], row["lost_error_s"]) == (pytest.approx(0.4), 0)


def test_frames_that_depend_on_lost_ones_are_in_no_clip(tmp_path: Path) -> None:
    """A dropout of reception: the decoder would build on the last frame before it until the next key frame."""
    whole = ffmpeg(f"{pattern(4)} {X264} -g 40", tmp_path / "whole.ts")
    with av.open(str(whole)) as container:
        places = [packet.pos for packet in container.demux(video=0) if packet.size]
    data = whole.read_bytes()
    (tmp_path / "a.ts").write_bytes(data[: places[30]] + data[places[55] :])
    clips, _ = curated(tmp_path / "a.ts")
    assert [(clip.row["start_s"], clip.row["frames"]) for clip in clips] == [(0, 30), (pytest.approx(3.2), 20)]


@pytest.mark.parametrize("bframes", [0, 3])
def test_h264_tells_of_lost_frames_in_any_container(tmp_path: Path, bframes: int) -> None:
    drop = "-bsf:v noise=drop=between(n\\,29\\,52)"
    clips, _ = curated(ffmpeg(f"{pattern(4)} {X264} -g 80 -bf {bframes} {drop}", tmp_path / "a.mkv"))
    assert [(clip.row["start_s"], clip.row["frames"]) for clip in clips] == [(0, 29), (pytest.approx(3.2), 20)]


def test_timestamps_on_the_wrong_packets_lose_nothing(tmp_path: Path) -> None:
    """Times in decoding order although frames are reordered, as some editors write them."""
    right = ffmpeg(f"{pattern(1)} {X264} -bf 2", tmp_path / "right.mp4")
    wrong = ffmpeg(f"-i {right} -c copy -bsf:v setts=pts=N*512:dts=N*512", tmp_path / "wrong.mp4")
    (expected,), (clip,) = (curated(each, mode="exact", min_confidence=1.0)[0] for each in (right, wrong))
    for ours, theirs in zip(decoded(clip.data), decoded(expected.data), strict=True):
        assert np.abs(ours.to_ndarray().astype(int) - theirs.to_ndarray()).mean() < 1


def test_a_frame_that_outlasts_the_maximum_is_lost_with_a_reason(tmp_path: Path) -> None:
    clips, row = curated(ffmpeg(f"{pattern(3, rate=1)} {X264}", tmp_path / "a.mp4"), max_s=0.5)
    assert (clips, row["status"], row["reason"], row["lost_error_s"]) == ([], "failed", "bad_duration", 3)


def test_the_last_check_names_what_is_wrong() -> None:
    def reason(info: VideoInfo, sizes: dict[int, tuple[int, int]]) -> str | None:
        span = ClipSpan(0, info.end_pts, 0, info.frames, 0)
        clip = EncodedClip(span, b"", info.frames, 64, 48, info.frames / info.duration_s, "vp9", False, 0.0)
        failure = failure_of(clip, info, sizes, 1, 5)
        return failure and failure.reason

    assert reason(film([40] * 50, [0]), {0: (64, 48), 9: (64, 48), 50: (32, 24)}) is None
    assert reason(film([40] * 50, [0]), {0: (64, 48), 9: (32, 24)}) == "mixed_sizes"
    assert reason(film([40] * 20, [0]), {}) == "bad_duration"
    assert reason(film([40, 40, 490] * 5, [0]), {}) == "bad_frame_count"
    assert reason(replace(film([40] * 50, [0]), nominal_rate=Fraction(240)), {}) is None


@pytest.mark.parametrize(
    ("width", "height", "refused"), [(16000, 16000, True), (20000, 64, True), (7680, 4320, False), (8192, 8192, False)]
)
def test_the_size_limit_is_checked_before_decoding(tmp_path: Path, width: int, height: int, refused: bool) -> None:
    """Only the header is changed: no frame of that size can be decoded."""
    path = ffmpeg(f"{pattern(0.2)} -vf setsar=0 -c:v utvideo", tmp_path / "a.avi")
    path.write_bytes(path.read_bytes().replace(struct.pack("<II", 96, 64), struct.pack("<II", width, height)))
    if refused:
        _, row = curated(path)
        assert (row["reason"], f"{width}x{height} exceed the limit of 8192x8192" in row["message"]) == (
            "frame_too_large",
            True,
        )
    else:
        assert probe(path).display_size == (width, height)
