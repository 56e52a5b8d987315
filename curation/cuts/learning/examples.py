"""What the networks learn from: films that a program puts together out of real shots, and real edited films, each
framed and lit anew every time it is shown.
"""

import multiprocessing
import os
from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from curation.cuts.cascade.evidence import evidence
from curation.cuts.cascade.judge import Judge, Transition
from curation.cuts.cascade.verify import pictures
from curation.cuts.cut import Kind
from curation.cuts.learning.compose import EVERY, compose, thumbs_of
from curation.cuts.learning.films import Film
from curation.cuts.learning.footage import Footage

FRAMES = 256  # of an example
_EDITED_SHARE = 0.35  # of examples are parts of real edited films
_NEAR = 4  # frames around a transition: what is proposed there, and does not meet it, is neither true nor false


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
        with multiprocessing.get_context("fork").Pool(os.cpu_count()) as pool:  # which shares the pictures
            yield from pool.imap(_make, [(seed, number) for number in range(count)])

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
            return _part(film, thumbs_of(footage.quote(film.pictures[first : first + FRAMES])), first)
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
    """Whether what was found is the real transition: as tests/benchmarks/cut_scoring.py counts."""
    point = start if kind == "hard" else (start + end) / 2
    return abs(point - first) <= 1 if real == "hard" else first <= point <= stop
