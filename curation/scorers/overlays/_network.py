"""The overlay network: a small U-Net from a frame's planes to a mask of overlays, and to kinds of clip.

`forward` is the architecture for both training (PyTorch, in tests/networks) and scoring (OpenVINO on a CPU,
and PyTorch on a GPU).
"""

from __future__ import annotations

import functools
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._planes import PLANES
from curation.scorers.overlays.bars import Luma
from curation.scoring.openvino_cpu import compiled, openvino

if TYPE_CHECKING:
    from curation.scorers.overlays._torch_graph import TorchGraph

WEIGHTS = Path(__file__).with_name("network.npz")
KINDS = ("title_card", "screen_recording", "inset", "animated_still")
CELL_PX = 8
"""A mask has one value for so many pixels each way."""
INPUT_ZERO = 128


class Layer(NamedTuple):
    """A convolution. A `hidden` one is followed by ReLU."""

    inputs: int
    outputs: int
    kernel: int = 3
    stride: int = 1
    dilation: int = 1
    hidden: bool = True

    @property
    def padding(self) -> int:
        """Keeps the size, but for the stride."""
        return self.dilation * (self.kernel // 2) if self.kernel % 2 else 0


LAYERS = {
    "patches": Layer(PLANES, 32, kernel=4, stride=4),
    "down8": Layer(32, 32, stride=2),
    "at8": Layer(32, 32),
    "down16": Layer(32, 64, stride=2),
    "place": Layer(2, 64, kernel=1, hidden=False),
    "at16": Layer(64, 64),
    "down32": Layer(64, 96, stride=2),
    "at32": Layer(96, 96),
    "wide32": Layer(96, 96, dilation=2),
    "whole": Layer(192, 96, kernel=1),
    "from32": Layer(96, 64, kernel=1),
    "up16": Layer(64, 48),
    "from16": Layer(48, 32, kernel=1),
    "up8": Layer(32, 16),
    "masks": Layer(16, 1, kernel=1, hidden=False),
    "kinds": Layer(96, len(KINDS), kernel=1, hidden=False),
}


class Operations(Protocol):
    """On (N, C, H, W) tensors of a framework, which can also be added with `+`."""

    def layer(self, name: str, x: Any) -> Any:
        """One of the network's `LAYERS`."""

    def doubled(self, x: Any) -> Any:
        """At twice the width and height."""

    def pooled(self, x: Any) -> Any:
        """(N, 2 C, 1, 1) mean and maximum."""


def forward(ops: Operations, planes: Any, place: Any) -> tuple[Any, Any]:
    """Log odds of the mask and of `KINDS`. `place`: see `places`."""
    at8 = ops.layer("down8", ops.layer("patches", planes))
    at8 = at8 + ops.layer("at8", at8)
    at16 = ops.layer("down16", at8) + ops.layer("place", place)
    at16 = at16 + ops.layer("at16", at16)
    at32 = ops.layer("down32", at16)
    at32 = at32 + ops.layer("at32", at32)
    at32 = at32 + ops.layer("wide32", at32)
    whole = ops.layer("whole", ops.pooled(at32))
    up16 = ops.layer("up16", at16 + ops.doubled(ops.layer("from32", at32 + whole)))
    up8 = ops.layer("up8", at8 + ops.doubled(ops.layer("from16", up16)))
    return ops.layer("masks", up8), ops.layer("kinds", whole)


def places(height: int, width: int) -> NDArray[np.float32]:
    """(1, 2, H / 16, W / 16) distance from the middle column, and position from top to bottom."""
    across, down = np.meshgrid(np.linspace(-1, 1, width // 16), np.linspace(-1, 1, height // 16))
    return np.stack([2 * np.abs(across) - 1, down])[None].astype(np.float32)


@dataclass(frozen=True)
class Prediction:
    """Probabilities for N frames: masks of (N, H / CELL_PX, W / CELL_PX), and (N, len(KINDS))."""

    overlay: NDArray[np.float32]
    kinds: NDArray[np.float32]


class Network:
    """Runs on one CPU thread, or on a GPU."""

    def __init__(self, weights: Path = WEIGHTS, device: str = "cpu") -> None:
        graph = Graph(weights, LAYERS)
        self._gpu = graph.on(device)

        def for_size(height: int, width: int) -> Any:
            op = openvino().opset13
            place = op.constant(places(height, width))
            planes = op.parameter([1, height, width, PLANES], np.uint8)
            # Transposed last, where it costs nothing: the convolutions keep their channels innermost.
            outputs = forward(graph, op.transpose(graph.centred(planes), [0, 3, 1, 2]), place)
            return compiled(openvino().Model([op.sigmoid(each) for each in outputs], [planes]), threads=1)

        self._compiled = functools.cache(for_size)

    def predict(self, planes: list[Luma]) -> Prediction:
        """From `Planes.of_frame` of some frames."""
        if gpu := self._gpu:
            place = gpu.tensor(places(*planes[0].shape[:2]))
            masks, kinds = gpu.run(lambda x: [each.sigmoid() for each in forward(gpu, x, place)], np.stack(planes))
        else:  # a batch is no faster here
            results = [self._compiled(*each.shape[:2])([each[None]]) for each in planes]
            masks, kinds = (np.concatenate([result[output] for result in results]) for output in (0, 1))
        return Prediction(masks[:, 0], kinds[..., 0, 0])


class Graph:
    """`Operations` that build an OpenVINO model."""

    def __init__(self, weights: Path, layers: Mapping[str, Layer]) -> None:
        with np.load(weights) as stored:
            self._weights = {name: stored[name].astype(np.float32) for name in stored}
        self._layers, self._op = layers, openvino().opset13

    def on(self, device: str) -> TorchGraph | None:
        """Return the same network for a GPU; None for the CPU."""
        if device == "cpu":
            return None
        from curation.scorers.overlays._torch_graph import TorchGraph  # torch takes seconds to import

        return TorchGraph(self._weights, self._layers, INPUT_ZERO, device)

    def centred(self, image: Any) -> Any:
        """Return an 8-bit input as floats around zero."""
        return self._op.convert(image, np.float32) - self._op.constant(np.float32(INPUT_ZERO))

    def layer(self, name: str, x: Any) -> Any:
        """See `Operations`."""
        layer, op = self._layers[name], self._op
        padding = [layer.padding] * 2
        weight, bias = self._weights[f"{name}.weight"], self._weights[f"{name}.bias"]
        x = op.convolution(x, op.constant(weight), [layer.stride] * 2, padding, padding, [layer.dilation] * 2)
        x = x + op.constant(bias.reshape(1, -1, 1, 1))
        return op.relu(x) if layer.hidden else x

    def doubled(self, x: Any) -> Any:
        """See `Operations`."""
        return self._op.interpolate(
            x, np.array([2, 2], np.float32), "nearest", "scales", axes=np.array([2, 3], np.int64)
        )

    def pooled(self, x: Any) -> Any:
        """See `Operations`."""
        op, axes = self._op, np.array([2, 3], np.int64)
        return op.concat([op.reduce_mean(x, axes, True), op.reduce_max(x, axes, True)], 1)
