"""The image tower of OpenAI's CLIP for a CPU, with 8-bit weights. It needs no torch, which takes seconds to import.

tests/benchmarks/scores/cpu_models.py compares it with open_clip's.
"""

from collections.abc import Callable, Collection
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray
from PIL import Image

from curation.scoring.openvino_cpu import compiled, openvino

_MEAN = np.array([0.48145466, 0.4578275, 0.40821073], np.float32)
_STD = np.array([0.26862954, 0.26130258, 0.27577711], np.float32)
_HEAD_WIDTH = 64
_QUICK_GELU = 1.702
_EPSILON = 1e-5
_BLOCKS = "transformer.resblocks"


class ImageTower:
    """Embeds one frame at a time, so that no result depends on its batch.

    Args:
        read: gives an array of open_clip's `visual` by its name.
        names: those of all its arrays.
    """

    def __init__(self, read: Callable[[str], NDArray[np.float32]], names: Collection[str]) -> None:
        self._read, self._op = read, openvino().opset13
        kernel, places = read("conv1.weight"), read("positional_embedding")
        self._patch_px, self._grid = kernel.shape[-1], round((len(places) - 1) ** 0.5)
        op = self._op
        patches = op.parameter([self._grid**2, kernel[0].size], np.float32)
        tokens = op.matmul(patches, op.constant(kernel.reshape(len(kernel), -1)), False, True)  # too sensitive to round
        x = self._norm(op.concat([op.constant(read("class_embedding")[None]), tokens], 0) + places, "ln_pre")
        blocks = sum(name.endswith(".ln_1.bias") for name in names)
        for number in range(blocks):
            x = self._block(x, f"{_BLOCKS}.{number}", is_last=number == blocks - 1)
        pooled = self._norm(x, "ln_post")
        model = openvino().Model([op.matmul(pooled, op.constant(read("proj")), False, False)], [patches])
        self._network = compiled(model, cv2.getNumThreads(), exact=False)  # a worker has set them to its CPUs

    def __call__(self, frame: NDArray[np.uint8]) -> NDArray[np.float32]:
        """Return the unit vector of an RGB frame's centre square."""
        side_px = self._grid * self._patch_px
        height, width = (side_px * side // min(frame.shape[:2]) for side in frame.shape[:2])
        resized = np.asarray(Image.fromarray(frame).resize((width, height), Image.Resampling.BICUBIC))
        top, left = round((height - side_px) / 2), round((width - side_px) / 2)
        square = (resized[top : top + side_px, left : left + side_px] / np.float32(255) - _MEAN) / _STD
        patches = square.reshape(self._grid, self._patch_px, self._grid, self._patch_px, 3).transpose(0, 2, 4, 1, 3)
        vector = self._network([patches.reshape(self._grid**2, -1)])[0][0]
        return np.asarray(vector / np.linalg.norm(vector), np.float32)

    def _block(self, x: Any, name: str, *, is_last: bool) -> Any:
        op, (count, width) = self._op, x.shape
        mixed = self._linear(self._norm(x, f"{name}.ln_1"), f"{name}.attn.in_proj_")
        by_head = op.transpose(op.reshape(mixed, [count, 3, -1, _HEAD_WIDTH], False), [1, 2, 0, 3])
        attended = op.scaled_dot_product_attention(*op.split(by_head, 0, 3).outputs())
        joined = op.reshape(op.transpose(attended, [0, 2, 1, 3]), [count, width], False)
        if is_last:  # only the class token is read
            x, joined = op.gather(x, [0], 0), op.gather(joined, [0], 0)
        x = x + self._linear(joined, f"{name}.attn.out_proj.")
        inner = self._linear(self._norm(x, f"{name}.ln_2"), f"{name}.mlp.c_fc.")
        return x + self._linear(op.swish(inner, np.float32(_QUICK_GELU)), f"{name}.mlp.c_proj.")

    def _norm(self, x: Any, name: str) -> Any:
        centred = self._op.mvn(x, [-1], True, _EPSILON, "inside_sqrt")
        return centred * self._read(f"{name}.weight") + self._read(f"{name}.bias")

    def _linear(self, x: Any, prefix: str) -> Any:
        """OpenVINO keeps weights of this form in 8 bits, and multiplies in bfloat16 or VNNI where the CPU has them."""
        op, weight = self._op, self._read(f"{prefix}weight")
        scales = np.maximum(weight.max(axis=1), -weight.min(axis=1))[:, None] / 127 + 1e-12
        levels = op.constant((weight / scales + 128.5).astype(np.uint8))
        restored = (op.convert(levels, "f32") - op.convert(op.constant(np.uint8(128)), "f32")) * scales
        return op.matmul(x, restored, False, True) + self._read(f"{prefix}bias")
