"""Edited films put together by program, whose every transition is known: the footage that the network learns from.

The transitions are labelled from frames of every place that a detector proposed. For each example, shots are reframed,
relit and joined by cuts, jump cuts, dissolves, wipes, pushes, zooms, blurs and fades, from one frame long. Four in ten
examples get tickers, titles, subtitles or logos, and some repeat frames. Flashes, lamps, lost focus, pans, passing
objects, opening windows, and people who leave a close view or come up to the lens are added as negatives. A third of
the examples show only every second to tenth frame, to cover low frame rates and fast motion.
"""

from dataclasses import dataclass, field

import numpy as np

from curation.cuts.cut import Kind
from tests.networks.cuts._effects import mix
from tests.networks.cuts._overlays import add_overlays
from tests.networks.cuts.footage import Footage, Planes

_SHORTEST, _LONGEST = 8, 220  # frames of a shot
_ALIKE, _CHANGE = 0.8, 1.5  # correlation, and grey levels, beyond which two pictures show one shot
_ONE_SCENE = 0.6  # of transitions lead to another shot of the same scene; fewer where its own frames lie far apart
_LONGEST_TRANSITION = 72  # frames
EVERY = (1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 3, 5, 10)
"""Of real footage every n-th frame is shown: things move fast, or the film has but a few frames a second."""


@dataclass
class Composed:
    """Thumbs (N, THUMB_BYTES) and the transitions in them: (kind, first mixed frame, first frame of the new shot)."""

    thumbs: np.ndarray
    transitions: list[tuple[Kind, int, int]] = field(default_factory=list)


def compose(footage: Footage, frames: int) -> Composed:
    """A film of so many frames; one in five has no cut at all."""
    rng = footage.rng
    footage.every = int(rng.choice(EVERY))
    uncut = rng.random() < 0.2
    film = footage.shot(frames if uncut else _length(footage))
    transitions: list[tuple[Kind, int, int]] = []
    since = 0
    while len(film[0]) < frames:
        at = len(film[0])
        film, kind, start, end = _joined(film, footage, since)
        since = end
        if start < frames:
            transitions.append((kind, start, end))
        assert len(film[0]) > at
    whole: Planes = tuple(plane[:frames] for plane in film)  # type: ignore[assignment]
    _finished(whole, rng)
    shown = _shown_frames(frames, rng)
    composed = Composed(thumbs_of(whole)[shown])
    for _, *span in transitions:
        start, end = np.searchsorted(shown, span).tolist()
        if start < frames:
            composed.transitions.append(("hard" if start == end else "gradual", start, end))
    return composed


def _shown_frames(frames: int, rng: np.random.Generator) -> np.ndarray:
    """Return the frame that each place shows. A conversion to a higher rate repeats frames, also in transitions."""
    stretch = rng.choice([1.2, 1.25, 2, 2.4, 3]) if rng.random() < 0.15 else 1
    return np.asarray(np.arange(frames) / stretch).astype(int)


def thumbs_of(film: Planes) -> np.ndarray:
    """(N, THUMB_BYTES) as pairs.py has them."""
    return np.concatenate([np.clip(np.rint(p), 0, 255).astype(np.uint8).reshape(len(p), -1) for p in film], 1)


def _length(footage: Footage) -> int:
    """Frames of a shot."""
    shortest = max(2, _SHORTEST // footage.every)
    return int(np.clip(footage.rng.lognormal(4.0, 0.8) / footage.every, shortest, _LONGEST))


def _joined(film: Planes, footage: Footage, since: int) -> tuple[Planes, Kind, int, int]:
    """(the film with one more shot, how it comes, first mixed frame, first frame of the new shot alone).

    Its last shot has been there alone since frame `since`.
    """
    rng = footage.rng
    how, at, length = rng.random(), len(film[0]), _length(footage)
    most = at - since - 2  # frames of the old shot that a transition may take
    if how < 0.12 and footage.every <= 2 and (shot := footage.after_jump(length)) and _is_visible_jump(film, shot):
        if rng.random() < 0.35:  # another take has another exposure, which must not pass for a lamp
            shot[0][:] = np.clip(shot[0] * np.exp(rng.normal(-0.1, 0.35)), 0, 255)
        return _put(film, shot, at, "hard", at, at)
    if how < 0.38 or most < 3:
        return _put(film, _cut(film, _another(film, footage, length), rng), at, "hard", at, at)
    if how < 0.85:
        wanted = rng.integers(1, 5) if rng.random() < 0.2 else rng.lognormal(2.9, 0.75) / footage.every
        lasts = min(int(np.clip(wanted, 1, _LONGEST_TRANSITION)), most)
        shot = _another(film, footage, length + lasts, lasts)
        mix([plane[-lasts:] for plane in film], shot, rng)
        return _put(film, shot, at - lasts, "gradual", at - lasts, at)
    if how < 0.96:  # through black or white
        longest = int(rng.choice([8, 40, 40]))
        ranges = (1, longest), (0, longest // 2), (1, longest)
        out, held, into = (max(of[0], int(rng.integers(*of)) // footage.every) for of in ranges)
        out = min(out, most)
        if rng.random() < 0.25:
            out = 0  # black comes at once ...
        elif rng.random() < 0.2:
            into = 0  # ... or the new shot does
        shot = _another(film, footage, length + into)
        plain = rng.choice([16.0, 16.0, 16.0, 235.0])
        for plane, old, level in zip(shot, film, (plain, 128.0, 128.0), strict=True):
            rising = (np.arange(1, into + 1) / (into + 1))[:, None, None]
            plane[:into] = level + rising * (plane[:into] - level)
            falling = (np.arange(out, 0, -1) / (out + 1))[:, None, None]
            old[at - out :] = level + falling * (old[at - out :] - level)
        between: Planes = tuple(  # type: ignore[assignment]
            np.full((held + 1, *plane.shape[1:]), level, np.float32)
            for plane, level in zip(film, (plain, 128.0, 128.0), strict=True)
        )
        whole: Planes = tuple(np.concatenate(two) for two in zip(between, shot, strict=True))  # type: ignore[assignment]
        return _put(film, whole, at, "gradual", at - out, at + held + 1 + into)
    lasts = int(rng.integers(1, 5))  # a flash that hides the cut
    shot = _another(film, footage, length + lasts)
    for plane, level in zip(shot, (235.0, 128.0, 128.0), strict=True):
        plane[:lasts] += rng.uniform(0.6, 1.0) * (level - plane[:lasts])
    return _put(film, shot, at, "gradual" if lasts > 1 else "hard", at, at + (lasts if lasts > 1 else 0))


def _is_visible_jump(film: Planes, shot: Planes) -> bool:
    """Return whether the step into the shot is more than a few dropped frames would make."""
    around = np.concatenate([film[0][-4:], shot[0][:4]])
    steps = np.abs(np.diff(around, axis=0)).mean(axis=(1, 2))
    return bool(steps[3] > 1.5 * np.delete(steps, 3).max() + 2 * _CHANGE)


def _another(film: Planes, footage: Footage, frames: int, lasts: int = 0) -> Planes:
    """A shot that anybody would tell from the film's last one."""
    one_scene = footage.rng.random() < _ONE_SCENE / footage.every
    for trial in range(12):
        if not one_scene or trial > 5:
            footage.change_scene()
        shot = footage.shot(frames)
        old, new = film[0][-1], shot[0][lasts]
        light = np.stack([old, new]).reshape(2, -1)
        correlation = np.atleast_2d(np.corrcoef(light + footage.rng.normal(0, 1, light.shape)))
        alike = correlation[0, 1] > _ALIKE
        if not alike and np.abs(old - new).mean() > _CHANGE:
            break
    return shot


def _put(film: Planes, shot: Planes, at: int, kind: Kind, start: int, end: int) -> tuple[Planes, Kind, int, int]:
    whole: Planes = tuple(  # type: ignore[assignment]
        np.concatenate([old[:at], new]) for old, new in zip(film, shot, strict=True)
    )
    return whole, kind, start, end


def _cut(film: Planes, shot: Planes, rng: np.random.Generator) -> Planes:
    """The shot as it is, or as encoders and converters leave its first frames."""
    if rng.random() < 0.25:  # a frame rate was converted, or bits were short: a trace of the old shot stays
        for k in range(min(len(shot[0]), int(rng.integers(1, 4)))):
            trace = rng.uniform(0, 0.45) / (1 + k) ** 2
            for old, new in zip(film, shot, strict=True):
                new[k] += trace * (old[-1] - new[k])
    return shot


def _finished(film: Planes, rng: np.random.Generator) -> None:
    """What lies over a whole film, whatever is cut: bars, titles that come and go, noise, no colours."""
    frames, height, width = film[0].shape
    if rng.random() < 0.15:
        bar = int(rng.integers(1, 7))
        across = rng.random() < 0.7
        for plane, level in zip(film, (16, 128, 128), strict=True):
            n = bar if plane.shape[1] == height else bar // 2
            if n and across:
                plane[:, :n] = plane[:, -n:] = level
            elif n:
                plane[:, :, :n] = plane[:, :, -n:] = level
    if rng.random() < 0.45:
        add_overlays(film, rng)
    if rng.random() < 0.12:  # windows that open
        for _ in range(int(rng.integers(1, 3))):
            begins = int(rng.integers(frames))
            stop = min(frames, begins + int(rng.integers(10, 100)))
            high, wide = int(rng.integers(4, height // 2)), int(rng.integers(6, width // 2))
            y, x = int(rng.integers(height - high)), int(rng.integers(width - wide))
            film[0][begins:stop, y : y + high, x : x + wide] = rng.uniform(16, 235)
    if rng.random() < 0.08:
        film[1][:] = film[2][:] = 128 + rng.choice([0.0, rng.normal(0, 6)])
    noise = rng.choice([0.0, rng.uniform(0, 1.0), rng.uniform(0, 4.0)])
    if noise:
        film[0][:] += float(noise * 12**0.5) * (rng.random(film[0].shape, np.float32) - 0.5)
