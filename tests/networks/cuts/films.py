"""The films that the network learned from: where they come from, what is known of them, and how they are read."""

import json
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np

from curation.cuts.cut import Kind
from curation.cuts.pairs import thumb
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.networks.cuts.footage import Source, twice_a_thumb
from tests.networks.videos import LISTS, find_files, may_train_on

FILMS = LISTS["cuts"]
"""A list of films: `source` and `licence`, `sha256` of the file, its `transitions` as (kind, first mixed frame, first
frame of the new shot), and the stretches in `doubtful` of which people would say different things."""
_MOST_FRAMES = 3500  # of one film
_AROUND = 3  # frames beside a transition or a doubtful stretch that are left out
_SHORTEST = 24  # frames of a shot that is worth showing


@dataclass(frozen=True)
class Film:
    """What is kept of a film; arrays have a row for each frame."""

    name: str
    rate_fps: float
    thumbs: np.ndarray
    pictures: np.ndarray  # as `twice_a_thumb` gives them
    transitions: list[tuple[Kind, int, int]]
    doubtful: list[tuple[int, int]]

    def shots(self) -> Iterator[Source]:
        """Its stretches without a cut."""
        clear = np.ones(len(self.thumbs) + 2, bool)
        clear[[0, -1]] = False
        for first, stop in [(start, end) for _, start, end in self.transitions] + self.doubtful:
            clear[max(0, first - _AROUND) + 1 : stop + _AROUND + 1] = False
        for first, stop in np.flatnonzero(np.diff(clear.astype(np.int8))).reshape(-1, 2):
            if stop - first >= _SHORTEST:
                yield Source(self.name, self.pictures[first:stop], self.rate_fps)

    def sampled(self, every: int) -> Film:
        """One in so many of its frames. A dissolve that lies between two of them is a hard cut."""
        return replace(
            self,
            rate_fps=self.rate_fps / every,
            thumbs=self.thumbs[::every],
            pictures=self.pictures[::every],
            transitions=[
                ("hard" if -(-start // every) == -(-end // every) else kind, -(-start // every), -(-end // every))
                for kind, start, end in self.transitions
            ],
            doubtful=[(first // every, -(-stop // every)) for first, stop in self.doubtful],
        )

    def labels(self) -> np.ndarray:
        """(N,) int8: see `Examples` in train.py."""
        labels = np.zeros(len(self.thumbs), np.int8)
        for first, stop in self.doubtful:
            labels[max(0, first - _AROUND) : stop + _AROUND] = -1
        for kind, start, end in self.transitions:
            if kind == "hard":
                labels[start : start + 1] = 1
            else:  # nobody can say to the frame when a dissolve begins
                labels[max(0, start - _AROUND) : end + _AROUND] = -1
                labels[start + min(_AROUND, (end - start) // 3) : end - min(_AROUND, (end - start) // 3)] = 2
        return labels


def read(folder: Path) -> Iterator[tuple[Film, int]]:
    """Those of FILMS in a folder that may be trained on, under any name, and how many are still to come."""
    listed = sorted(json.loads(FILMS.read_text()), key=lambda film: film["sha256"])
    found = list(find_files(filter(may_train_on, listed), folder).items())
    with ProcessPoolExecutor() as pool:
        for number, film in enumerate(pool.map(_read, found), 1):
            yield film, len(found) - number


def _read(film: tuple[Path, dict[str, Any]]) -> Film:
    path, known = film
    info = probe(path)
    thumbs, pictures = [], []
    for _, frame in FilmFrames(info).exact(np.arange(min(info.frames, _MOST_FRAMES))):
        thumbs.append(thumb(frame))
        pictures.append(twice_a_thumb(frame))
    transitions = [(kind, start, end) for kind, start, end in known["transitions"]]
    doubtful = [(first, stop) for first, stop in known["doubtful"]]
    name = known["sha256"]  # the examples must not depend on what the file is called
    return Film(name, float(info.nominal_rate), np.stack(thumbs), np.stack(pictures), transitions, doubtful)
