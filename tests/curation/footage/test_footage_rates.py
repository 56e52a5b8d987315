"""The same packets give the same clips and scores in any container."""

import io
from fractions import Fraction

import av
import numpy as np
import pytest

from curation.video.probe import probe
from curation.video.timeline import FrameTimes, exact_times, find_rate
from tests.curation.footage.footage_videos import curated
from tests.media import Shot, make_film

MILLISECOND = Fraction(1, 1000)
OF_THE_FILE = {"clip_id", "source_id", "source_content_id", "source_uri", "start_pts", "end_pts", "time_base"}
OF_THE_FILE |= {"c2pa_source_type"}  # `unknown` in a container that C2PA's library cannot read


def remuxed(path, suffix):
    copy = path.with_name(path.name + suffix)
    with av.open(str(path)) as source, av.open(str(copy), "w") as out:
        stream = out.add_stream_from_template(source.streams.video[0], opaque=True)
        for packet in source.demux(video=0):
            if packet.size:
                packet.stream = stream
                out.mux(packet)
    return copy


def clips_of(path):
    clips, source = curated(path, min_s=0.5, max_s=2.0, motion=True)
    assert source["kept_s"] == pytest.approx(sum(clip.row["duration_s"] for clip in clips), abs=1e-8)
    return clips


@pytest.mark.parametrize(
    ("rate", "codec", "suffixes"),
    [
        ("24", "libx264", [".mkv", ".mp4"]),
        ("25", "libx264", [".mkv"]),
        ("60000/1001", "libvpx-vp9", [".webm"]),
    ],
)
def test_the_container_changes_no_column_and_no_frame_time(tmp_path, rate, codec, suffixes):
    path, rate = tmp_path / "video.mp4", Fraction(rate)
    make_film(path, [Shot("bikes.1", 43), Shot("bikes.2", 53)], size=(128, 72), rate=rate, codec=codec, gop=12)
    expected = clips_of(path)
    assert len(expected) >= 2
    for suffix in suffixes:  # each is made of the one before
        path = remuxed(path, suffix)
        for clip, same in zip(clips_of(path), expected, strict=True):
            row = clip.row
            assert {name for name in row if repr(row[name]) != repr(same.row[name])} <= OF_THE_FILE
            assert row["rate_fps"] == float(np.float32(rate))
            assert row["start_pts"] == probe(path, stored=True).pts[row["start_frame"]], "ids keep the file's clock"
            with av.open(io.BytesIO(clip.data)) as stored:
                assert stored.streams.video[0].average_rate == rate
                times = sorted(packet.pts * packet.time_base for packet in stored.demux(video=0) if packet.size)
            assert times == [number / rate for number in range(row["frames"])]


@pytest.mark.parametrize("rate", ["24000/1001", "24", "30000/1001", "30", "60000/1001", "120", "29/2"])
@pytest.mark.parametrize("rounding", [np.rint, np.floor])
def test_the_rate_is_found_despite_dropped_frames_and_a_join(rate, rounding):
    rate, slots = Fraction(rate), np.delete(np.arange(2001), [7, 500, 501])
    times_s = 1.0003 + slots / float(rate) + 0.0062 * (slots >= 1000)
    times = FrameTimes(rounding(times_s * 1000).astype(np.int64), MILLISECOND)
    assert find_rate(times, rate.limit_denominator(400)) == rate
    edges, time_base = exact_times(times, rate)
    assert (np.diff(edges) != np.diff(slots) * int(1 / rate / time_base)).sum() == 1
    assert np.abs(edges * float(time_base) - times_s).max() < 0.0011


@pytest.mark.parametrize("steps_ms", [[33, 50], [31, 35, 34], [40, 41, 42, 43]])
def test_a_variable_rate_stays(steps_ms):
    assert find_rate(FrameTimes(np.cumsum(steps_ms * 100), MILLISECOND), Fraction(24)) is None
