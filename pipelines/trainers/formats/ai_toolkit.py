"""ai-toolkit reads a folder of clips and captions for each entry of `datasets` in a job's configuration.

https://github.com/ostris/ai-toolkit: `DatasetConfig` in toolkit/config_modules.py, and toolkit/buckets.py. It spreads
`num_frames` over the whole clip, which changes the speed of a clip of any other length: so each bucket is an entry.
`resolution` is the side of a square whose area no frame exceeds. In a batch where only some clips have audio, it
gives the others audio latents of zeros to learn, or goes by the first clip (data_transfer_object/data_loader.py).
It loads a video's image in `mask_path` only if latents are cached (`load_and_process_image` in dataloader_mixins.py).
Wan's image-to-video models read the first frame from the pixels, which a cached batch has only if those are cached too.
"""

import math
from collections.abc import Sequence
from pathlib import Path

import yaml

from pipelines.trainers._destination import Destination
from pipelines.trainers._masks import mask_folder
from pipelines.trainers.target import LTX_2, MINIMAX_H3, WAN, WAN_5B, Bucket, Model, Trainer


def configure(folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None) -> dict[str, str]:
    """`datasets.yaml`."""
    assert model is not None
    entries = [
        {
            "folder_path": str(folder / bucket.name),
            "caption_ext": "txt",
            "resolution": [math.ceil(math.sqrt(bucket.width * bucket.height))],
            "num_frames": bucket.frames,
            "fps": model.rate_fps,
            "shrink_video_to_frames": True,
            "do_audio": model.makes_audio,
        }
        | _mask_keys(mask_folder(folder, bucket), model)
        for bucket in buckets
    ]
    return {"datasets.yaml": yaml.safe_dump({"datasets": entries}, sort_keys=False, allow_unicode=True)}


def _mask_keys(masks: Path | None, model: Model) -> dict[str, object]:
    if masks is None:
        return {}
    keys: dict[str, object] = {"mask_path": str(masks), "cache_latents_to_disk": True}
    return keys | {"cache_tensors_to_disk": True} if model.name == WAN.name else keys


TRAINER = Trainer(
    "ai-toolkit",
    (WAN, WAN_5B, LTX_2, MINIMAX_H3),
    configure,
    "replace `datasets` in your ai-toolkit job with the contents of '{folder}/datasets.yaml', and start run.py",
    keeps_sound=True,
    mixes_audio=False,
    reads_masks=True,
)
