"""Batches of one shape from `clipmill export --buckets`. Its argument is DATASET/shards/NAME[/train]."""

import io
import json
import sys
from pathlib import Path

import av
import numpy as np
import webdataset
from av.video.reformatter import Interpolation

EXACT = Interpolation.BILINEAR | Interpolation.FULL_CHR_H_INT | Interpolation.ACCURATE_RND  # else 2 of 255 too dark


def decode(sample: dict[str, bytes]) -> tuple[np.ndarray, str]:
    with av.open(io.BytesIO(sample["mp4"])) as file:
        frames = [frame.to_ndarray(format="rgb24", interpolation=EXACT) for frame in file.decode(video=0)]
    return np.stack(frames), sample["txt"].decode()


folder, buckets = Path(sys.argv[1]), []
for bucket in json.loads((folder / "index.json").read_text())["buckets"].values():
    shards = [str(folder / name) for name in bucket["shards"]]
    buckets.append(webdataset.WebDataset(shards, shardshuffle=100).shuffle(100).map(decode).batched(2))
for videos, captions in webdataset.RandomMix(buckets, longest=True):
    print(videos.shape, captions)  # (batch, frames, height, width, 3): your training step goes here
