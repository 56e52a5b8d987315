"""The networks in PyTorch, and their optimizers."""

from collections.abc import Mapping
from pathlib import Path

import numpy as np
import torch
from torch import nn
from torch.nn import functional

from curation.scorers.overlays._network import INPUT_ZERO, Layer

_MOMENTUM, _WEIGHT_DECAY = 0.9, 0.05
_INPUT_DEVIATION = 32  # levels
_NOTHING_THERE = -3  # log odds at the start, since most cells show nothing


class Convolution(nn.Module):
    """A `Layer` with batch normalization. Its weight is a matrix, as Muon needs."""

    def __init__(self, layer: Layer, *, normalized: bool) -> None:
        super().__init__()
        self._layer = layer
        inputs = layer.inputs * layer.kernel**2
        self.weight = nn.Parameter(torch.randn(layer.outputs, inputs) / inputs**0.5 * (1 if layer.hidden else 0.2))
        self.norm = nn.BatchNorm2d(layer.outputs, momentum=0.03) if normalized else None
        self.bias = None if normalized else nn.Parameter(torch.zeros(layer.outputs))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """(N, C, H, W)"""
        layer = self._layer
        x = functional.conv2d(x, self._kernel(), self.bias, layer.stride, layer.padding, layer.dilation)
        x = self.norm(x) if self.norm else x
        return x.relu_() if layer.hidden else x

    def folded(self) -> tuple[torch.Tensor, torch.Tensor]:
        """Kernel and bias, with the normalization in them."""
        if self.norm is None:
            assert self.bias is not None
            return self._kernel(), self.bias
        state = self.norm.state_dict()
        gain = state["weight"] / (state["running_var"] + self.norm.eps).sqrt()
        return self._kernel() * gain[:, None, None, None], state["bias"] - gain * state["running_mean"]

    def load_folded(self, kernel: torch.Tensor, bias: torch.Tensor) -> None:
        """Take what `folded` has returned. This layer must have no normalization."""
        self.load_state_dict({"weight": kernel.permute(0, 2, 3, 1).flatten(1), "bias": bias})

    def _kernel(self) -> torch.Tensor:
        return self.weight.view(self._layer.outputs, self._layer.kernel, self._layer.kernel, -1).permute(0, 3, 1, 2)


class Patches(Convolution):
    """A first layer whose stride is its kernel. As a matrix product without normalization, it trains much faster."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Take (N, C, H, W) from `centred` or `centred_bytes`."""
        count, _, height, width = x.shape
        side = self._layer.kernel
        patches = x.permute(0, 2, 3, 1).reshape(count, height // side, side, width // side, -1).transpose(2, 3)
        floats = patches.numpy().astype(np.float32, order="C")  # several times as fast as PyTorch's conversion
        rows = torch.from_numpy(floats).view(-1, self.weight.shape[1])
        features = functional.linear(rows, self.weight / _INPUT_DEVIATION, self.bias).relu_()
        return features.view(count, height // side, width // side, -1).permute(0, 3, 1, 2)

    def load_folded(self, kernel: torch.Tensor, bias: torch.Tensor) -> None:
        """See `Convolution`."""
        super().load_folded(_INPUT_DEVIATION * kernel, bias)

    def _kernel(self) -> torch.Tensor:
        return super()._kernel() / _INPUT_DEVIATION


def fold_patch_norm(state: dict[str, torch.Tensor], layer: Layer) -> None:
    """Convert the state of a release's network, whose first layer was normalized, so that it computes the same."""
    earlier = Convolution(layer, normalized=True)
    earlier.load_state_dict({name: state.pop(f"layers.patches.{name}") for name in earlier.state_dict()})
    kernel, bias = earlier.folded()
    state["layers.patches.weight"] = _INPUT_DEVIATION * kernel.detach().permute(0, 2, 3, 1).flatten(1)
    state["layers.patches.bias"] = bias


class TorchNetwork(nn.Module):
    """`_network.Operations` in PyTorch. The first output of the layer `head` is a mask.

    With `start`, it has the weights that `save_weights` wrote there. They include the normalization, so it has none.
    """

    def __init__(self, layers: Mapping[str, Layer], head: str, start: Path | None = None) -> None:
        super().__init__()
        self._hidden = [f"layers.{name}.weight" for name, layer in layers.items() if layer.hidden]
        self.layers = nn.ModuleDict()
        for name, layer in layers.items():
            if name == "patches":
                self.layers[name] = Patches(layer, normalized=False)
            else:
                self.layers[name] = Convolution(layer, normalized=layer.hidden and name != "whole" and not start)
        nn.init.constant_(self.get_parameter(f"layers.{head}.bias")[:1], _NOTHING_THERE)
        if start:
            self._load_weights(start)

    def _load_weights(self, path: Path) -> None:
        with np.load(path) as stored:
            for name, layer in self.layers.items():
                assert isinstance(layer, Convolution)
                layer.load_folded(torch.from_numpy(stored[f"{name}.weight"]), torch.from_numpy(stored[f"{name}.bias"]))

    def optimizers(self) -> list[torch.optim.Optimizer]:
        """Both take the same rate."""
        others = [value for name, value in self.named_parameters() if name not in self._hidden]
        muon = Muon(map(self.get_parameter, self._hidden), {})
        return [muon, torch.optim.AdamW(others, weight_decay=0, fused=True)]

    def layer(self, name: str, x: torch.Tensor) -> torch.Tensor:
        """See `Operations`."""
        result: torch.Tensor = self.layers[name](x)
        return result

    def doubled(self, x: torch.Tensor) -> torch.Tensor:
        """See `Operations`."""
        return functional.interpolate(x, scale_factor=2.0)

    def pooled(self, x: torch.Tensor) -> torch.Tensor:
        """See `Operations`."""
        return torch.cat([x.mean((2, 3), keepdim=True), x.amax((2, 3), keepdim=True)], 1)

    def save_weights(self, path: Path) -> None:
        """As `_network.Graph` reads them."""
        arrays = {}
        for name, layer in self.layers.items():
            assert isinstance(layer, Convolution)
            for part, values in zip(("weight", "bias"), layer.folded(), strict=True):
                arrays[f"{name}.{part}"] = values.detach().contiguous().half().numpy()
        np.savez_compressed(path, **arrays)  # type: ignore[arg-type]


def centred(images: torch.Tensor) -> torch.Tensor:
    """A network's input from (N, H, W, planes) uint8."""
    return centred_bytes(images).float()


def centred_bytes(images: torch.Tensor) -> torch.Tensor:
    """Return the same values in 8 bits, which `Patches` rearranges faster."""
    return (images - INPUT_ZERO).view(torch.int8).permute(0, 3, 1, 2)


class Muon(torch.optim.Optimizer):
    """Momentum, orthogonalized (Jordan et al. 2024). PyTorch's own uses bfloat16, which many CPUs only emulate."""

    @torch.no_grad()
    def step(self) -> None:  # type: ignore[override]
        """Updates have the size of AdamW's, so both take the same rate."""
        for weight in self.param_groups[0]["params"]:
            momentum = self.state[weight].setdefault("momentum", torch.zeros_like(weight))
            update = weight.grad.lerp(momentum.lerp_(weight.grad, 1 - _MOMENTUM), _MOMENTUM)
            update /= update.norm() + 1e-7
            for _ in range(5):  # Newton-Schulz
                gram = update @ update.T
                update = 3.4445 * update + (2.0315 * gram @ gram - 4.775 * gram) @ update
            weight -= self.param_groups[0]["lr"] * (0.2 * max(weight.shape) ** 0.5 * update + _WEIGHT_DECAY * weight)
