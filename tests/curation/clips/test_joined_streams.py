"""Two videos are joined without re-encoding, and a keyframe of the second does not repeat its parameter sets."""

import io
import subprocess
from dataclasses import replace

import av
import numpy as np
import pytest

from curation.clips.clip import EncodedClip
from curation.clips.cut import cut_clips
from curation.video.bitstream import nal_units
from curation.video.probe import probe
from tests.curation.clips.clip_proof import psnr, span

BARE = 30  # the number of that keyframe


@pytest.fixture(scope="module")
def joined(tmp_path_factory):
    folder = tmp_path_factory.mktemp("joined")
    for name, profile, frames in (("a", "high", 10), ("b", "baseline", 40)):
        encoding = f"-frames:v {frames} -pix_fmt yuv420p -profile:v {profile} -g 10 -bf 0 -sc_threshold 0 {name}.mp4"
        subprocess.run(f"ffmpeg -v error -f lavfi -i testsrc2=160x96 {encoding}".split(), cwd=folder, check=True)
    (folder / "list").write_text("file a.mp4\nfile b.mp4\n")
    subprocess.run("ffmpeg -v error -f concat -i list -c copy whole.mp4".split(), cwd=folder, check=True)  # noqa: SIM905
    with av.open(folder / "whole.mp4") as whole, av.open(folder / "joined.mp4", "w") as out:
        stream = out.add_stream_from_template(whole.streams.video[0])
        for number, packet in enumerate(each for each in whole.demux() if each.size):
            nals = nal_units.split(bytes(packet), 4)
            kept = [nal for nal in nals if number != BARE or nal_units.nal_type("h264", nal) == nal_units.H264_IDR]
            copy = av.Packet(nal_units.join(kept, 4))
            copy.pts, copy.dts, copy.duration, copy.time_base = (
                packet.pts,
                packet.dts,
                packet.duration,
                packet.time_base,
            )
            copy.stream, copy.is_keyframe = stream, packet.is_keyframe
            out.mux(copy)
    return folder / "joined.mp4"


def frames(video):
    with av.open(video) as container:
        return [frame.to_ndarray(format="gray") for frame in container.decode(video=0)]


@pytest.mark.parametrize("is_recognized", [True, False])
def test_the_shot_at_that_keyframe_is_not_lost(joined, is_recognized):
    info = probe(joined)
    assert np.flatnonzero(info.keyframe).tolist() == [0, 10, 20, 40]
    if not is_recognized:  # as with any other keyframe that does not decode alone
        info = replace(info, keyframe=np.arange(info.frames) % 10 == 0)
    (clip,) = cut_clips(info, [span(info, BARE, BARE + 8)], mode="smart" if is_recognized else "exact")
    assert isinstance(clip, EncodedClip), clip
    pairs = zip(frames(io.BytesIO(clip.data)), frames(joined)[BARE : BARE + 8], strict=True)
    assert min(psnr(*pair) for pair in pairs) > 35
