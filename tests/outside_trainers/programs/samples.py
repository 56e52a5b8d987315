"""Records what a trainer's data loader yields. This folder's programs run in the trainers' environments."""

import json

import numpy as np

FILE = "samples.jsonl"
GRID = 8


def thumbnails(frames):
    """Return the mean colors in a grid over each of these frames (N, H, W, 3), whose values go from 0 to 255."""
    count, height, width, _ = frames.shape
    rows = frames.reshape(count, GRID, height // GRID, width, 3).mean(axis=2, dtype=np.float32)
    return rows.reshape(count, GRID, GRID, width // GRID, 3).mean(axis=3)


def describe(frames):
    count, height, width, _ = frames.shape
    return {"bucket": f"{width}x{height}x{count}", "thumbnails": thumbnails(frames).round(2).tolist()}


def describe_tensor(video):
    """The same for a tensor (N, 3, H, W) whose values go from -1 to 1."""
    return describe((video.float().permute(0, 2, 3, 1).numpy() + 1) * 127.5)


def record(description, caption, audio_s=None):
    with open(FILE, "a") as file:
        print(json.dumps(description | {"caption": caption, "audio_s": audio_s}), file=file)
