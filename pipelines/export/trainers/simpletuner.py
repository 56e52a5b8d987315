"""SimpleTuner reads a list of data sets: one of clips for each folder, and one for what the text encoder makes.

https://github.com/bghira/SimpleTuner/blob/main/documentation/DATALOADER.md. Its sizes follow from the shorter edge and
the aspect ratio, rounded to 32 or 64 pixels as its model files say: so the export's sizes are multiples of these.
It stops at a bucket whose clips, with their repeats, do not fill a batch (helpers/metadata/backends/base.py).
It takes clips for LTX-2 to have 25 fps (helpers/models/ltxvideo2/model.py), and trains on their audio only where a
data set has an `audio` block (helpers/data_backend/factory.py). MiniMax-H3 also needs `minimax_h3_target_mode` in the
main configuration: `init_backend_config` there does not pass that key on from a data set, whatever the manual says.
It trims clips for Wan to 8n+1 frames (`adjust_video_frames` in helpers/models/wan/model.py).
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from pipelines.export.trainers._destination import Destination
from pipelines.export.trainers.target import (
    HUNYUAN_VIDEO,
    LTX_2,
    MINIMAX_H3,
    WAN,
    WAN_5B,
    Bucket,
    Model,
    Trainer,
    _models,
    captioned,
)

_BATCH_SIZE = 4  # its default train_batch_size
_AUDIO = {
    "ltx-2": {"auto_split": True, "allow_zero_audio": True},  # the second: silence for a clip without audio
    "minimax-h3": {"auto_split": True, "sample_rate": 32000},  # that of its audio VAE; the default is 16000
}
_LTX_2 = replace(LTX_2, rate_fps=25, keeps_audio=True, label="-25fps")
_H3 = replace(
    MINIMAX_H3, advice='set minimax_h3_target_mode to "av" in SimpleTuner\'s main configuration, or it trains no audio'
)
_ALIGNED_TO_64 = (
    replace(WAN_5B, frame_step=8),
    HUNYUAN_VIDEO,
    _LTX_2,
    *_models("ltx-video", "hunyuan-video-1.5", "kandinsky-5"),
    _H3,
)


def configure(
    folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None, batch_size: int = _BATCH_SIZE
) -> dict[str, str]:
    """`multidatabackend.json`."""
    entries: list[dict[str, Any]] = [
        {
            "id": bucket.name,
            "type": "local",
            "dataset_type": "video",
            "instance_data_dir": str(folder / bucket.name),
            "caption_strategy": "textfile",
            "metadata_backend": "discovery",
            "crop": False,
            "resolution": min(bucket.width, bucket.height),
            "resolution_type": "pixel",
            "cache_dir_vae": str(folder / "cache" / bucket.name),
            "repeats": (batch_size - 1) // max(1, len(captioned(folder, [bucket]))),
            "video": {"num_frames": bucket.frames, "min_frames": bucket.frames, "max_frames": bucket.frames},
        }
        for bucket in buckets
    ]
    if model is not None and model.keeps_audio:
        entries = [entry | {"audio": _AUDIO[model.name]} for entry in entries]
    text = {"id": "text-embeds", "type": "local", "dataset_type": "text_embeds", "default": True}
    entries.append(text | {"cache_dir": str(folder / "cache/text")})
    return {"multidatabackend.json": json.dumps(entries, indent=2, ensure_ascii=False) + "\n"}


TRAINER = Trainer(
    "simpletuner",
    (replace(WAN, frame_step=8, size_step_px=32), *(replace(model, size_step_px=64) for model in _ALIGNED_TO_64)),
    configure,
    'set data_backend_config to "{folder}/multidatabackend.json" in SimpleTuner\'s configuration, and train',
    batch_size=_BATCH_SIZE,
    full_buckets=True,
)
