"""DiffSynth-Studio reads one list of clips and prompts; sizes and lengths are flags of its training script.

https://github.com/modelscope/DiffSynth-Studio: diffsynth/core/data/, examples/wanvideo/model_training/train.py. Without
`--height` and `--width` a clip keeps its size up to `--max_pixels`, and its length up to `--num_frames`. The list is
JSON, because it reads a CSV with pandas, which turns the captions "None" and "007" into numbers; and ASCII, because it
is opened in the locale's encoding.
"""

import json
from collections.abc import Sequence
from pathlib import Path

from pipelines.export.trainers._destination import Destination
from pipelines.export.trainers.target import WAN, WAN_5B, Bucket, Model, Trainer, captioned

_SCRIPT = """#!/bin/sh
# Run it in DiffSynth-Studio, with the model and LoRA flags of a script in examples/wanvideo/model_training/lora/.
# Leave out that script's dataset paths, --height, --width and --num_frames: they would resize and shorten the clips.
here=$(dirname "$0")
exec accelerate launch examples/wanvideo/model_training/train.py \\
    --dataset_base_path "$here" --dataset_metadata_path "$here/metadata.json" \\
    --max_pixels {pixels} --num_frames {frames} "$@"
"""


def configure(folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None) -> dict[str, str]:
    """`metadata.json`, and the script that trains on it."""
    clips = [{"video": name, "prompt": caption} for name, caption in captioned(folder, buckets)]
    script = _SCRIPT.format(
        pixels=max((bucket.width * bucket.height for bucket in buckets), default=0),
        frames=max((bucket.frames for bucket in buckets), default=0),
    )
    return {"metadata.json": json.dumps(clips, indent=1) + "\n", "train.sh": script}


TRAINER = Trainer(
    "diffsynth",
    (WAN, WAN_5B),
    configure,
    "in DiffSynth-Studio: sh '{folder}/train.sh' FLAGS, with the model and LoRA flags of one of its examples, but "
    "without --height, --width and --num_frames",
)
