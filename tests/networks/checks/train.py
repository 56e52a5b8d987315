"""Fits the heads of curation/scorers/checks.npz, in a few minutes on a CPU.

    python -m tests.networks.checks.train FOLDER HEADS.npz

FOLDER holds the videos of videos.json. Those with `upright_s` show people who lie down, and close views. The labels of
the others are in the tuning part of the benchmark of clean clips. Each head is a logistic regression on CLIP's
embeddings of their frames, and of copies with a constructed flaw. The figures that it prints are from cross-validation,
in which whole repositories are held out.
"""

import argparse
import json
import zlib
from collections.abc import Sequence
from pathlib import Path

import numpy as np
from scipy.optimize import minimize
from scipy.special import expit

from curation.scorers.checks import COLUMNS
from curation.weights.implementations import CHECK_MODEL
from curation.weights.registry import Choice, load
from tests.benchmarks.clean_clips import clean
from tests.benchmarks.clean_clips.clean_labels import find_videos
from tests.networks.checks.examples import Example, constructed, real_examples, repository, upright_examples
from tests.networks.videos import LISTS, find_files

_DECAY = 2e-5
_FOLDS = 5
_LIMITS = (0.5, 0.7, 0.8, 0.9, 0.95)


def fit(vectors: np.ndarray, truth: np.ndarray) -> np.ndarray:
    """Return the weights and the bias. Both answers count equally."""
    shares = np.where(truth, 0.5 / truth.sum(), 0.5 / (~truth).sum())

    def loss(head: np.ndarray) -> tuple[float, np.ndarray]:
        logits = vectors @ head[:-1] + head[-1]
        errors = shares * (expit(logits) - truth)
        value = shares @ (np.logaddexp(0, logits) - truth * logits) + _DECAY / 2 * head[:-1] @ head[:-1]
        return value, np.append(errors @ vectors + _DECAY * head[:-1], errors.sum())

    return np.asarray(minimize(loss, np.zeros(vectors.shape[1] + 1), jac=True, method="L-BFGS-B").x, np.float32)


def held_out(vectors: np.ndarray, truth: np.ndarray, examples: Sequence[Example]) -> np.ndarray:
    """Return each example's probability by a head that has seen nothing of its repository."""
    folds = np.array([zlib.crc32(repository(each.video).encode()) % _FOLDS for each in examples])
    found = np.zeros(len(truth))
    for fold in range(_FOLDS):
        head = fit(vectors[folds != fold], truth[folds != fold])
        found[folds == fold] = expit(vectors[folds == fold] @ head[:-1] + head[-1])
    return found


def train(name: str, vectors: np.ndarray, examples: Sequence[Example]) -> np.ndarray:
    """Return one head, and print how many held-out frames are above each limit."""
    vectors = vectors[[name in each.truth for each in examples]]
    examples = [each for each in examples if name in each.truth]
    truth, is_real = np.array([(each.truth[name], each.is_real) for each in examples]).T
    found = held_out(vectors, truth, examples)
    for kind, chosen in {"good": ~truth, "flawed": truth & is_real, "constructed": truth & ~is_real}.items():
        above = (f"{np.sum(found[chosen] > limit)} above {limit}" for limit in _LIMITS)
        print(f"{name}, {chosen.sum()} {kind} frames:", ", ".join(above))
    return fit(vectors, truth)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("heads", type=Path)
    options = parser.parse_args()
    videos = find_videos(options.folder, "tuning", lists=clean.LISTS)
    listed = json.loads(LISTS["checks"].read_text())
    allowed = {video["sha256"] for video in listed}
    videos = {path: video for path, video in videos.items() if video["sha256"] in allowed}
    real = [each for path, video in videos.items() for each in real_examples(path, video)]
    upright = find_files((video for video in listed if "upright_s" in video), options.folder)
    real += [each for path, video in upright.items() for each in upright_examples(str(path), video)]
    examples = [*real, *constructed(real, np.random.default_rng(0))]
    tower = load(Choice(CHECK_MODEL, CHECK_MODEL.weights)).tower
    vectors = tower.embed_images([np.asarray(each.image) for each in examples]).astype(np.float16).astype(float)
    np.savez(options.heads, **{name: train(name, vectors, examples) for name in COLUMNS})


if __name__ == "__main__":
    main()
