"""finetrainers reads a folder with a `metadata.csv`, and puts each clip into the nearest bucket of its training file.

https://github.com/a-r-r-o-w/finetrainers/blob/main/docs/dataset/README.md. All clips are one data set there: it draws
from several in turn, however many clips each has, so a rare bucket would be seen as often as a common one. The training
file is not called that: Hugging Face's reader would take a file of the name `training` for the whole split.

It assigns buckets by aspect ratio, and would enlarge 416x240 to 832x480. So where two sizes have the same ratio, it
gets no bucket list and resizes nothing.
"""

import json
from collections.abc import Sequence
from pathlib import Path

from pipelines.trainers._destination import Destination
from pipelines.trainers.formats import folder as video_folder
from pipelines.trainers.target import HUNYUAN_VIDEO, LTX_VIDEO, WAN, Bucket, Model, Trainer, _unambiguous


def configure(folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None) -> dict[str, str]:
    """`dataset.json`, and the list of the clips that `folder` writes."""
    entry = {
        "data_root": str(folder),
        "dataset_type": "video",
        "video_resolution_buckets": [[bucket.frames, bucket.height, bucket.width] for bucket in buckets],
        "reshape_mode": "bicubic",
    }
    if len(_unambiguous(buckets)) > 1:  # without buckets it resizes nothing, and still batches by size
        del entry["video_resolution_buckets"]
    training = json.dumps({"datasets": [entry]}, indent=2, ensure_ascii=False) + "\n"
    return {"dataset.json": training, **video_folder.configure(folder, buckets, model)}


TRAINER = Trainer(
    "finetrainers",
    (WAN, HUNYUAN_VIDEO, LTX_VIDEO),
    configure,
    "give --dataset_config '{folder}/dataset.json' to finetrainers' train.py",
)
