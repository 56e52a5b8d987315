"""DiffSynth-Studio reads one list of clips and prompts; sizes and lengths are flags of its training script.

https://github.com/modelscope/DiffSynth-Studio: diffsynth/core/data/, examples/*/model_training/train.py. Without
`--height` and `--width` a clip keeps its size up to `--max_pixels`, and its length up to `--num_frames`. The list is
JSON, because it reads a CSV with pandas, which turns the captions "None" and "007" into numbers; and ASCII, because it
is opened in the locale's encoding.
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from pipelines.trainers._destination import Destination
from pipelines.trainers.target import MINIMAX_H3, WAN, WAN_5B, Bucket, Model, Trainer, captioned

_SCRIPT = """#!/bin/sh
# Run it in DiffSynth-Studio, with the model and LoRA flags of a script in examples/{family}/model_training/lora/.
# Leave out that script's dataset paths, --height, --width and --num_frames: they would resize and shorten the clips.
here=$(dirname "$0")
exec accelerate launch examples/{family}/model_training/train.py \\
    --dataset_base_path "$here" --dataset_metadata_path "$here/metadata.json" \\
    --max_pixels {pixels} --num_frames {frames} {audio}"$@"
"""
_AUDIO_FLAGS = "--data_file_keys video,input_audio --extra_inputs input_audio "
# For this model it counts frames from the duration in hundredths of a second, rounded down, and would lose the last 17
# of these lengths (`FrameSamplerByRateMixin` in diffsynth/core/data/operators.py).
_MISCOUNTED = (158, 175, 260, 277)
_H3 = replace(MINIMAX_H3, only_lengths=tuple(each for each in MINIMAX_H3.lengths if each not in _MISCOUNTED))


def configure(folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None) -> dict[str, str]:
    """`metadata.json`, and the script that trains on it."""
    clips = [{"video": name, "prompt": caption} for name, caption in captioned(folder, buckets)]
    is_h3 = model == _H3
    if is_h3:
        clips = [clip | {"input_audio": clip["video"]} for clip in clips]
    script = _SCRIPT.format(
        family="minimax_h3" if is_h3 else "wanvideo",
        audio=_AUDIO_FLAGS if is_h3 else "",
        pixels=max((bucket.width * bucket.height for bucket in buckets), default=0),
        frames=max((bucket.frames for bucket in buckets), default=0),
    )
    return {"metadata.json": json.dumps(clips, indent=1) + "\n", "train.sh": script}


TRAINER = Trainer(
    "diffsynth",
    (WAN, WAN_5B, _H3),
    configure,
    "in DiffSynth-Studio: sh '{folder}/train.sh' FLAGS, with the model and LoRA flags of one of its examples, but "
    "without --height, --width and --num_frames",
)
