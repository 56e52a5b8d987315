"""musubi-tuner reads a folder of clips and captions for each `[[datasets]]` of its data set file.

https://github.com/kohya-ss/musubi-tuner/blob/main/docs/dataset_config.md. It takes every frame of a clip for one at the
model's rate, enlarges what is smaller than `resolution`, and wants a cache folder of its own for each data set.
"""

import json
from collections.abc import Sequence
from pathlib import Path

from pipelines.export.trainers._destination import Destination
from pipelines.export.trainers.target import HUNYUAN_VIDEO, WAN, Bucket, Model, Trainer


def configure(folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None) -> dict[str, str]:
    """`dataset.toml`."""
    parts = ['[general]\ncaption_extension = ".txt"\nbatch_size = 1\nenable_bucket = true\n']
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
    (WAN, HUNYUAN_VIDEO),
    configure,
    "give --dataset_config '{folder}/dataset.toml' to musubi-tuner's scripts that cache latents and text, and train",
)
