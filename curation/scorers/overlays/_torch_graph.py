"""Run the overlay and face networks on a GPU, a batch of frames at a time."""

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import torch
from torch.nn import functional


class TorchGraph:
    """`Operations` on a device. They keep float32, as on the CPU, so that no verdict depends on the device."""

    def __init__(self, weights: Mapping[str, np.ndarray], layers: Mapping[str, Any], zero: int, device: str) -> None:
        """`layers`: each `Layer` by name. `zero`: the level of an input that counts as 0."""
        self._layers, self._zero, self._device = layers, zero, device
        self._weights = {name: self.tensor(values) for name, values in weights.items()}

    def tensor(self, values: np.ndarray) -> torch.Tensor:
        return torch.from_numpy(values).to(self._device)

    def run(self, network: Callable[[torch.Tensor], Any], images: np.ndarray) -> list[np.ndarray]:
        """Return a network's outputs for (N, H, W, C) 8-bit images."""
        with torch.no_grad(), torch.backends.cudnn.flags(enabled=True, deterministic=True, allow_tf32=False):
            centred = self.tensor(images).permute(0, 3, 1, 2).float() - self._zero
            return [each.cpu().numpy() for each in network(centred)]

    def layer(self, name: str, x: torch.Tensor) -> torch.Tensor:
        layer, weight, bias = self._layers[name], self._weights[f"{name}.weight"], self._weights[f"{name}.bias"]
        x = functional.conv2d(x, weight, bias, layer.stride, layer.padding, layer.dilation)
        return x.relu() if layer.hidden else x

    def doubled(self, x: torch.Tensor) -> torch.Tensor:
        return functional.interpolate(x, scale_factor=2)

    def pooled(self, x: torch.Tensor) -> torch.Tensor:
        return torch.cat([x.mean((2, 3), keepdim=True), x.amax((2, 3), keepdim=True)], 1)
