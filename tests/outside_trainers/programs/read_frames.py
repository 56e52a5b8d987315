"""Reads clips in torchcodec or decord, in order and by seeking, and saves their frames, times and rate beside them."""

import sys
from pathlib import Path

import numpy as np


def with_torchcodec(path, order, seek_mode):
    from torchcodec.decoders import VideoDecoder

    video = VideoDecoder(path, dimension_order="NHWC", seek_mode=seek_mode)
    frames = [video.get_frame_at(number) for number in order(len(video))]
    for frame in frames[len(video) :]:
        assert video.get_frame_played_at(frame.pts_seconds + 0.01).data.equal(frame.data)
    return [frame.data.numpy() for frame in frames], [frame.pts_seconds for frame in frames], video.metadata.average_fps


def with_decord(path, order):
    from decord import VideoReader

    video = VideoReader(str(path), num_threads=1)
    numbers = order(len(video))
    frames = [video[number].asnumpy() for number in numbers]
    return frames, video.get_frame_timestamp(numbers)[:, 0], video.get_avg_fps()


def forward_then_shuffled(count):
    return [*range(count), *np.random.default_rng(0).permutation(count).tolist()]


reader, *options = sys.argv[1:]
for path in sorted(Path().glob("*.mp4")):
    frames, times_s, rate_fps = {"torchcodec": with_torchcodec, "decord": with_decord}[reader](
        path, forward_then_shuffled, *options
    )
    numbers = forward_then_shuffled(len(frames) // 2)
    np.savez(path.with_suffix(".npz"), frames=frames, times_s=times_s, numbers=numbers, rate_fps=rate_fps)
