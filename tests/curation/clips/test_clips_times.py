"""Films whose times are odd, that break off or are damaged: what can be clipped is, and the rest fails by name."""

import subprocess
from pathlib import Path

import av

from curation.clips.clip import MODES, ClipFailure, EncodedClip
from curation.clips.cut import cut_clips
from curation.clips.plan import plan
from curation.video.probe import probe
from tests.curation.clips.clip_films import JOINS, SHOTS, SIZE, Made
from tests.curation.clips.clip_proof import frames_by_pts, prove_all, shown, span
from tests.media import Shot, make_film


def test_a_film_whose_first_key_frame_an_edit_list_hides_is_clipped_whole(made: Made, tmp_path: Path) -> None:
    """As phones trim: the packets before the first shown frame are in the file, to decode from, and never shown."""
    whole, _ = made("h264_b5.mp4")
    trimmed = tmp_path / "trimmed.mp4"
    command = f"-nostdin -v error -ss 0.7 -i {whole.path} -t 3 -c copy {trimmed}"
    subprocess.run(["ffmpeg", *command.split()], check=True)
    info = probe(trimmed)
    assert not info.keyframe[0]
    planned = plan(info, [], min_s=0.3, max_s=1.3)
    assert planned.kept_pts == info.end_pts - int(info.pts[0])
    frames = frames_by_pts(trimmed)
    prove_all(cut_clips(info, planned.spans), info, frames, tmp_path)


def test_a_transport_stream_whose_clock_wraps_is_copied(tmp_path: Path) -> None:
    """Its clock has 33 bits, a day and two hours; what lies before the wrap has negative times."""
    path, wrap_s = tmp_path / "wrap.ts", 2**33 / 90000
    made = make_film(tmp_path / "film.ts", SHOTS, JOINS, size=SIZE, gop=20, scenecut=False).path
    command = ["ffmpeg", "-v", "error", "-i", str(made), "-c", "copy"]
    subprocess.run([*command, "-output_ts_offset", f"{wrap_s - 4:.6f}", str(path)], check=True)
    info = probe(path)
    assert info.pts[0] < 0 < info.end_pts
    spans = [span(info, 0, 40), span(info, 40, 80), span(info, 80, info.frames)]
    copied = prove_all(cut_clips(info, spans, mode="keyframe"), info, frames_by_pts(path), tmp_path)
    assert copied == [each.frames for each in spans]


def test_a_frame_that_lasts_longer_than_mp4_counts_fails_by_name(tmp_path: Path) -> None:
    """Recordings that were joined byte by byte, the second made half a day after the first."""
    parts = [tmp_path / "first.ts", tmp_path / "second.ts"]
    make_film(parts[0], [Shot("bunny", 30)], size=SIZE)
    command = ["ffmpeg", "-v", "error", "-i", str(parts[0]), "-c", "copy"]
    subprocess.run([*command, "-output_ts_offset", "43200.01", str(parts[1])], check=True)
    path = tmp_path / "joined.ts"
    path.write_bytes(b"".join(part.read_bytes() for part in parts))
    info = probe(path)
    lost, kept = cut_clips(info, [span(info, 29, 30), span(info, 30, 60)])
    assert isinstance(lost, ClipFailure)
    assert isinstance(kept, EncodedClip), kept
    assert lost.reason == "cannot_write"
    assert "joined.ts: frames 29 to 30 cannot be written" in lost.message


def test_a_film_cut_short_loses_its_last_clips_by_name(made: Made, tmp_path: Path) -> None:
    whole, _ = made("h264_late.ts")
    data = Path(whole.path).read_bytes()
    broken = tmp_path / "film.ts"
    broken.write_bytes(data)
    info = probe(broken)
    broken.write_bytes(data[: len(data) // 2])  # after it was probed
    clips = list(cut_clips(info, [span(info, 0, 20), span(info, 20, 100, 1), span(info, 100, info.frames, 2)]))
    assert isinstance(clips[0], EncodedClip)
    assert [each.reason for each in clips[1:] if isinstance(each, ClipFailure)] == ["missing_frames"] * 2


def test_a_download_that_broke_off_is_clipped_up_to_its_last_whole_packet(made: Made, tmp_path: Path) -> None:
    """Index first, as on the web, so that the file opens; it ends in the middle of a packet."""
    whole, _ = made("h264_b5.mp4")
    path = tmp_path / "film.mp4"
    command = f"-nostdin -v error -i {whole.path} -c copy -movflags faststart {path}"
    subprocess.run(["ffmpeg", *command.split()], check=True)
    with av.open(str(path)) as container:
        packets = [packet for packet in container.demux(video=0) if packet.size]
        cut_at = packets[70].pos + packets[70].size // 2
    path.write_bytes(path.read_bytes()[:cut_at])
    info = probe(path)
    assert info.frames == 70
    for mode in MODES:
        (clip,) = cut_clips(info, plan(info, [], mode=mode, min_s=0.3).spans, mode=mode)
        assert isinstance(clip, EncodedClip), clip
        shown(clip, info, tmp_path)


def test_damage_in_the_middle_fails_that_clip_only(made: Made, tmp_path: Path) -> None:
    whole, _ = made("h264_late.mkv")
    info = probe(whole.path)
    rank = int(info.decode_rank[60])
    with av.open(whole.path) as container:
        packets = [packet for packet in container.demux(video=0) if packet.size]
        place = packets[rank].pos
    data = bytearray(Path(whole.path).read_bytes())
    data[place + 20 : place + 60] = b"\xff" * 40
    broken = tmp_path / "film.mkv"
    broken.write_bytes(data)
    clips = list(
        cut_clips(probe(broken), [span(info, 0, 40), span(info, 41, 80, 1), span(info, 90, 110, 2)], mode="exact")
    )
    assert [type(each) for each in clips] == [EncodedClip, ClipFailure, EncodedClip]
