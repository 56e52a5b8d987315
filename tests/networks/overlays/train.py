"""Trains the overlay network or the face detector, and writes its weights.

    python -m tests.networks.overlays.train overlays VIDEOS WORK
    python -m tests.networks.overlays.train faces VIDEOS WORK --yunet face_detection_yunet_2023mar.onnx

VIDEOS holds the videos of videos.json, under any names; `python -m tests.networks.videos overlays VIDEOS`
downloads them. WORK gets their decoded frames and a checkpoint, from which the same command resumes.

The fonts are those of Debian's fonts-noto-core, fonts-noto-cjk, fonts-noto-color-emoji,
fonts-dejavu-core, fonts-liberation, fonts-roboto-unhinted, fonts-comic-neue, fonts-lobster, fonts-league-spartan,
fonts-dancingscript, fonts-open-sans, fonts-bebas-neue, fonts-kaushanscript, fonts-lato, fonts-inter, fonts-quicksand,
fonts-humor-sans, fonts-leckerli-one, fonts-kristi, fonts-cabinsketch, fonts-play, fonts-font-awesome and
fonts-materialdesignicons-webfont.
"""

import argparse
import sys
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

import cv2
import numpy as np
import torch
from torch import nn
from torch.nn import functional

from curation.scorers.overlays import _face_network, _network
from curation.scorers.overlays._planes import SIGNED_PLANES
from tests.networks.overlays.compose import Composer, Example
from tests.networks.overlays.faces import Mosaics, boxed_frames, labelled_frames
from tests.networks.overlays.footage import VIDEOS, Shot, read_shots, training_videos
from tests.networks.overlays.torch_network import TorchNetwork, centred, centred_bytes, fold_patch_norm
from tests.networks.videos import find_files

_BATCH, _MOSAICS = 8, 4
_ANIMATED_REPEATS = 3  # so that about a quarter of the faces are cartoons
_WAITING = 100  # examples of a size, so that a batch is from different scenes
_MOST_USES = 3  # an example that stays hard may have a wrong label
_WORST_CELLS = 24
_KINDS_WEIGHT = 1.2
_RATE, _WARM_UP_STEPS, _DECAY_FRACTION = 4e-3, 40, 0.6
_FINE_TUNING = 0.08  # of that rate
_CHECKPOINT_STEPS = 1000


class Overlays:
    """The overlay network's task. Each example is used once, and again while it is among the harder ones."""

    steps, weights = 16000, _network.WEIGHTS

    def __init__(self, videos: Sequence[Sequence[Shot]], options: argparse.Namespace, seed: int) -> None:
        self.network = TorchNetwork(_network.LAYERS, head="masks", start=_start(options))
        self._shots = [shot for shots in videos for shot in shots]
        self._fonts = options.fonts
        self.reseed(seed)

    def reseed(self, seed: int) -> None:
        """Start a new stream of examples."""
        self._composer = Composer(self._shots, self._fonts, seed)
        self._random = Random(seed)
        self._waiting: dict[tuple[int, ...], list[Example]] = defaultdict(list)

    def loss(self) -> torch.Tensor:
        """Of the next batch."""
        batch = self._batch()
        planes, mask, kinds = (
            torch.from_numpy(np.stack([getattr(each, name) for each in batch])) for name in ("planes", "mask", "kinds")
        )
        place = torch.from_numpy(_network.places(*planes.shape[1:3]))
        mask_odds, kind_odds = _network.forward(self.network, centred_bytes(planes), place)
        loss = _mask_loss(mask_odds[:, 0], mask) + _KINDS_WEIGHT * _cross_entropy(kind_odds.flatten(1), kinds).mean(1)
        harder = (batch[number] for number in loss.topk(len(batch) // 2).indices.tolist())
        self._waiting[batch[0].planes.shape] += [example for example in harder if example.uses < _MOST_USES]
        return loss.mean()

    def _batch(self) -> list[Example]:
        while len(fullest := max(self._waiting.values(), key=len, default=[])) < _WAITING:
            for example in self._composer.examples():
                self._waiting[example.planes.shape].append(example)
        return [_augmented(fullest.pop(self._random.randrange(len(fullest))), self._random) for _ in range(_BATCH)]


class Faces:
    """The face detector's task."""

    steps, weights = 14000, _face_network.WEIGHTS

    def __init__(self, videos: Sequence[Sequence[Shot]], options: argparse.Namespace, seed: int) -> None:
        self.network = TorchNetwork(_face_network.LAYERS, head="faces", start=_start(options))
        files = find_files(training_videos(), options.videos)
        filmed = [shots for shots, video in zip(videos, files.values(), strict=True) if "faces" not in video]
        animated = [frame for path, video in files.items() if "faces" in video for frame in boxed_frames(path, video)]
        self._frames = labelled_frames(filmed, options.yunet, options.work / "faces.pickle")
        self._frames += _ANIMATED_REPEATS * animated
        self.reseed(seed)

    def reseed(self, seed: int) -> None:
        """Start a new stream of examples."""
        self._mosaics = Mosaics(self._frames, seed)

    def loss(self) -> torch.Tensor:
        """Of the next batch."""
        examples = [self._mosaics.example() for _ in range(_MOSAICS)]
        images, targets = (torch.from_numpy(np.stack(part)) for part in zip(*examples, strict=True))
        found = _face_network.forward(self.network, centred(images))
        known = ~targets[:, 1:].isnan()
        box_error: torch.Tensor = ((found[:, 1:] - targets[:, 1:].nan_to_num()).abs() * known).sum() / (known.sum() + 1)
        return _mask_loss(found[:, 0], targets[:, 0]).mean() + box_error


def _start(options: argparse.Namespace) -> Path | None:
    """Return the weights to fine-tune. The options of a released program lack that key."""
    return getattr(options, "start", None)


def _augmented(example: Example, random: Random) -> Example:
    """Perhaps mirrored, perhaps as a negative image."""
    planes, mask = example.planes, example.mask
    if random.random() < (0.8 if example.uses else 0.25):
        planes, mask = cv2.flip(planes, 1), mask[:, ::-1]
    if random.random() < 0.07:
        planes = planes.copy()
        planes[..., :SIGNED_PLANES] ^= 255
    return Example(planes, mask, example.kinds, example.uses + 1)


def _cross_entropy(odds: torch.Tensor, target: torch.Tensor) -> torch.Tensor:
    return functional.binary_cross_entropy_with_logits(odds, target.nan_to_num(), reduction="none") * ~target.isnan()


def _mask_loss(odds: torch.Tensor, target: torch.Tensor) -> torch.Tensor:
    """A small logo matters as much as a large title, and one false patch spoils a clip. The mean sees neither."""
    loss = _cross_entropy(odds, target).flatten(1)
    inside = (target == 1).flatten(1)
    missed = (loss * inside).sum(1) / (inside.sum(1) + 4)
    worst_false = (loss * ~inside).topk(_WORST_CELLS).values.mean(1)
    return 4 * loss.mean(1) + 0.5 * missed + 0.5 * worst_false


def _read_videos(folder: Path, cache: Path) -> list[list[Shot]]:
    videos = []
    for shots in read_shots(folder, cache):
        videos.append(shots)
        if len(videos) % 100 == 0:
            print(f"read {len(videos)} videos", flush=True)
    if not any(shot.is_clean for shots in videos for shot in shots):
        sys.exit(f"{folder} has no clean video of those that {VIDEOS} lists")
    return videos


def _rate(step: int, steps: int) -> float:
    return _RATE * min(1, step / _WARM_UP_STEPS, (steps + 1 - step) / (_DECAY_FRACTION * steps))


def _train_step(task: Overlays | Faces, optimizers: Sequence[torch.optim.Optimizer], rate: float) -> float:
    """Return the loss of the batch."""
    loss = task.loss()
    torch.autograd.backward(loss)
    nn.utils.clip_grad_norm_(task.network.parameters(), 2)
    for optimizer in optimizers:
        optimizer.param_groups[0]["lr"] = rate
        optimizer.step()
        optimizer.zero_grad()
    return loss.item()


def train(options: argparse.Namespace) -> None:
    """Resumes from the checkpoint, if there is one."""
    checkpoint = options.work / f"{options.network}.pt"
    saved: list[Any] = torch.load(checkpoint) if checkpoint.exists() else [0]
    step, *states = saved
    if states and "layers.patches.norm.weight" in states[0]:
        fold_patch_norm(states[0], _network.LAYERS["patches"])
        del states[-1]  # AdamW has other parameters now, and starts anew
    torch.set_num_threads(1)  # sums, and so the weights, depend on the number of threads
    torch.manual_seed(0)
    videos = _read_videos(options.videos, options.work / "shots")
    task = (Faces if options.network == "faces" else Overlays)(videos, options, seed=step)
    steps, output, optimizers = options.steps or task.steps, options.output or task.weights, task.network.optimizers()
    parts: list[nn.Module | torch.optim.Optimizer] = [task.network, *optimizers]
    for part, state in zip(parts, states, strict=False):
        part.load_state_dict(state)
    factor = _FINE_TUNING if _start(options) else 1
    deadline = time.monotonic() + 60 * options.minutes
    while step < steps and time.monotonic() < deadline:
        numbers = range(step + 1, min(step + _CHECKPOINT_STEPS, steps) + 1)
        losses = [_train_step(task, optimizers, factor * _rate(number, steps)) for number in numbers]
        step = numbers[-1]
        torch.save([step, *(part.state_dict() for part in parts)], checkpoint.with_suffix(".part"))
        checkpoint.with_suffix(".part").replace(checkpoint)
        print(f"step {step} of {steps}, loss {np.mean(losses):.3f}", flush=True)
        task.reseed(step)  # as a run does that resumes here, so that both give the same weights
    task.network.save_weights(output)
    print(f"the weights of step {step} are in {output}")


def main() -> None:
    """The command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("network", choices=("overlays", "faces"))
    parser.add_argument("videos", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--yunet", type=Path, help="the model that labels faces")
    parser.add_argument("--fonts", type=Path, default=Path("/usr/share/fonts"))
    parser.add_argument("-o", "--output", type=Path, help="default: the weights in the package")
    parser.add_argument("--start", type=Path, help="fine-tune these weights, instead of training from scratch")
    parser.add_argument("--steps", type=int, help=f"default: {Overlays.steps} and {Faces.steps}")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="then stop at the next checkpoint")
    options = parser.parse_args()
    if options.network == "faces" and not options.yunet:
        parser.error("faces needs --yunet")
    train(options)


if __name__ == "__main__":
    main()
