"""CRAFT's network for the CPU: the same layers and weights as EasyOCR's torch module, compiled by OpenVINO.

VGG-16 with batch normalisation, whose deep maps are enlarged and merged with the shallower ones (Baek et al. 2019, fig.
2). Normalisation is folded into the convolutions, so the maps differ from torch's by rounding only.
"""

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.scoring.openvino_cpu import compiled, openvino

_BASE = "basenet.slice"
_EPSILON = 1e-5  # of torch's BatchNorm2d


def craft_on_cpu(state: Mapping[str, Any], threads: int | None) -> Callable[[NDArray[np.float32]], NDArray[np.float32]]:
    """The network as a function: normalised pictures (N, 3, H, W), H and W multiples of 32, to maps (N, H/2, W/2, 2).

    Args:
        state: of EasyOCR's module, by its names.
        threads: None for as many as there are cores.
    """
    picture, maps = _layers({key: np.asarray(value, np.float32) for key, value in state.items()})
    network = compiled(openvino().Model([maps], [picture], "craft"), threads or 0)
    return lambda batch: np.asarray(network([np.ascontiguousarray(batch)])[0]).transpose(0, 2, 3, 1)


def _layers(weights: Mapping[str, NDArray[np.floating]]) -> tuple[Any, Any]:
    """Input and output of the graph."""
    layer = openvino().opset13

    def convolved(x: Any, name: str, norm: str = "", *, pad: int = 1, apart: int = 1, relu: bool = True) -> Any:
        kernel, bias = weights[f"{name}.weight"], weights[f"{name}.bias"]
        if norm:
            scale = weights[f"{norm}.weight"] / np.sqrt(weights[f"{norm}.running_var"] + _EPSILON)
            kernel = kernel * scale[:, None, None, None]
            bias = (bias - weights[f"{norm}.running_mean"]) * scale + weights[f"{norm}.bias"]
        x = layer.convolution(x, layer.constant(kernel), [1, 1], [pad, pad], [pad, pad], [apart, apart])
        x = layer.add(x, layer.constant(bias[None, :, None, None]))
        return layer.relu(x) if relu else x

    def vgg(x: Any, part: int, number: int, *, relu: bool = True) -> Any:
        return convolved(x, f"{_BASE}{part}.{number}", f"{_BASE}{part}.{number + 1}", relu=relu)

    def pooled(x: Any, size: int = 2, step: int = 2, pad: int = 0) -> Any:
        return layer.max_pool(x, [step, step], [1, 1], [pad, pad], [pad, pad], [size, size]).output(0)

    def merged(x: Any, shallower: Any, name: str) -> Any:
        x = convolved(layer.concat([x, shallower], 1), f"{name}.conv.0", f"{name}.conv.1", pad=0)
        return convolved(x, f"{name}.conv.3", f"{name}.conv.4")

    def enlarged(x: Any, like: Any) -> Any:
        sides = layer.constant(np.array([2, 3], np.int64))
        size = layer.gather(layer.shape_of(like), sides, layer.constant(np.int64(0)))
        return layer.interpolate(
            x, size, "linear_onnx", "sizes", coordinate_transformation_mode="half_pixel", axes=sides
        )

    picture = layer.parameter([-1, 3, -1, -1], np.float32)
    x = vgg(vgg(picture, 1, 0), 1, 3)
    half = x = vgg(vgg(pooled(x), 1, 7), 1, 10)
    quarter = x = vgg(vgg(pooled(x), 2, 14), 2, 17)
    x = pooled(vgg(x, 3, 20))
    eighth = x = vgg(vgg(x, 3, 24), 3, 27)
    x = pooled(vgg(x, 4, 30))
    sixteenth = x = vgg(vgg(x, 4, 34), 4, 37, relu=False)
    x = convolved(pooled(x, 3, 1, 1), f"{_BASE}5.1", pad=6, apart=6, relu=False)
    x = convolved(x, f"{_BASE}5.2", pad=0, relu=False)
    x = merged(x, sixteenth, "upconv1")
    for shallower, name in ((eighth, "upconv2"), (quarter, "upconv3"), (half, "upconv4")):
        x = merged(enlarged(x, shallower), shallower, name)
    for number in (0, 2, 4):
        x = convolved(x, f"conv_cls.{number}")
    return picture, convolved(convolved(x, "conv_cls.6", pad=0), "conv_cls.8", pad=0, relu=False)
