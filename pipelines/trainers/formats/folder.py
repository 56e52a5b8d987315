"""A plain folder: clips, captions beside them, and one `metadata.csv`, as Hugging Face's `VideoFolder` reads it.

https://huggingface.co/docs/datasets/video_dataset#videofolder. The clips are copied as they were cut, unless a model is
named whose frame rate and lengths they should have.
It reads a CSV file with pandas, which turns the caption "None" into no value and "007" into a number, quoted or not.
A spreadsheet runs the caption "=1+1", and a trainer would learn the apostrophe that prevents it. A folder with any such
caption gets `metadata.jsonl` instead.
"""

import csv
import io
import json
from collections.abc import Sequence
from pathlib import Path

from pipelines.catalog.words.spreadsheet import is_formula
from pipelines.trainers._destination import Destination
from pipelines.trainers.target import MODELS, Bucket, Model, Trainer, captioned

# The default `na_values`, `true_values` and `false_values` of pandas, in lower case, without those that `float` takes.
_NO_TEXT = {"#n/a", "#n/a n/a", "#na", "-1.#ind", "-1.#qnan", "1.#ind", "1.#qnan", "<na>", "n/a", "na", "null", "none"}
_NO_TEXT |= {"true", "false"}


def configure(folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None) -> dict[str, str]:
    """`metadata.csv`, or `metadata.jsonl`."""
    clips = captioned(folder, buckets)
    if any(_is_misread_in_csv(caption) or is_formula(caption) for _, caption in clips):
        lines = [json.dumps({"file_name": name, "caption": caption}) + "\n" for name, caption in clips]
        return {"metadata.jsonl": "".join(lines)}
    written = io.StringIO()
    rows = csv.writer(written, lineterminator="\n")
    rows.writerows([("file_name", "caption"), *clips])
    return {"metadata.csv": written.getvalue()}


def _is_misread_in_csv(caption: str) -> bool:
    try:
        float(caption)
    except ValueError:
        return caption.lower() in _NO_TEXT
    return True


TRAINER = Trainer(
    "folder",
    MODELS,
    configure,
    'datasets.load_dataset("videofolder", data_dir="{folder}")',
    keeps_sound=True,
    as_cut=True,
    reads_patterns=True,
)
