"""A clip that decodes from its start gives the same frames wherever a sample begins."""

import subprocess
from types import SimpleNamespace

import av
import numpy as np
import pytest

from curation.video.color import shown_frames
from model.data.decode import check_clip, fit, pick_near_keyframe, read_clip

pytestmark = pytest.mark.quick
SIZE = (64, 96)
ENCODINGS = {
    "open GOP": "libx264 -x264-params open-gop=1:keyint=12:bframes=3:b-adapt=0",
    "intra refresh": "libx264 -x264-params intra-refresh=1:keyint=12",
    "HEVC": "libx265 -x265-params open-gop=1:keyint=12:bframes=3:b-adapt=0:log-level=0",
    "MPEG-4": "mpeg4 -bf 2 -g 12",
}


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_sample_may_begin_at_any_frame(tmp_path, encoding):
    path = tmp_path / "clip.mp4"
    command = f"ffmpeg -v error -f lavfi -i testsrc2=96x64:d=1.2 -c:v {ENCODINGS[encoding]}"
    subprocess.run([*command.split(), path], check=True)
    check_clip(path.read_bytes())
    with av.open(path) as container:
        frames = [fit(frame, SIZE, (0.5, 0.5)) for frame in shown_frames(container, container.streams.video[0])]
    assert len(frames) == 30
    for number, expected in enumerate(frames):
        choose = SimpleNamespace(integers=lambda _, number=number: number)
        read = read_clip(path.read_bytes(), 1, SIZE, rates_fps=(1, 30), choose=choose, crop=None)
        assert np.array_equal(read.pixels[0], expected), number


@pytest.mark.parametrize("encoding", [*ENCODINGS.values(), "libx264 -vf setsar=2 -colorspace bt709", "libvpx"])
def test_images_near_keyframes_are_varied_frames_of_the_clip(tmp_path, encoding):
    path = tmp_path / ("clip.webm" if encoding == "libvpx" else "clip.mp4")
    command = f"ffmpeg -v error -f lavfi -i testsrc2=96x64:d=1.2 -c:v {encoding}"
    subprocess.run([*command.split(), path], check=True)

    def read(choose, **options):
        return read_clip(path.read_bytes(), 1, SIZE, rates_fps=(1, 30), choose=choose, crop=None, **options)

    taken = [read(np.random.default_rng(seed), near_keyframes=True) for seed in range(40)]
    by_number = {round(each.first_s * 25): each.pixels for each in taken}
    assert len(by_number) >= 8
    for number, pixels in by_number.items():
        assert np.array_equal(pixels, read(SimpleNamespace(integers=lambda _, number=number: number)).pixels), number


def test_a_frame_is_drawn_less_often_the_further_it_is_from_its_keyframe():
    packets, choose = [(pts, pts % 100 == 0) for pts in range(200)], np.random.default_rng(0)
    drawn = np.array([pick_near_keyframe(packets, choose) for _ in range(2000)])
    assert 0.45 < np.mean(drawn < 100) < 0.55
    assert np.mean(drawn % 100) < 4
    assert np.max(drawn % 100) > 50
