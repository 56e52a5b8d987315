"""Recordings of HLS streams: MPEG-TS segments in one file, whose packet counters restart in each segment."""

import subprocess
from pathlib import Path

import av
import pytest

from curation.clips.clip import ClipFailure, ClipSpan, EncodedClip
from curation.clips.cut import cut_clips
from curation.video.probe import probe
from tests.pipelines.export.cropping import footage

TS_PACKET_BYTES = 188


def segments(folder: Path, codec: str) -> list[bytes]:
    (folder / "source.mp4").write_bytes(footage("trim=end_frame=30", f"-g 10 -sc_threshold 0 -bf 0 -crf 10 {codec}"))
    command = "ffmpeg -v error -i source.mp4 -an -c copy -f segment -segment_time 0.1 %d.ts"
    subprocess.run(command.split(), cwd=folder, check=True)
    return [path.read_bytes() for path in sorted(folder.glob("*.ts"))]


def whole_clip(path: Path, parts: list[bytes]) -> EncodedClip | ClipFailure:
    path.write_bytes(b"".join(parts))
    with av.open(path) as video:
        assert any(packet.is_corrupt for packet in video.demux(video=0))
    info = probe(path)
    (clip,) = cut_clips(info, [ClipSpan(int(info.pts[0]), info.end_pts, 0, info.frames, 0)])
    return clip


@pytest.mark.parametrize("codec", ["", "-c:v libx265 -x265-params log-level=none:open-gop=0"], ids=["h264", "hevc"])
def test_a_clip_across_the_seams_is_copied(tmp_path: Path, codec: str) -> None:
    clip = whole_clip(tmp_path / "joined.mts", segments(tmp_path, codec))
    assert clip.copied_s == pytest.approx(30 / 25)


def test_a_frame_that_is_cut_off_at_a_seam_is_not_copied(tmp_path: Path) -> None:
    first, *others = segments(tmp_path, "")
    clip = whole_clip(tmp_path / "joined.mts", [first[: -2 * TS_PACKET_BYTES], *others])
    assert isinstance(clip, ClipFailure)
