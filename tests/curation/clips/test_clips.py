"""Clips of every kind of film, in every mode, proven by FFmpeg's own decoder against the film's frames."""

import io
import itertools
import subprocess
from pathlib import Path

import av
import numpy as np
import pytest

from curation.clips.clip import MODES, ClipFailure, EncodedClip, Mode
from curation.clips.cut import cut_clips
from curation.clips.plan import plan
from curation.video.info import VideoInfo
from curation.video.probe import probe
from tests.curation.clips.clip_films import FILMS, Made, as_cut
from tests.curation.clips.clip_proof import frames_by_pts, prove_all, span
from tests.media import film
from tests.sweeps import with_long

# Where at least this share of the clips' seconds must be copied in smart mode: the dissolve lies inside a GOP.
COPIED_SHARE = {"h264_open.mp4": 0.0, "h264_one_key.mp4": 0.3, "av1.mp4": 0.3, "mpeg4.mp4": 0.0, "mpeg4.avi": 0.0}
COPIED_SHARE |= {"vp9_10_bit.webm": 0.0, "av1_10_bit.mp4": 0.3}


@pytest.mark.parametrize("name", with_long(FILMS, "h264.mp4"))
def test_every_clip_shows_exactly_its_frames(made: Made, name: str, tmp_path: Path) -> None:
    info, cuts = made(name)
    frames = frames_by_pts(info.path)
    sound_end_s = -1.0 if info.audio is None else _sound_end_s(info)
    every: list[EncodedClip | ClipFailure] = []
    for mode in MODES:
        planned = plan(info, cuts, mode=mode, min_s=0.3, max_s=60)
        clips = list(cut_clips(info, planned.spans, mode=mode))
        assert [each.span for each in clips] == planned.spans
        every += clips
        for clip in clips:
            assert isinstance(clip, EncodedClip), clip
            _assert_container(clip, info)
            _assert_sound(clip, info, sound_end_s)
        seconds = sum(each.seconds(info) for each in planned.spans)
        copied = sum(each.copied_s for each in clips if isinstance(each, EncodedClip))
        if mode == "exact":
            assert copied == 0
        elif mode == "keyframe":
            assert copied == pytest.approx(seconds)
        else:
            assert copied >= COPIED_SHARE.get(name, 0.6) * seconds
            assert planned.lost_keyframe_s == 0
    prove_all(every, info, frames, tmp_path)


def _sound_end_s(info: VideoInfo) -> float:
    """End of the film's sound, in the container's clock."""
    with av.open(info.path) as container:
        stream = container.streams.audio[0]
        ends = [packet.pts + packet.duration for packet in container.demux(stream) if packet.size and packet.pts]
        return float(max(ends) * stream.time_base)


def _assert_container(clip: EncodedClip, info: VideoInfo) -> None:
    with av.open(io.BytesIO(clip.data)) as container:
        video = container.streams.video[0]
        assert video.start_time == 0
        assert float(video.duration * video.time_base) == pytest.approx(clip.span.seconds(info), abs=1e-9)
        assert (video.sample_aspect_ratio or 1) == info.sample_aspect_ratio
        assert round(-next(container.decode(video)).rotation) % 360 == info.rotation
    assert (clip.width, clip.height) == info.display_size
    assert clip.data[4:8] == b"ftyp"
    assert clip.data.index(b"moov") < clip.data.index(b"mdat")


def _assert_sound(clip: EncodedClip, info: VideoInfo, sound_end_s: float) -> None:
    start_s = float(clip.span.start_pts * info.time_base)
    length_s = float((clip.span.end_pts - clip.span.start_pts) * info.time_base)
    frame_s = 1024 / 48000
    heard_s = min(length_s, sound_end_s - start_s)  # the film may fall silent before the clip ends
    with av.open(io.BytesIO(clip.data)) as container:
        assert clip.has_audio == bool(container.streams.audio)
        if heard_s > 2 * frame_s:
            assert clip.has_audio
        if clip.has_audio:
            stream = container.streams.audio[0]
            begin_s = float(stream.start_time * stream.time_base)
            end_s = begin_s + float(stream.duration * stream.time_base)
            assert 0 <= begin_s < frame_s + 0.001
            assert heard_s - frame_s - 0.001 < end_s < length_s + frame_s


@pytest.mark.parametrize(
    "name",
    [
        pytest.param("h264_b5.mp4", marks=pytest.mark.long),
        pytest.param("h264_open.mp4", marks=pytest.mark.long),
        pytest.param("hevc_open.mp4", marks=pytest.mark.long),
        "vp9.webm",
    ],
)
def test_a_cut_may_lie_at_any_offset_in_a_gop(made: Made, name: str, tmp_path: Path) -> None:
    """Two clips meet at every frame of a GOP and of its neighbours, in one pass each."""
    info, _ = made(name)
    frames = frames_by_pts(info.path)
    keys = np.flatnonzero(info.keyframe)
    clips: list[EncodedClip | ClipFailure] = []
    for at in range(int(keys[1]) - 3, int(keys[2]) + 3, 1 if name != "vp9.webm" else 5):
        pieces = [span(info, 0, at, 0), span(info, at, int(keys[2]) + 4, 1)]
        clips += cut_clips(info, pieces)
    prove_all(clips, info, frames, tmp_path)


def test_clips_partition_a_film_at_random(made: Made, tmp_path: Path) -> None:
    """Spans of one frame, spans that touch, gaps, several in one GOP."""
    info, _ = made("h264_b5.mp4")
    frames = frames_by_pts(info.path)
    rng = np.random.default_rng(0)
    every: list[EncodedClip | ClipFailure] = []
    for _ in range(3):
        edges = np.sort(rng.choice(info.frames + 1, 9, replace=False)).tolist()
        spans = [span(info, a, b, k) for k, (a, b) in enumerate(itertools.pairwise(edges)) if k % 4 != 3]
        clips = list(cut_clips(info, spans))
        assert [each.span for each in clips] == spans
        every += clips
    prove_all(every, info, frames, tmp_path)


@pytest.mark.parametrize(
    "name",
    [
        pytest.param("bikes.mp4", marks=pytest.mark.long),
        pytest.param("bigbuckbunny.mp4", marks=pytest.mark.long),
        "carphone_pristine.mp4",
    ],
)
def test_real_films_keep_all_footage_outside_cuts(name: str, tmp_path: Path) -> None:
    info = probe(film(name))
    cuts = [as_cut(info, at, at) for at in (30, 76, 137, 187, 242)] if name == "bikes.mp4" else []
    planned = plan(info, cuts, min_s=0.2)
    assert planned.kept_pts == info.end_pts - int(info.pts[0])
    clips = list(cut_clips(info, planned.spans))
    assert sum(each.copied_s for each in clips if isinstance(each, EncodedClip)) == pytest.approx(info.duration_s)
    frames = frames_by_pts(info.path)
    copied = prove_all(clips, info, frames, tmp_path)
    assert copied == [clip.span.frames for clip in clips], "every frame is copied here"


@pytest.mark.parametrize("mode", MODES)
def test_the_same_film_gives_the_same_bytes(made: Made, mode: Mode) -> None:
    info, cuts = made("h264.mp4")
    spans = plan(info, cuts, mode=mode, min_s=0.3).spans
    first = [each.data for each in cut_clips(info, spans, mode=mode) if isinstance(each, EncodedClip)]
    again = [each.data for each in cut_clips(info, spans, mode=mode, threads=2) if isinstance(each, EncodedClip)]
    assert first == again
    assert len(first) == len(spans)


def test_keyframe_mode_refuses_what_it_cannot_copy(made: Made) -> None:
    info, _ = made("h264.mp4")
    key = int(np.flatnonzero(info.keyframe)[1])
    first, second = cut_clips(info, [span(info, 3, key), span(info, key, info.frames)], mode="keyframe")
    assert isinstance(first, ClipFailure)
    assert first.reason == "not_at_keyframes"
    assert isinstance(second, EncodedClip), "one failing leaves the others alone"


def test_spans_out_of_order_are_refused(made: Made) -> None:
    info, _ = made("h264.mp4")
    with pytest.raises(ValueError, match="ascending"):
        list(cut_clips(info, [span(info, 20, 40), span(info, 30, 50)]))


def test_no_frame_is_dropped_after_a_splice_in_hevc(tmp_path: Path) -> None:
    """Frames are counted modulo 256: key frame 270 has the count of one that we re-encode before it.

    The film is encoded as our pieces are: at a new parameter set FFmpeg forgets the frames before.
    """
    path = tmp_path / "film.mp4"
    source = ["-f", "lavfi", "-i", "testsrc2=s=128x72:r=25:d=11", "-pix_fmt", "gray"]
    encoder = ["-c:v", "libx265", "-preset", "ultrafast", "-g", "30", "-x265-params", "log-level=none"]
    subprocess.run(["ffmpeg", "-v", "error", *source, *encoder, str(path)], check=True)
    info = probe(path)
    assert info.keyframe[270]
    for start in range(248, 254):
        (clip,) = cut_clips(info, [span(info, start, 275)])
        assert isinstance(clip, EncodedClip), clip
        with av.open(io.BytesIO(clip.data)) as container:
            assert sum(1 for _ in container.decode(video=0)) == clip.frames
