"""What the networks learn from: films that a program puts together out of real shots, and real edited films, each
framed and lit anew every time it is shown.
"""

import multiprocessing
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from curation.cuts.cascade.evidence import evidence
from curation.cuts.cascade.judge import Judge, Transition
from curation.cuts.cascade.verify import pictures
from curation.cuts.cut import Kind
from curation.cuts.pairs import halved
from tests.networks.cuts._overlays import add_overlays
from tests.networks.cuts.compose import EVERY, compose, thumbs_of
from tests.networks.cuts.films import Film
from tests.networks.cuts.footage import Footage

FRAMES = 256  # of an example
_EDITED_SHARE = 0.2  # of examples are parts of real edited films
_NEAR = 4  # frames around a transition: what is proposed there, and does not meet it, is neither true nor false
_DECOYS, _DECOY_FRAMES = 3, (0, 2, 4, 8, 12, 18, 28, 44)
_DECOY_LEVELS = 5  # of mean change; a span with less is too easy


@dataclass(frozen=True)
class Example:
    """Consecutive frames, and what is known of them.

    Attributes:
        thumbs: (FRAMES, THUMB_BYTES).
        evidence: (FRAMES, COUNT) float16.
        labels: (FRAMES,) int8: 0 in a shot, 1 the first frame of a new one, 2 inside a gradual transition, -1 unknown.
        transitions: (kind, first mixed frame, first frame of the new shot).
    """

    thumbs: np.ndarray
    evidence: np.ndarray
    labels: np.ndarray
    transitions: list[tuple[Kind, int, int]]

    def proposed(self, judge: Judge) -> Iterator[tuple[Transition, np.ndarray, bool]]:
        """(transition, its pictures, whether it is one) of all that the first network proposes."""
        for found in judge.transitions_of(self.evidence.astype(np.float32)):
            right = any(_met(found.kind, found.start, found.end, *each) for each in self.transitions)
            if right or not self.labels[max(0, found.start - _NEAR) : found.end + _NEAR].any():
                yield found, pictures(self.thumbs, found.start, found.end), right

    def decoys(self, rng: np.random.Generator) -> Iterator[np.ndarray]:
        """Yield the pictures of the spans that change most inside the shots, for a few random lengths."""
        small = halved(self.thumbs).astype(np.int16)
        for length in rng.choice(_DECOY_FRAMES, _DECOYS, replace=False).tolist():
            change = np.abs(small[length + 1 :] - small[: -length - 1]).mean(axis=(1, 2))
            around = sliding_window_view(np.pad(self.labels, _NEAR), length + 2 + 2 * _NEAR)
            change[around.any(axis=1)] = 0
            if change.max() > _DECOY_LEVELS:
                start = int(change.argmax()) + 1
                yield pictures(self.thumbs, start, start + length)


class Examples:
    """Makes examples of films on every core."""

    def __init__(self, films: list[Film]) -> None:
        self._films = films
        self._shots = [shot for film in films for shot in film.shots()]
        self._edited = [film for film in films if film.transitions]

    def composed(self, count: int, seed: int) -> Iterator[Example]:
        """So many new ones."""
        global _maker
        _maker = self
        with ProcessPoolExecutor(mp_context=multiprocessing.get_context("fork")) as pool:  # which shares the pictures
            yield from pool.map(_make, [(seed, number) for number in range(count)])

    def filmed(self) -> Iterator[Example]:
        """The films as they are, each frame twice."""
        for film in self._films:
            for first in range(0, len(film.thumbs), FRAMES // 2):
                yield _part(film, film.thumbs[first : first + FRAMES], first)

    def make(self, rng: np.random.Generator) -> Example:
        """One that was not there before."""
        footage = Footage(self._shots, rng)
        if rng.random() < _EDITED_SHARE and self._edited:
            film = self._edited[rng.integers(len(self._edited))].sampled(int(rng.choice(EVERY)))
            _, at, _ = film.transitions[rng.integers(len(film.transitions))]
            first = max(0, min(at - int(rng.integers(10, FRAMES - 10)), len(film.thumbs) - FRAMES))
            quoted = footage.quote(film.pictures[first : first + FRAMES])
            if rng.random() < 0.35:
                add_overlays(quoted, rng)
            return _part(film, thumbs_of(quoted), first)
        composed = compose(footage, FRAMES)
        labels = np.zeros(FRAMES, np.int8)
        for kind, start, end in composed.transitions:
            labels[start : end + (kind == "hard")] = 1 if kind == "hard" else 2
        return Example(composed.thumbs, _rows(composed.thumbs), labels, composed.transitions)


_maker: Examples  # of the processes that `composed` forks


def _make(which: tuple[int, int]) -> Example:
    return _maker.make(np.random.default_rng(which))


def _part(film: Film, thumbs: np.ndarray, first: int) -> Example:
    """Frames of a real film from `first` on; what is missing at its end is unknown."""
    short = FRAMES - len(thumbs)
    thumbs = np.concatenate([thumbs, thumbs[-1:].repeat(short, 0)])
    labels = np.pad(film.labels()[first : first + FRAMES], (0, short), constant_values=-1)
    transitions = [
        (kind, start - first, end - first)
        for kind, start, end in film.transitions
        if start < first + FRAMES and end >= first
    ]
    return Example(thumbs, _rows(thumbs), labels, transitions)


def _rows(thumbs: np.ndarray) -> np.ndarray:
    return evidence(thumbs).astype(np.float16)


def _met(kind: Kind, start: int, end: int, real: Kind, first: int, stop: int) -> bool:
    """Whether what was found is the real transition: as tests/benchmarks/shot_detection/cut_scoring.py counts."""
    point = start if kind == "hard" else (start + end) / 2
    return abs(point - first) <= 1 if real == "hard" else first <= point <= stop
