"""The networks of judge.py and verify.py, to be trained."""

from typing import Any, Self

import numpy as np
import torch
from torch import nn
from torch.nn import functional
from torch.nn.utils.parametrize import register_parametrization

from curation.cuts.cascade.evidence import COUNT
from curation.cuts.cascade.judge import CLIPPED, DILATIONS
from curation.cuts.cascade.verify import PICTURES, STRIDES

Weights = dict[str, np.ndarray]


class First(nn.Module):
    """(B, 3, N) log odds for rows of evidence (B, N, COUNT)."""

    def __init__(self, mean: torch.Tensor, deviation: torch.Tensor, width: int = 80) -> None:
        super().__init__()
        self.mean, self.deviation = mean, deviation
        self.first = nn.Conv1d(COUNT, width, 3, padding=1)
        self.blocks = nn.ModuleList(nn.Conv1d(width, width, 3, padding=d, dilation=d) for d in DILATIONS)
        self.last = nn.Conv1d(width, 3, 1)

    def forward(self, rows: torch.Tensor) -> torch.Tensor:
        x = ((rows - self.mean) / self.deviation).clamp(-CLIPPED, CLIPPED).transpose(1, 2)
        x = functional.dropout1d(functional.relu(self.first(x)), 0.1, self.training)
        for block in self.blocks:
            x = x + functional.relu(block(x))
        odds: torch.Tensor = self.last(functional.dropout(x, 0.1, self.training))
        return odds

    def load(self, weights: Weights) -> None:
        """Take the parameters that `weights` has returned."""
        stored = {name: torch.from_numpy(array).float() for name, array in weights.items()}
        stored["last"] = stored["last"][None]
        self.mean, self.deviation = stored["mean"], stored["deviation"]
        for name, layer in self._layers().items():
            layer.load_state_dict({"weight": stored[name].permute(2, 1, 0), "bias": stored[f"{name}_bias"]})

    def _layers(self) -> dict[str, nn.Conv1d]:
        return {"first": self.first, "last": self.last} | {f"block{k}": each for k, each in enumerate(self.blocks)}

    def weights(self) -> Weights:
        """By the names and in the shapes that the program wants."""
        found = {"mean": self.mean, "deviation": self.deviation}
        for name, layer in self._layers().items():
            found |= {name: layer.weight.permute(2, 1, 0), f"{name}_bias": layer.bias}
        found["last"] = found["last"][0]
        return _stored(found)


class Second(nn.Module):
    """(B,) log odds for luma (B, 8, 36, 64) and chroma (B, 16, 18, 32)."""

    def __init__(self, widths: tuple[int, ...] = (32, 48, 48, 64, 64)) -> None:
        super().__init__()
        self.luma, self.chroma = _layer(PICTURES, 24, 2), _layer(2 * PICTURES, 8, 1)
        for layer in (self.luma, self.chroma):
            register_parametrization(layer[0], "weight", _OnlyChanges())
        sizes = zip((32, *widths), widths, STRIDES, strict=False)
        self.layers = nn.ModuleList(_layer(before, after, stride) for before, after, stride in sizes)
        self.hidden = nn.Linear(2 * widths[-1], 32)
        self.last = nn.Linear(32, 1)
        self._is_loaded = False

    def load(self, weights: Weights) -> None:
        """Take the parameters that `weights` has returned. They include the norms, whose statistics then stay fixed."""
        stored = {name: torch.from_numpy(array).float() for name, array in weights.items()}
        with torch.no_grad():
            for name, (convolution, norm) in self._convolutions().items():
                kernel = stored[name].unflatten(0, (3, 3, -1)).permute(3, 2, 0, 1)
                next(convolution.parameters()).copy_(kernel)  # also where a parametrization hides it
                norm.bias.copy_(stored[f"{name}_bias"])
        for name, linear in self._linears().items():
            linear.load_state_dict({"weight": stored[name].T, "bias": stored[f"{name}_bias"]})
        self._is_loaded = True

    def train(self, mode: bool = True) -> Self:
        super().train(mode)
        if self._is_loaded:
            for _, norm in self._convolutions().values():
                norm.eval()
        return self

    def _convolutions(self) -> dict[str, Any]:
        return {"luma": self.luma, "chroma": self.chroma} | {f"conv{k}": each for k, each in enumerate(self.layers)}

    def _linears(self) -> dict[str, nn.Linear]:
        return {"hidden": self.hidden, "last": self.last}

    def forward(self, luma: torch.Tensor, chroma: torch.Tensor) -> torch.Tensor:
        x = torch.cat([functional.relu(self.luma(luma)), functional.relu(self.chroma(chroma))], 1)
        for layer in self.layers:
            x = functional.relu(layer(x))
        pooled = functional.dropout(torch.cat([x.mean((2, 3)), x.amax((2, 3))], 1), 0.2, self.training)
        odds: torch.Tensor = self.last(functional.relu(self.hidden(pooled)))[:, 0]
        return odds

    def weights(self) -> Weights:
        """By the names and in the shapes that the program wants."""
        found: dict[str, torch.Tensor] = {}
        for name, (convolution, norm) in self._convolutions().items():  # the norm becomes a part of it
            scale = norm.weight / (norm.running_var + norm.eps).sqrt()
            kernel = (convolution.weight * scale[:, None, None, None]).permute(2, 3, 1, 0)
            found |= {name: kernel.reshape(-1, kernel.shape[-1]), f"{name}_bias": norm.bias - norm.running_mean * scale}
        for name, linear in self._linears().items():
            found |= {name: linear.weight.T, f"{name}_bias": linear.bias}
        return _stored(found)


class _OnlyChanges(nn.Module):
    """Makes three quarters of a kernel's filters sum to zero over time, so they do not see graphics that stay."""

    def forward(self, kernel: torch.Tensor) -> torch.Tensor:
        plain, others = kernel.unflatten(1, (PICTURES, -1)).tensor_split([len(kernel) // 4])
        return torch.cat([plain, others - others.mean(1, keepdim=True)]).flatten(1, 2)


def _layer(before: int, after: int, stride: int) -> nn.Sequential:
    return nn.Sequential(nn.Conv2d(before, after, 3, stride, 1, bias=False), nn.BatchNorm2d(after))


def _stored(tensors: dict[str, torch.Tensor]) -> Weights:
    return {name: tensor.detach().numpy().astype(np.float16) for name, tensor in tensors.items()}
