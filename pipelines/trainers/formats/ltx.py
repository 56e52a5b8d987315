"""LTX's own trainer reads one list of clips and captions, and is told the buckets when it encodes them.

https://github.com/Lightricks/LTX-2/blob/main/packages/ltx-trainer/docs/dataset-preparation.md. It reads the
audio and the frame rate of the clips, and its stock configurations skip a clip without audio (ltx_trainer/datasets.py).
"""

import json
from collections.abc import Sequence
from pathlib import Path

from pipelines.trainers._destination import Destination
from pipelines.trainers.target import LTX_2, Bucket, Model, Trainer, _unambiguous, captioned

_SCRIPT = """#!/bin/sh
# Encodes the clips. Run it in LTX-2/packages/ltx-trainer; FLAGS go to process_dataset.py.
# Buckets differ, so train with optimization.batch_size: 1.
set -e
[ $# -ge 2 ] || { echo "usage: sh preprocess.sh CHECKPOINT TEXT_ENCODER [FLAGS...]" >&2; exit 2; }
checkpoint=$1 text_encoder=$2
shift 2
"""
_ENCODE = """uv run python scripts/process_dataset.py "$(dirname "$0")/{name}" \\
    --resolution-buckets "{buckets}" \\
    --model-path "$checkpoint" --text-encoder-path "$text_encoder" "$@"
"""


def configure(folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None) -> dict[str, str]:
    """`dataset.json`, and the script that encodes it; further lists for smaller sizes of the same aspect ratio."""
    files = {"preprocess.sh": _SCRIPT}
    for number, group in enumerate(_unambiguous(buckets), 1):
        name = "dataset.json" if number == 1 else f"dataset-{number}.json"
        clips = [{"caption": caption, "video": video} for video, caption in captioned(folder, group)]
        files[name] = json.dumps(clips, indent=1, ensure_ascii=False) + "\n"
        files["preprocess.sh"] += _ENCODE.format(name=name, buckets=";".join(bucket.name for bucket in group))
    return files


TRAINER = Trainer(
    "ltx",
    (LTX_2,),
    configure,
    "in LTX-2/packages/ltx-trainer: sh '{folder}/preprocess.sh' CHECKPOINT TEXT_ENCODER [FLAGS], then train on "
    '"{folder}/.precomputed"',
    keeps_sound=True,
    needs_audio=True,
)
