"""musubi-tuner reads a folder of clips and captions for each `[[datasets]]` of its data set file.

https://github.com/kohya-ss/musubi-tuner/blob/main/docs/dataset_config.md. It takes every frame of a clip for one at the
model's rate, and wants a cache folder of its own for each data set. With `bucket_no_upscale` a clip keeps its size;
without, it is cropped to the nearest of the trainer's own buckets, which end at about 4:1.
For MiniMax-H3 it reads the audio inside the clips, and trains only at `batch_size = 1` (docs/minimax_h3.md).
"""

import json
from collections.abc import Sequence
from pathlib import Path

from pipelines.trainers._destination import Destination
from pipelines.trainers.target import Bucket, Model, Trainer, _models


def configure(folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None) -> dict[str, str]:
    """`dataset.toml`."""
    parts = ['[general]\ncaption_extension = ".txt"\nbatch_size = 1\nenable_bucket = true\nbucket_no_upscale = true\n']
    for bucket in buckets:
        clips, cache = (json.dumps(str(path / bucket.name), ensure_ascii=False) for path in (folder, folder / "cache"))
        parts.append(
            f"[[datasets]]\nvideo_directory = {clips}\ncache_directory = {cache}\n"
            f"resolution = [{bucket.width}, {bucket.height}]\ntarget_frames = [{bucket.frames}]\n"
            'frame_extraction = "head"\nnum_repeats = 1\n'
        )
    return {"dataset.toml": "\n".join(parts)}


TRAINER = Trainer(
    "musubi-tuner",
    _models("wan", "hunyuan-video", "hunyuan-video-1.5", "kandinsky-5", "minimax-h3"),
    configure,
    "give --dataset_config '{folder}/dataset.toml' to musubi-tuner's scripts that cache latents and text, and train",
    reads_patterns=True,
)
