"""A plain folder: clips, captions beside them, and one `metadata.csv`, as Hugging Face's `VideoFolder` reads it.

https://huggingface.co/docs/datasets/video_dataset#videofolder. The clips are copied as they were cut, unless a model is
named whose frame rate and lengths they should have.
"""

import csv
import io
from collections.abc import Sequence
from pathlib import Path

from pipelines.trainers._destination import Destination
from pipelines.trainers.target import MODELS, Bucket, Model, Trainer, captioned


def configure(folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None) -> dict[str, str]:
    """`metadata.csv`."""
    written = io.StringIO()
    rows = csv.writer(written, lineterminator="\n")
    rows.writerows([("file_name", "caption"), *captioned(folder, buckets)])
    return {"metadata.csv": written.getvalue()}


TRAINER = Trainer(
    "folder",
    MODELS,
    configure,
    'datasets.load_dataset("videofolder", data_dir="{folder}")',
    keeps_sound=True,
    as_cut=True,
)
