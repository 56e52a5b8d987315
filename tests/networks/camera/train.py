"""Trains the network behind the `camera` label, and writes its weights.

python -m tests.networks.camera.train VIDEOS

VIDEOS is a folder of any real videos, over which camera moves are composed. Those that videos.json labels are used as
they are, and show the network where a name ends, such as how much sway is still static. A video that one of the
package's lists gives a non-commercial licence, or no pinned address, is skipped.
"""

import argparse
import itertools
import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np

from curation.errors import CannotDecode
from curation.scorers.motion import _camera_label
from curation.scorers.motion._camera_label import WEIGHTS, features
from curation.scorers.motion.camera import LABELS
from curation.scorers.motion.coarse_flow import grey_frames
from curation.scorers.motion.path import Step
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from curation.weights.packaged import file_sha256
from tests.curation.inspected import small_frames
from tests.networks.camera._moves import random_move
from tests.networks.camera._scene import Scene, Shot
from tests.networks.camera.path import SHORT_SIDE_PX, path_at_2_fps
from tests.networks.videos import LISTS, may_train_on

Example = tuple[list[Step], np.ndarray, str]
"""The steps of a clip, their lengths in seconds, and its label."""

_FPS = 2.0
_READ_FRAMES = 12  # from the start of each video
_READ_SHORT_SIDE_PX = 192
_MIN_CONTRAST = 12  # grey levels; less is a black frame or a card
_FIXED_FRACTION = 0.7  # of the steps of a fixed camera; in the others a subject may hide the scene
_FIXED_VOTES, _FIXED_STEP = 0.2, 0.001  # of a pair of frames whose camera surely stands still
_BATCH, _STEPS = 128, 600
_WIDTH, _NOISE = 64, 0.5
_REAL_WEIGHT = 8  # times that a labelled clip counts
_COPIES = 2
_MAX_FAILING = 0.25  # fraction of a clip's steps
_WRONG = 0.7  # of the failing steps; the others are unknown
_FAILED_VOTES = (1, 0.7, 0.4, 0.4, 1)  # factors on `Step.votes`
_MAX_JITTER = 0.002  # of the short side


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("videos", type=Path, help="folder with the videos")
    parser.add_argument("-o", "--output", type=Path, default=WEIGHTS, help="file for the weights")
    parser.add_argument("--examples", type=int, default=2000, help="clips to compose")
    parser.add_argument("--labels", type=Path, default=LISTS["camera"], help="another list than videos.json")
    options = parser.parse_args()
    labelled = {video["sha256"]: video["clips"] for video in json.loads(options.labels.read_text())}
    listed = (video for file in (options.labels, *LISTS.values()) for video in json.loads(file.read_text()))
    barred = {video["sha256"] for video in listed if not may_train_on(video)}
    shots, real = list[Shot](), list[Example]()
    for path in sorted(filter(Path.is_file, options.videos.iterdir()), key=file_sha256):
        try:
            if file_sha256(path) in barred:
                print(f"skipped: {path} has a non-commercial licence or no pinned address")
            elif clips := labelled.get(file_sha256(path)):
                real += _labelled_clips(path, clips)
            else:
                shots += shots_of(_read(path))
        except CannotDecode as error:
            print(f"skipped: {error}")
    if not shots:
        sys.exit(f"{options.videos}: no usable video without labels in this folder")
    print(f"read {len(shots)} shots and {len(real)} labelled clips", flush=True)
    examples = []
    for seed in range(options.examples):
        examples.append(composed(shots, np.random.default_rng(seed)))
        if len(examples) % 100 == 0 or len(examples) == options.examples:
            print(f"composed {len(examples)} of {options.examples} clips", flush=True)
    np.savez(options.output, **trained(examples, real))  # type: ignore[arg-type]
    print(f"weights are in {options.output}")


def fit(
    rows: np.ndarray, labels: np.ndarray, classes: int, *, width: int, noise: float, seed: int = 0
) -> _camera_label.Weights:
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


def trained(examples: Sequence[Example], real: list[Example], seed: int = 0) -> _camera_label.Weights:
    """From composed and from labelled clips."""
    rows, labels = table(with_failures(examples, np.random.default_rng(0)) + real * _REAL_WEIGHT)
    return fit(rows, labels, len(LABELS), width=_WIDTH, noise=_NOISE, seed=seed)


def shots_of(frames: np.ndarray) -> list[Shot]:
    """All the grey frames if their camera is fixed, so that real subjects move in them; else the middle one."""
    if frames[len(frames) // 2].std() < _MIN_CONTRAST:
        return []
    steps = map(_step, itertools.pairwise(frames))
    fixed = [step.votes[2] >= _FIXED_VOTES and np.abs(step.camera).max() < _FIXED_STEP for step in steps]
    if fixed and np.mean(fixed) >= _FIXED_FRACTION:
        return [frames]
    return [frames[len(frames) // 2, None]]


def composed(shots: Sequence[Shot], rng: np.random.Generator) -> Example:
    """What the tracker measures of a random move over a random scene, and the move's label."""
    move = random_move(rng)
    steps = [_step(pair) for pair in Scene(shots, rng).pairs(move)]
    return steps, np.full(len(steps), 1 / _FPS), move.label


def with_failures(examples: Sequence[Example], rng: np.random.Generator) -> list[Example]:
    """The examples, and copies as harder footage would give them: fewer tracks, and some steps wrong or unknown."""
    others = [step for steps, _, _ in examples for step in steps]
    copies = list(examples)
    for steps, gaps_s, label in list(examples) * _COPIES:
        tracked = np.array([1, *[rng.uniform(0.3, 1)] * 4])
        failing, jitter = rng.uniform(0, _MAX_FAILING), rng.choice([0, rng.uniform(0, _MAX_JITTER)])
        changed = []
        for step in steps:
            camera, votes = step.camera + rng.normal(0, jitter, 4), step.votes * tracked
            if rng.random() < failing:
                camera = others[rng.integers(len(others))].camera if rng.random() < _WRONG else np.full(4, np.nan)
                votes = votes * _FAILED_VOTES
            changed.append(step._replace(camera=camera, votes=votes))
        copies.append((changed, gaps_s, label))
    return copies


def table(examples: Sequence[Example]) -> tuple[np.ndarray, np.ndarray]:
    """Rows of features, and their positions in `LABELS`."""
    rows = [features(steps, gaps_s) for steps, gaps_s, _ in examples]
    return np.stack(rows), np.array([LABELS.index(label) for _, _, label in examples])


def _labelled_clips(path: Path, clips: list[tuple[int, int, list[str]]]) -> Iterator[Example]:
    """Each with its first label."""
    info = probe(path)
    grid = FilmFrames(info).grid_numbers(_FPS)
    for first, end, labels in clips:
        if labels:
            numbers = grid[(first <= grid) & (grid < end)]
            small = small_frames(info, numbers, SHORT_SIDE_PX)
            yield *path_at_2_fps(small, info.times_s[numbers]).half_seconds(), labels[0]


def _step(pair: tuple[np.ndarray, np.ndarray]) -> Step:
    (step,), _ = path_at_2_fps(np.stack(pair), np.arange(2) / _FPS).half_seconds()
    return step


def _read(path: Path) -> np.ndarray:
    info = probe(path)
    small = small_frames(info, FilmFrames(info).grid_numbers(_FPS)[:_READ_FRAMES], _READ_SHORT_SIDE_PX)
    return np.stack(grey_frames(small, _READ_SHORT_SIDE_PX))


if __name__ == "__main__":
    main()
