"""Trains the overlay network and writes its weights.

    python -m curation.scorers.overlays.learning.train VIDEOS WORK --yunet face_detection_yunet_2023mar.onnx

VIDEOS holds the videos of videos.json, under any names. WORK gets their decoded frames and a checkpoint, from which the
same command resumes. The fonts are those of Debian's fonts-noto-core, fonts-noto-cjk, fonts-noto-color-emoji,
fonts-dejavu-core, fonts-liberation, fonts-roboto-unhinted, fonts-comic-neue, fonts-lobster, fonts-league-spartan,
fonts-dancingscript and fonts-font-awesome.
"""

import argparse
import sys
import time
from collections import defaultdict, deque
from collections.abc import Iterator
from pathlib import Path
from random import Random

import cv2
import numpy as np
import torch
from torch import nn
from torch.nn import functional

from curation.scorers.overlays import _network
from curation.scorers.overlays._planes import SIGNED_PLANES
from curation.scorers.overlays.learning.compose import Composer, Example
from curation.scorers.overlays.learning.footage import VIDEOS, read_shots

_BATCH = 8
_FIRST_SCENES = 100
_NEW_SCENES = 2  # a step; composing one costs about as much as learning from a frame
_REMEMBERED = 1200  # examples of each size
_RATE, _WARM_UP_STEPS, _DECAY_FRACTION = 4e-3, 40, 0.6
_MOMENTUM, _WEIGHT_DECAY = 0.9, 0.05
_LOSS_WEIGHTS = {"overlay": 1.0, "face": 0.4, "kinds": 0.3}
_CHECKPOINT_STEPS = 200


class Convolution(nn.Module):
    """A `Layer` with batch normalization. Its weight is a matrix, as Muon needs."""

    def __init__(self, layer: _network.Layer, *, normalized: bool) -> None:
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

    def _kernel(self) -> torch.Tensor:
        return self.weight.view(self._layer.outputs, self._layer.kernel, self._layer.kernel, -1).permute(0, 3, 1, 2)


class TorchNetwork(nn.Module):
    """The `Operations` of `_network.forward` in PyTorch."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.ModuleDict()
        for name, layer in _network.LAYERS.items():
            self.layers[name] = Convolution(layer, normalized=layer.hidden and name != "whole")
        nn.init.constant_(self.get_parameter("layers.masks.bias"), -3)  # most cells show nothing

    def forward(self, planes: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Log odds of masks and kinds from (N, H, W, PLANES) uint8."""
        x = planes.permute(0, 3, 1, 2).float().sub_(_network.INPUT_ZERO)
        masks, kinds = _network.forward(self, x, torch.from_numpy(_network.places(*x.shape[2:])))
        return masks, kinds.flatten(1)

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
        """As `_network.Network` reads them."""
        arrays = {}
        for name, layer in self.layers.items():
            assert isinstance(layer, Convolution)
            for part, values in zip(("weight", "bias"), layer.folded(), strict=True):
                arrays[f"{name}.{part}"] = values.detach().contiguous().half().numpy()
        np.savez_compressed(path, **arrays)  # type: ignore[arg-type]


def batches(composer: Composer, random: Random) -> Iterator[list[Example]]:
    """Each of one size. Examples are remembered and drawn again, mirrored or as negative images."""
    remembered: dict[tuple[int, ...], deque[Example]] = defaultdict(lambda: deque(maxlen=_REMEMBERED))
    scenes = _FIRST_SCENES
    while True:
        new = [example for _ in range(scenes) for example in composer.examples()]
        for example in new:
            remembered[example.planes.shape].append(example)
        scenes = _NEW_SCENES
        drawn = random.choices(remembered[random.choice(new).planes.shape], k=_BATCH)
        yield [_augmented(example, random) for example in drawn]


def _augmented(example: Example, random: Random) -> Example:
    planes, masks = example.planes, example.masks
    if random.random() < 0.4:
        planes, masks = cv2.flip(planes, 1), masks[..., ::-1]
    if random.random() < 0.1:
        planes, masks = planes.copy(), masks.copy()
        planes[..., :SIGNED_PLANES] ^= 255
        masks[1] = np.nan  # faces are not known in negative
    return Example(planes, masks, example.kinds)


def losses(network: TorchNetwork, batch: list[Example]) -> dict[str, torch.Tensor]:
    """Those of `_LOSS_WEIGHTS`."""
    planes, masks, kinds = (
        torch.from_numpy(np.stack([getattr(each, name) for each in batch])) for name in ("planes", "masks", "kinds")
    )
    mask_odds, kind_odds = network(planes)
    found = {name: _mask_loss(mask_odds[:, k], masks[:, k]) for k, name in enumerate(_network.MASKS)}
    return found | {"kinds": 4 * _cross_entropy(kind_odds, kinds).mean()}


def _cross_entropy(odds: torch.Tensor, target: torch.Tensor) -> torch.Tensor:
    return functional.binary_cross_entropy_with_logits(odds, target.nan_to_num(), reduction="none") * ~target.isnan()


def _mask_loss(odds: torch.Tensor, target: torch.Tensor) -> torch.Tensor:
    """A small logo matters as much as a large title, and one false patch spoils a clip. The mean sees neither."""
    loss = _cross_entropy(odds, target).flatten(1)
    inside = (target == 1).flatten(1)
    missed = (loss * inside).sum(1) / (inside.sum(1) + 4)
    worst_false = (loss * ~inside).topk(24).values.mean(1)
    return 4 * loss.mean() + 0.5 * missed.mean() + 0.5 * worst_false.mean()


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


def _optimizers(network: TorchNetwork) -> list[torch.optim.Optimizer]:
    hidden = [f"layers.{name}.weight" for name, layer in _network.LAYERS.items() if layer.hidden]
    others = [value for name, value in network.named_parameters() if name not in hidden]
    return [Muon(map(network.get_parameter, hidden), {}), torch.optim.AdamW(others, weight_decay=0, fused=True)]


def train(options: argparse.Namespace) -> None:
    """Resumes from the checkpoint, if there is one."""
    shots = []
    for count, found in enumerate(read_shots(options.videos, options.yunet, options.work / "shots"), 1):
        shots += found
        if count % 100 == 0:
            print(f"read {count} videos", flush=True)
    if not any(shot.is_clean for shot in shots):
        sys.exit(f"{options.videos} has no clean video of those that {VIDEOS} lists")
    torch.manual_seed(0)
    network, step, checkpoint = TorchNetwork(), 0, options.work / "checkpoint.pt"
    optimizers = _optimizers(network)
    parts: list[nn.Module | torch.optim.Optimizer] = [network, *optimizers]
    if checkpoint.exists():
        step, *states = torch.load(checkpoint)
        for part, state in zip(parts, states, strict=True):
            part.load_state_dict(state)
    source = batches(Composer(shots, options.fonts, seed=step), Random(step))
    deadline, recent = time.monotonic() + 60 * options.minutes, defaultdict[str, list[float]](list)
    while step < options.steps and time.monotonic() < deadline:
        step += 1
        rate = _RATE * min(1, step / _WARM_UP_STEPS, (options.steps + 1 - step) / (_DECAY_FRACTION * options.steps))
        measured = losses(network, next(source))
        torch.stack([_LOSS_WEIGHTS[name] * loss for name, loss in measured.items()]).sum().backward()
        nn.utils.clip_grad_norm_(network.parameters(), 2)
        for optimizer in optimizers:
            optimizer.param_groups[0]["lr"] = rate
            optimizer.step()
            optimizer.zero_grad()
        for name, loss in measured.items():
            recent[name].append(loss.item())
        if step % _CHECKPOINT_STEPS == 0 or step == options.steps or time.monotonic() >= deadline:
            torch.save([step, *(part.state_dict() for part in parts)], checkpoint.with_suffix(".part"))
            checkpoint.with_suffix(".part").replace(checkpoint)
            means = ", ".join(f"{name} {np.mean(recent.pop(name)):.3f}" for name in measured)
            print(f"step {step} of {options.steps}, loss: {means}", flush=True)
    network.save_weights(options.output)
    print(f"the weights of step {step} are in {options.output}")


def main() -> None:
    """The command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("videos", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--yunet", type=Path, required=True, help="the face detector that labels faces")
    parser.add_argument("--fonts", type=Path, default=Path("/usr/share/fonts"))
    parser.add_argument("-o", "--output", type=Path, default=_network.WEIGHTS)
    parser.add_argument("--steps", type=int, default=4150)
    parser.add_argument("--minutes", type=float, default=float("inf"), help="stop after so long, to resume later")
    train(parser.parse_args())


if __name__ == "__main__":
    main()
