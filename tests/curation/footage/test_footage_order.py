"""B-frames without presentation times, and intra refresh: clips hold what a player shows, in order and on time."""

import io
from pathlib import Path

import av
import numpy as np
import pytest

from curation.clips.check import check_clip
from curation.clips.clip import MODES, Mode
from curation.scoring.finished_clip import FinishedClip
from curation.video.decode import decode, decode_ranges
from curation.video.probe import probe
from tests.curation.clips.clip_proof import psnr, span
from tests.curation.clips.film_info import is_vfr, start_s
from tests.curation.footage.footage_videos import curated, decoded, ffmpeg
from tests.media import Join, Shot, make_film
from tests.sweeps import sweep

_CUT, _FRAMES = 37, 80
_X264 = "-c:v libx264 -preset veryfast -crf 16 -g 16 -sc_threshold 0"
_X265 = "-c:v libx265 -preset ultrafast -crf 16 -x265-params log-level=none:keyint=16:min-keyint=16:scenecut=0"
_XVID = "-c:v libxvid -q:v 2 -g 16"


@pytest.fixture(scope="module")
def two_shots(tmp_path_factory: pytest.TempPathFactory) -> Path:
    shots = [Shot("bikes.1", _CUT, move="pan"), Shot("bunny", _FRAMES - _CUT, move="pan")]
    return make_film(tmp_path_factory.mktemp("order") / "a.mp4", shots, [Join()], size=(160, 96)).path


def played(path: Path) -> list[np.ndarray]:
    """The frames in the decoder's order, whatever their times."""
    with av.open(str(path)) as container:
        return [frame.to_ndarray() for frame in container.decode(video=0)]


def assert_shows(clip: FinishedClip, wanted: list[np.ndarray]) -> None:
    frames = decoded(clip.data)
    assert len(frames) == len(wanted) == clip.row["frames"]
    assert (np.diff([frame.pts for frame in frames]) > 0).all()
    assert min(psnr(frame.to_ndarray(), each) for frame, each in zip(frames, wanted, strict=True)) > 35


_UNTIMED = {
    "pyramid.avi": (f"{_X264} -bf 3 -b_strategy 0", None),
    "open_gop.avi": (f"{_X264} -x264-params open-gop=1:b-adapt=0", None),
    "hevc.avi": (f"{_X265} -tag:v HEVC", None),
    "mpeg2.avi": ("-c:v mpeg2video -q:v 2 -bf 2", None),
    "h264.asf": (_X264, None),
    "h264.mp4": (_X264, ""),
    "h264.mkv": (_X264, "-fflags +genpts"),
    "h264.ts": (_X264, "-fflags +genpts"),
    "hevc.mp4": (f"{_X265} -tag:v HEVC", ""),
    "mpeg4.mp4": ("-c:v mpeg4 -q:v 2 -bf 2", ""),
    "xvid.mkv": (f"{_XVID} -bf 2", "-fflags +genpts"),
    "unpacked.mp4": (f"{_XVID} -bf 2", ""),
    "xvid.ts": (f"{_XVID} -bf 2", "-fflags +genpts"),
    "xvid.mp4": (f"{_XVID} -bf 2", ""),
}
"""Options of the encoder, and those with which its AVI is read for a remux."""


def untimed(name: str, source: Path, folder: Path) -> Path:
    encoder, remux = _UNTIMED[name]
    first = folder / (name if remux is None else "first.avi")
    ffmpeg(f"-i {source} -f lavfi -i sine=d=3.2 {encoder} -c:a ac3", first)
    extra = {"hevc.mp4": "-tag:v hev1", "unpacked.mp4": "-bsf:v mpeg4_unpack_bframes"}.get(name, "")
    return first if remux is None else ffmpeg(f"{remux} -i {first} -c copy {extra}", folder / name)


@pytest.mark.parametrize("name", _UNTIMED)
def test_b_frames_without_times_are_cut_in_display_order(two_shots: Path, tmp_path: Path, name: str) -> None:
    path = untimed(name, two_shots, tmp_path)
    frames = played(path)
    for mode in MODES:
        if mode == "keyframe" and name in ("mpeg2.avi", "open_gop.avi"):  # nothing can be copied, as in any container
            continue
        clips, source = curated(path, mode=mode)
        assert (source["status"], source["reason"], source["frames"]) == ("ok", None, len(frames))
        for clip in clips:
            start, end = clip.row["start_frame"], clip.row["start_frame"] + clip.row["frames"]
            assert end <= _CUT or start >= _CUT
            assert clip.row["has_audio"]
            assert_shows(clip, frames[start:end])
        if mode != "keyframe":
            assert [clip.row["frames"] for clip in clips] == [_CUT, len(frames) - _CUT]


def test_h264_that_was_copied_into_avi_has_its_own_rate(two_shots: Path, tmp_path: Path) -> None:
    first = ffmpeg(f"-i {two_shots} {_X264}", tmp_path / "a.mp4")
    info = probe(ffmpeg(f"-i {first} -c copy", tmp_path / "a.avi"))
    assert (info.nominal_rate, is_vfr(info), start_s(info), info.duration_s) == (25, False, 0, _FRAMES / 25)


def test_only_the_part_of_a_joined_video_that_lacks_times_gets_new_ones(two_shots: Path, tmp_path: Path) -> None:
    parts = ffmpeg(f"-i {two_shots} {_X264}", tmp_path / "a.ts"), untimed("h264.ts", two_shots, tmp_path)
    path = tmp_path / "joined.ts"
    path.write_bytes(b"".join(part.read_bytes() for part in parts))
    assert probe(parts[0]).corrected_times is None
    assert [number for number, _ in decode(probe(path))] == list(range(2 * _FRAMES))


@pytest.mark.parametrize("name", ["h264.mp4", "hevc.mp4", "xvid.mp4"])
def test_the_check_of_a_clip_finds_times_out_of_order(two_shots: Path, tmp_path: Path, name: str) -> None:
    path = untimed(name, two_shots, tmp_path)
    info = probe(path)
    with av.open(io.BytesIO(path.read_bytes())) as container:
        times = [frame.pts for frame in container.decode(video=0)]
    assert times != sorted(times)
    assert "not in the order" in str(check_clip(path.read_bytes(), info, span(info, 0, info.frames)))


_REFRESHED = {
    "h264.mp4": f"{_X264} -tune zerolatency -intra-refresh 1",
    "h264.ts": f"{_X264} -tune zerolatency -intra-refresh 1",
    "b_frames.mkv": f"{_X264} -intra-refresh 1 -bf 2",
    "slices.ts": f"{_X264} -intra-refresh 1 -bf 0 -slices 3",
    "hevc.mp4": f"{_X265}:intra-refresh=1:bframes=0",
    "hevc.ts": f"{_X265}:intra-refresh=1:repeat-headers=1",
}


@sweep({"name": _REFRESHED, "mode": ["smart", "exact"]})
def test_intra_refresh_loses_no_frame(two_shots: Path, tmp_path: Path, name: str, mode: Mode) -> None:
    path = ffmpeg(f"-i {two_shots} {_REFRESHED[name]}", tmp_path / name)
    frames = played(path)
    clips, source = curated(path, mode=mode, max_s=0.7)
    assert (source["reason"], sum(clip.row["frames"] for clip in clips)) == (None, _FRAMES)
    for clip in clips:
        assert_shows(clip, frames[clip.row["start_frame"] :][: clip.row["frames"]])


@pytest.mark.parametrize("name", ["h264.mp4", "b_frames.mkv", "slices.ts"])
def test_any_frame_of_intra_refresh_is_reached_from_a_recovery_point(
    two_shots: Path, tmp_path: Path, name: str
) -> None:
    path = ffmpeg(f"-i {two_shots} {_REFRESHED[name]}", tmp_path / name)
    info, frames = probe(path), played(path)
    assert decode_ranges(info, np.array([_FRAMES - 1]))[0][0] > 0
    for number in range(_FRAMES):
        found = dict(decode(info, np.array([number])))[number]
        assert psnr(found.to_ndarray(), frames[number]) > 45


@pytest.mark.parametrize("name", ["late.ts", "late.mp4"])
def test_a_recording_that_starts_within_intra_refresh_is_kept_from_its_first_whole_frame(
    two_shots: Path, tmp_path: Path, name: str
) -> None:
    whole = ffmpeg(f"-i {two_shots} {_REFRESHED['h264.ts']}", tmp_path / f"whole{Path(name).suffix}")
    path = tmp_path / name
    if name == "late.ts":
        data = whole.read_bytes()
        path.write_bytes(data[len(data) // 188 // 5 * 188 :])
    else:
        ffmpeg(f"-ss 0.7 -i {whole} -c copy", path)
    frames = played(path)
    clips, source = curated(path)
    assert (source["reason"], source["lost_error_s"]) == (None, 0)
    kept = sum(clip.row["frames"] for clip in clips)
    assert len(frames) - 16 <= kept < len(frames), "a player starts one refresh earlier, with smears"
    assert_shows(clips[-1], played(whole)[-clips[-1].row["frames"] :])
