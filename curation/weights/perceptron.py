"""A small fully connected classifier with weights in the package. It runs in NumPy; only training needs PyTorch."""

import functools
import itertools
from pathlib import Path

import numpy as np

Weights = dict[str, np.ndarray]
_LAYERS, _BATCH, _STEPS = 3, 128, 600


def logits(rows: np.ndarray, weights: Weights) -> np.ndarray:
    """(..., classes) for rows of features (..., features)."""
    x: np.ndarray = (rows - weights["mean"]) / weights["deviation"]
    for layer in range(_LAYERS):
        x = (np.maximum(x, 0) if layer else x) @ weights[f"layer{layer}"] + weights[f"bias{layer}"]
    return x


@functools.cache
def load(path: Path) -> Weights:
    """What `fit` gave and `numpy.savez` wrote."""
    with np.load(path) as weights:
        return {name: array.astype(np.float32) for name, array in weights.items()}


def fit(rows: np.ndarray, labels: np.ndarray, classes: int, *, width: int, noise: float, seed: int = 0) -> Weights:
    """Weights for float32 rows (N, features) and their classes (N,).

    `noise`, in standard deviations, is added to every feature, because real footage differs from composed examples.
    """
    import torch
    from torch import nn

    torch.manual_seed(seed)
    mean, deviation = rows.mean(0), rows.std(0) + 0.01
    inputs, targets = torch.from_numpy((rows - mean) / deviation), torch.from_numpy(labels)
    layers = [nn.Linear(*sizes) for sizes in itertools.pairwise((rows.shape[1], width, width, classes))]
    network = nn.Sequential(layers[0], nn.ReLU(), layers[1], nn.ReLU(), layers[2])
    optimizer = torch.optim.AdamW(network.parameters(), weight_decay=0.3)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 5e-3, total_steps=_STEPS)
    for _ in range(_STEPS):
        chosen = torch.randint(len(inputs), (_BATCH,))
        noisy = inputs[chosen] + noise * torch.randn(_BATCH, inputs.shape[1])
        optimizer.zero_grad()
        nn.functional.cross_entropy(network(noisy), targets[chosen]).backward()
        optimizer.step()
        schedule.step()
    weights = {"mean": mean, "deviation": deviation}
    for number, layer in enumerate(layers):
        weights |= {f"layer{number}": layer.weight.detach().numpy().T, f"bias{number}": layer.bias.detach().numpy()}
    return {name: array.astype(np.float16) for name, array in weights.items()}
