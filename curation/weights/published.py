"""Publishers' files for weights that third-party packages also carry. An installed package is used if present."""

import json
import math
from importlib.resources import files
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from curation.weights import packaged
from curation.weights.remote import UrlWeights

CRAFT = UrlWeights(
    "https://github.com/JaidedAI/EasyOCR/releases/download/pre-v1.1.6/craft_mlt_25k.zip",
    "craft_mlt_25k.pth",
    packaged.CRAFT.sha256,
    packaged.CRAFT.size_bytes,
    "Apache-2.0",
    package=packaged.CRAFT,
)
TRANSNETV2 = UrlWeights(
    "https://github.com/soCzech/TransNetV2/raw/85cef72af9a916bdfd7cc94a670c9cdfbf12d1ed/"
    "inference/transnetv2-weights/variables/variables.data-00000-of-00001",
    "transnetv2.data",
    "b8c9dc3eb807583e6215cabee9ca61737b3eb1bceff68418b43bf71459669367",
    30_516_656,
    "MIT",
    package=packaged.TRANSNETV2,
)
I3D = UrlWeights(
    "https://github.com/google-deepmind/kinetics-i3d/raw/0667e889a5904b4dc122e0ded4c332f49f8df42c/"
    "data/checkpoints/rgb_scratch/model.ckpt.data-00000-of-00001",
    "i3d.data",
    "40cda3a73eba49c7cec1b125cf2197c122a1c4e08a50031b91889e9be252d1ac",
    50_818_176,
    "Apache-2.0",
    package=packaged._I3D,
)


def layout(model: str) -> dict[str, tuple[int, list[int]]]:
    """Byte offset and shape of each tensor, as the checkpoint's index gives them, under the names our loaders use."""
    return dict(json.loads((files(__package__) / f"_{model}_layout.json").read_text()))


def read_checkpoint(path: Path) -> dict[str, NDArray[np.float32]]:
    """The tensors of TRANSNETV2 or I3D. A TensorFlow data file holds raw arrays, and its checksum fixes the layout."""
    return {
        name: np.fromfile(path, "<f4", math.prod(shape), offset=offset).reshape(shape)
        for name, (offset, shape) in layout(path.stem).items()
    }
