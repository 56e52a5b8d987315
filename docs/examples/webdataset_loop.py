"""Train a toy next-frame predictor on exported shards, with PyTorch and webdataset. Clipmill is not imported.

Usage: python docs/examples/webdataset_loop.py DATASET/shards/NAME     (with a validation split: .../NAME/train)
"""

import io
import json
import sys
from itertools import islice
from pathlib import Path
from typing import Any

import av
import numpy as np
import torch
import webdataset
from av.video.reformatter import Interpolation

FRAMES, WIDTH, HEIGHT = 8, 64, 36


def is_long_enough(sample: dict[str, Any]) -> bool:
    return json.loads(sample["json"])["frames"] >= FRAMES  # the JSON also has every score


def decode(sample: dict[str, Any]) -> dict[str, Any]:
    """Return the caption, and the first frames as (FRAMES, 3, HEIGHT, WIDTH)."""
    # Without the last two flags, frames come out about 2 of 255 too dark.
    scaling = Interpolation.BILINEAR | Interpolation.FULL_CHR_H_INT | Interpolation.ACCURATE_RND
    with av.open(io.BytesIO(sample["mp4"])) as container:
        first = islice(container.decode(video=0), FRAMES)
        frames = [
            frame.to_ndarray(format="rgb24", width=WIDTH, height=HEIGHT, interpolation=scaling) for frame in first
        ]
    video = torch.from_numpy(np.stack(frames)).permute(0, 3, 1, 2) / 255
    return {"video": video, "caption": sample["txt"].decode()}


if __name__ == "__main__":
    shards = sorted(str(path) for path in Path(sys.argv[1]).glob("*.tar"))
    if not shards:
        sys.exit(f"{sys.argv[1]} has no .tar files; with a validation split, they are in train/")
    samples = webdataset.WebDataset(shards, shardshuffle=100).select(is_long_enough).shuffle(100).map(decode)
    loader = torch.utils.data.DataLoader(samples, batch_size=4)

    model = torch.nn.Conv2d(3, 3, kernel_size=3, padding=1)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
    for epoch in range(3):
        clips, total_loss = 0, 0.0
        for batch in loader:
            videos = batch["video"]
            predicted = model(videos[:, :-1].flatten(0, 1))
            loss = torch.nn.functional.mse_loss(predicted, videos[:, 1:].flatten(0, 1))
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
            clips += len(videos)
            total_loss += loss.item() * len(videos)
        print(f"epoch {epoch}: {clips} clips, loss {total_loss / clips:.5f}")
