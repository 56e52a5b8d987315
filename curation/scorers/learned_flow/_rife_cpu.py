"""RIFE's flow network for x86 CPUs: the weights of `rife.RifeFlow` in 8-bit integers, compiled by OpenVINO.

Each activation is scaled by its own peak, so there is no calibration and a pair's flow does not depend on other pairs.
tests/benchmarks/scores/cpu_models.py compares speed and scores with float32.
"""

import functools
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from numpy.typing import ArrayLike, NDArray

from curation.scoring.int8 import WEIGHT_MAX
from curation.scoring.openvino_cpu import compiled, openvino

_SCALES = (8, 4, 2, 1)


class Int8RifeFlow:
    """Called like `RifeFlow`, whose state dict it takes."""

    def __init__(self, state: Mapping[str, torch.Tensor]) -> None:
        weights = {name: value.numpy() for name, value in state.items()}
        # Fixed shapes run faster, and sides that are multiples of 32 leave few of them.
        self._compiled = functools.lru_cache(8)(
            lambda height, width: compiled(_Graph(weights, height, width).model(), torch.get_num_threads())
        )

    def __call__(self, before: torch.Tensor, after: torch.Tensor) -> torch.Tensor:
        network = self._compiled(*before.shape[2:])
        pairs = zip(before[:, None].numpy(), after[:, None].numpy(), strict=True)
        return torch.from_numpy(np.concatenate([network(list(pair))[0] for pair in pairs]))


class _Graph:
    """The network for one pair of frames of one size.

    The published network warps whole frames and then reduces them. This one computes flow and warps only at the
    resolution that each block sees, which is the same wherever flow is smooth.
    """

    def __init__(self, weights: Mapping[str, NDArray[np.float32]], height: int, width: int) -> None:
        self._weights, self._height, self._width = weights, height, width
        self._op = openvino().opset13

    def model(self) -> Any:
        op = self._op
        frames = [op.parameter([1, 3, self._height, self._width], np.float32) for _ in range(2)]
        # Bilinear reduction averages 2x2 pixels at every scale.
        blurred = [op.avg_pool(frame, [1, 1], [0, 0], [0, 0], [2, 2], True) for frame in frames]
        state: list[Any] = []  # flow to either frame in px, and the mask
        for number, scale in enumerate(_SCALES):
            time = self._floats(np.full((1, 1, self._height // scale, self._width // scale), 0.5))
            if state:
                *flows, mask = (self._resized(each, scale) for each in state)
                pairs = zip(frames if scale == 1 else blurred, flows, strict=True)
                warped = [self._warped(frame, flow, scale) for frame, flow in pairs]
                inputs = [*warped, time, mask, *(op.multiply(flow, self._floats(1 / scale)) for flow in flows)]
            else:
                inputs = [*(self._resized(frame, scale) for frame in frames), time]
            update = self._block(f"block{number}", op.concat(inputs, 1), scale)
            updates = op.variadic_split(update, self._integers(1), self._integers([2, 2, 1])).outputs()
            state = [*map(op.add, updates, (self._resized(each, 2 * scale) for each in state))] or updates
        return openvino().Model([self._resized(op.subtract(state[1], state[0]), 1)], frames, "rife")

    def _block(self, name: str, x: Any, scale: int) -> Any:
        """The update of the state, at half the resolution of `x`."""
        op = self._op
        x = self._convolved(x, f"{name}.conv0.0", 2, int8=False)  # its inputs are in different units
        features = x = self._convolved(x, f"{name}.conv0.1", 2)
        for layer in range(8):
            x = self._convolved(x, f"{name}.convblock.{layer}", 1)
        to_px = np.array([2 * scale] * 4 + [1])[:, None, None]
        # The transposed 4x4 convolution as a 2x2 one with a channel for each of the four phases, which runs faster.
        kernel = (self._weights[f"{name}.lastconv.weight"] * to_px).reshape(-1, 5, 2, 2, 2, 2)[:, :, ::-1, :, ::-1]
        kernel = kernel.transpose(1, 3, 5, 0, 2, 4).reshape(20, -1, 2, 2)
        x = op.convolution(op.add(x, features), self._floats(kernel), [1, 1], [1, 1], [1, 1], [1, 1])
        x = op.slice(op.depth_to_space(x, "depth_first", 2), *map(self._integers, ([1, 1], [-1, -1], [1, 1], [2, 3])))
        return op.add(x, self._floats(self._per_channel(f"{name}.lastconv.bias") * to_px))

    def _convolved(self, x: Any, name: str, stride: int, *, int8: bool = True) -> Any:
        op, kernel = self._op, self._weights[f"{name}.0.weight"]
        geometry = [stride, stride], [1, 1], [1, 1], [1, 1]
        if int8:
            steps = np.abs(kernel).max((1, 2, 3), keepdims=True).clip(1e-12) / WEIGHT_MAX
            integers = op.convert(op.constant(np.round(kernel / steps).astype(np.int8)), "f32")
            peak = op.maximum(op.reduce_max(op.abs(x), self._integers([1, 2, 3]), True), self._floats(1e-12))
            x = op.fake_quantize(op.divide(x, peak), *map(self._floats, (-128 / 127, 1) * 2), 256)
            x = op.multiply(op.convolution(x, op.multiply(integers, self._floats(steps)), *geometry), peak)
        else:
            x = op.convolution(x, self._floats(kernel), *geometry)
        bias, slope = (self._floats(self._per_channel(f"{name}.{each}")) for each in ("0.bias", "1.weight"))
        return op.prelu(op.add(x, bias), slope)

    def _warped(self, frame: Any, flow: Any, scale: int) -> Any:
        """`frame` at the centres of cells of `scale` px, moved by `flow`."""
        op, (height, width) = self._op, list(frame.shape)[2:]
        first = max(0, scale // 2 - 1)
        places = np.mgrid[first : self._height : scale, first : self._width : scale][None, ::-1]
        per_px = np.array([2 / (width - 1), 2 / (height - 1)])[None, :, None, None]
        grid = op.add(op.multiply(flow, self._floats(per_px)), self._floats(places * per_px - 1))
        how = {"align_corners": True, "mode": "bilinear", "padding_mode": "border"}
        return op.grid_sample(frame, op.transpose(grid, self._integers([0, 2, 3, 1])), how)

    def _resized(self, x: Any, scale: int) -> Any:
        """Bilinear, as two matrix products: OpenVINO's own operation is slow on so few channels."""
        rows, columns = (
            torch.nn.functional.interpolate(torch.eye(now)[None], side // scale, mode="linear")[0].numpy()
            for now, side in zip(list(x.shape)[2:], (self._height, self._width), strict=True)
        )
        return self._op.matmul(self._floats(rows), self._op.matmul(x, self._floats(columns), False, False), True, False)

    def _per_channel(self, name: str) -> NDArray[np.float32]:
        return self._weights[name][None, :, None, None]

    def _floats(self, values: ArrayLike) -> Any:
        return self._op.constant(np.asarray(values, np.float32, order="C"))

    def _integers(self, values: ArrayLike) -> Any:
        return self._op.constant(np.asarray(values, np.int64))
