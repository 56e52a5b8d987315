"""diffusion-pipe reads a folder of clips and captions for each `[[directory]]` of its data set file.

https://github.com/tdrussell/diffusion-pipe/blob/main/examples/dataset.toml, and cosmos_dataset.toml beside it for
`size_buckets`. It resamples frames to the model's rate, drops clips shorter than the shortest bucket, and takes a file
of the folder that is no caption for a picture: so nothing else lies there.
It trains on audio for MiniMax-H3 (models/minimax_h3.py), but not for LTX-2 (models/ltx2.py).
A video's mask is the image of its name and size in `mask_path` (utils/dataset.py, models/base.py).
For LTX-Video it fails on any mask: `prepare_inputs` in models/ltx_video.py resizes three dimensions to a size of two.
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from pipelines.trainers._destination import Destination
from pipelines.trainers._masks import mask_folder
from pipelines.trainers.target import LTX_VIDEO, Bucket, Model, Trainer, _models


def configure(folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None) -> dict[str, str]:
    """`dataset.toml`."""
    parts = []
    for bucket in buckets:
        masks = mask_folder(folder, bucket) if model is None or model.takes_masks else None
        paths = {"path": folder / bucket.name, "mask_path": masks}
        lines = "".join(f"{key} = {json.dumps(str(path), ensure_ascii=False)}\n" for key, path in paths.items() if path)
        parts.append(
            f"[[directory]]\n{lines}size_buckets = [{list(bucket)}]  # width, height, frames\nnum_repeats = 1\n"
        )
    return {"dataset.toml": "\n".join(parts)}


TRAINER = Trainer(
    "diffusion-pipe",
    (
        *_models("wan", "wan-5b", "hunyuan-video", "ltx-2"),
        replace(LTX_VIDEO, takes_masks=False),
        *_models("hunyuan-video-1.5", "minimax-h3"),
    ),
    configure,
    'set dataset = "{folder}/dataset.toml" in diffusion-pipe\'s configuration, and start train.py',
    full_buckets=True,
    reads_masks=True,
)
