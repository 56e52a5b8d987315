"""Teaches the networks that find cuts, and writes their weights.

python -m tests.networks.cuts.train FILMS      # about an hour on one core

FILMS is a folder with the films that tests/networks/cuts/films.json lists, under whatever names.

A regression on the training videos joins the two networks' outputs. It trusts the second too much for unseen videos, so
constants correct it. They and those of `_passes.py` come from the tuning videos of `cuts --dataset validation`,
`cut_sweep` and `single_shots`.
"""

import argparse
import sys
from collections.abc import Callable
from pathlib import Path

import numpy as np
import torch
from torch import nn
from torch.nn import functional

from curation.cuts.cascade import judge, verify
from curation.cuts.cascade.evidence import COUNT
from tests.networks.cuts.examples import Example, Examples
from tests.networks.cuts.films import FILMS, read
from tests.networks.cuts.networks import First, Second, Weights

_FINE_TUNING = 0.2  # of the learning rates
_TESTED = 20  # one example in so many is not learned from, but tells how well it goes
_EASY, _EASY_KEPT = 0.97, 0.25  # of the hard cuts above this probability, the second network sees this fraction
_UNKNOWN_FILMS = np.array([0.25, -0.65, -1.4, 0.1])  # corrects the regression for unseen videos; from the tuning videos


def main() -> None:
    """Read films, compose others from them, learn."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("films", type=Path, help="folder with the videos")
    parser.add_argument("-o", "--output", type=Path, default=judge.WEIGHTS.parent, help="folder for the weights")
    parser.add_argument("--examples", type=int, default=6000, help="videos of 256 frames to compose (1 MB each)")
    parser.add_argument("--epochs", type=int, default=10)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument(
        "--start", type=Path, help="fine-tune the weights in this folder, instead of training from scratch"
    )
    parser.add_argument("--calibrate", action="store_true", help="keep both networks; only learn how far to trust them")
    options = parser.parse_args()
    films = []
    for film, left in read(options.films):
        films.append(film)
        _tell(f"reading videos: {left} to go", left == 0)
    if not films:
        sys.exit(f"{options.films}: none of the videos that {FILMS} lists is in this folder")
    torch.set_num_threads(1)  # sums, and so the weights, depend on the number of threads
    torch.manual_seed(options.seed)
    maker, examples = Examples(films), list[Example]()
    if options.calibrate:
        second = _read_weights(verify.WEIGHTS)
        second["calibration"] = calibrated(list(maker.filmed()), judge.published(), second)
        np.savez(options.output / verify.WEIGHTS.name, **second)  # type: ignore[arg-type]
        return
    for example in maker.composed(options.examples, options.seed):
        examples.append(example)
        _tell(f"composing videos: {len(examples)} of {options.examples}", len(examples) == options.examples)
    examples += maker.filmed()
    if options.start:
        first, earlier = (_read_weights(options.start / each.WEIGHTS.name) for each in (judge, verify))
    else:
        first, earlier = learn_first(examples, options.epochs), None
    # The second network learns from the first one's errors, so that one gets the rest of its training afterwards.
    second = learn_second(examples, judge.Judge(first), options.epochs, start=earlier)
    first = learn_first(examples, options.epochs, start=first, rate_factor=_FINE_TUNING if options.start else 1)
    np.savez(options.output / judge.WEIGHTS.name, **first)  # type: ignore[arg-type]
    second["calibration"] = calibrated(list(maker.filmed()), judge.Judge(first), second)
    np.savez(options.output / verify.WEIGHTS.name, **second)  # type: ignore[arg-type]
    print(f"weights are in {options.output}")


def _read_weights(path: Path) -> Weights:
    with np.load(path) as weights:
        return dict(weights)


def learn_first(examples: list[Example], epochs: int, start: Weights | None = None, rate_factor: float = 1) -> Weights:
    """What each frame is, by its evidence and that of those around it. `start` are weights to continue from."""
    rows = torch.from_numpy(np.stack([each.evidence for each in examples]))
    labels = torch.from_numpy(np.stack([each.labels for each in examples])).long()
    some = rows[::8].reshape(-1, COUNT).float()
    network = First(some.mean(0), some.std(0) + 0.02)
    if start:
        network.load(start)

    def loss(chosen: np.ndarray) -> torch.Tensor:
        return functional.cross_entropy(network(rows[chosen].float()), labels[chosen], ignore_index=-1)

    _learn("first network", network, loss, len(examples), epochs, batch=32, rate=4e-3 * rate_factor)
    return network.weights()


def learn_second(examples: list[Example], proposer: judge.Judge, epochs: int, start: Weights | None = None) -> Weights:
    """Whether what the first network proposes is a transition, by its pictures. `start` are weights to fine-tune."""
    rng = np.random.default_rng(0)
    samples = []
    for example in examples:
        for found, pictures, is_right in example.proposed(proposer):
            is_easy = is_right and found.kind == "hard" and found.probability > _EASY
            if not is_easy or rng.random() < _EASY_KEPT:
                samples.append((pictures, is_right))
        # The first network is rarely wrong on its own training examples, so its errors alone are too few.
        samples += [(pictures, False) for pictures in example.decoys(rng)]
    seen = np.stack([pictures for pictures, _ in samples])
    right = torch.tensor([is_right for _, is_right in samples], dtype=torch.float32)
    network = Second()
    if start:
        network.load(start)

    def loss(chosen: np.ndarray) -> torch.Tensor:
        forwards, mirrored = rng.choice([1, -1], 2) if network.training else (1, 1)  # a transition stays one
        planes = (each[:, :, ::mirrored] for each in verify.planes(seen[chosen][:, ::forwards]))
        odds = network(*(torch.from_numpy(np.ascontiguousarray(each)).permute(0, 3, 1, 2) for each in planes))
        return functional.binary_cross_entropy_with_logits(odds, right[chosen])

    _learn("second network", network, loss, len(seen), epochs, batch=64, rate=3e-3 * (_FINE_TUNING if start else 1))
    return network.weights()


def calibrated(examples: list[Example], proposer: judge.Judge, weights: Weights) -> np.ndarray:
    """What the odds of both networks weigh, so that of all that is found with 0.8 four in five are transitions.

    By logistic regression, on films as they are. The networks know these films; how much too sure that makes them
    was measured on videos that they have not seen.
    """
    verifier = verify.Verifier(weights)
    proposed = [found for example in examples for found in example.proposed(proposer)]
    transitions, seen, right = (list(each) for each in zip(*proposed, strict=True))
    inputs, known = verify.inputs(transitions, verifier.odds(np.stack(seen))), np.array(right, float)
    found = np.zeros(inputs.shape[1])
    for _ in range(50):  # Newton's method; the slight pull towards 0 keeps it finite
        shares = 1 / (1 + np.exp(-inputs @ found))
        curvature = (inputs.T * shares * (1 - shares)) @ inputs + 0.3 * np.eye(len(found))
        found -= np.linalg.solve(curvature, inputs.T @ (shares - known) + 0.3 * found)
    return found + _UNKNOWN_FILMS


def _learn(
    name: str,
    network: nn.Module,
    loss: Callable[[np.ndarray], torch.Tensor],
    count: int,
    epochs: int,
    *,
    batch: int,
    rate: float,
) -> None:
    """So many passes over `count` examples, of which some only tell how well it does."""
    order = np.random.default_rng(0).permutation(count)
    test, train = order[: count // _TESTED], order[count // _TESTED :]
    batch = min(batch, len(train))
    steps = len(train) // batch
    optimizer = torch.optim.AdamW(network.parameters(), weight_decay=0.02)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, rate, total_steps=epochs * steps)
    for epoch in range(1, epochs + 1):
        network.train()
        for chosen in np.split(np.random.default_rng(epoch).permutation(train)[: steps * batch], steps):
            optimizer.zero_grad()
            loss(chosen).backward()
            optimizer.step()
            schedule.step()
        network.eval()
        with torch.inference_mode():
            tested = np.mean([loss(chosen).item() for chosen in np.array_split(test, max(1, len(test) // batch))])
        _tell(f"{name}: epoch {epoch} of {epochs}, loss {tested:.4f}", True)


def _tell(line: str, done: bool) -> None:
    """Progress, in place on a terminal."""
    if done or sys.stdout.isatty():
        print(f"\r{line}", end="\n" if done else "", flush=True)


if __name__ == "__main__":
    main()
