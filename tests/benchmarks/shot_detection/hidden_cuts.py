"""How many real cuts the default detector still finds under a flash, a whip or graphics, and between wide bars.

    python -m tests.benchmarks.shot_detection.hidden_cuts FOLDER

The effects are laid over up to three hard cuts of each video of cut_films_validation.json and of the tuning part of
clean_videos.json. Videos that the networks were trained on, and the test videos, are left out.
"""

import json
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import cv2
import numpy as np

from curation.cuts.cascade._transitions import transitions
from curation.cuts.pairs import HEIGHT, WIDTH, luma, thumb
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.benchmarks.harness import find_listed, new_parser, read_list
from tests.networks.cuts.films import FILMS

SIDE = 24  # frames on each side of a cut
CUTS_PER_VIDEO = 3


def planes(thumbs: np.ndarray) -> list[np.ndarray]:
    chroma = thumbs[:, HEIGHT * WIDTH :].reshape(-1, 2, HEIGHT // 2, WIDTH // 2)
    return [each.astype(np.float32) for each in (luma(thumbs), chroma[:, 0], chroma[:, 1])]


def flash(plane: np.ndarray, number: int) -> np.ndarray:
    strength = 0.85 * np.exp(-(((np.arange(2 * SIDE) - SIDE) / 3) ** 2))[:, None, None]
    return plane + strength * ((235, 128, 128)[number] - plane)


def whip(plane: np.ndarray, number: int) -> np.ndarray:
    """Each shot slides and smears for four frames."""
    width = plane.shape[2]
    for k in range(-4, 4):
        speed = 1 - abs(k + 0.5) / 4
        moved = np.roll(plane[SIDE + k], round(np.sign(k + 0.5) * speed**2 * width / 2), axis=1)
        plane[SIDE + k] = cv2.blur(moved, (1 + round(speed * width / 2), 1))
    return plane


def plain_bars(plane: np.ndarray, number: int) -> np.ndarray:
    return _between(np.full_like(plane, (170, 80, 180)[number]), plane)


def patterned_bars(plane: np.ndarray, number: int) -> np.ndarray:
    pattern = cv2.resize(np.random.default_rng(number).uniform(60, 200, (4, 6)), plane.shape[:0:-1])
    return _between(np.zeros_like(plane) + pattern, plane)


def blurred_bars(plane: np.ndarray, number: int) -> np.ndarray:
    height, width = plane.shape[1:]
    middle = [cv2.resize(each[height // 3 : -height // 3], (width, height)) for each in plane]
    return _between(np.array([cv2.GaussianBlur(each, (0, 0), width / 20) for each in middle]), plane)


def banner(plane: np.ndarray, number: int) -> np.ndarray:
    """A banner, a ticker that scrolls and a logo, as in the news: a third of the frame."""
    graphics, row = _graphics(plane, number), plane.shape[1] // 18
    plane[:, 13 * row : 16 * row] = graphics[13 * row : 16 * row]
    plane[:, 16 * row :] = [np.roll(graphics[16 * row :], -k // 3, 1) for k in range(len(plane))]
    plane[:, row : 4 * row, row : 7 * row] = graphics[row : 4 * row, row : 7 * row]
    return plane


def inset(plane: np.ndarray, number: int) -> np.ndarray:
    """The image takes 40 % of the frame, off its centre."""
    framed, row = np.zeros_like(plane) + _graphics(plane, number), plane.shape[1] // 18
    size = (20 * row, 12 * row)
    framed[:, row : 13 * row, row : 21 * row] = [cv2.resize(each, size, interpolation=cv2.INTER_AREA) for each in plane]
    return framed


def _graphics(plane: np.ndarray, number: int) -> np.ndarray:
    """Blue, with light letters."""
    letters = np.random.default_rng(0).uniform(0, 1, plane.shape[1:]) ** 3
    return (60, 180, 110)[number] + (170, 0, 0)[number] * letters


def _between(bars: np.ndarray, plane: np.ndarray) -> np.ndarray:
    """Upright video in a wide frame."""
    height, width = plane.shape[1:]
    bar = width * 11 // 32
    bars[:, :, bar:-bar] = [cv2.resize(each, (width - 2 * bar, height), interpolation=cv2.INTER_AREA) for each in plane]
    return bars


def under(effect: Callable[[np.ndarray, int], np.ndarray], thumbs: np.ndarray) -> np.ndarray:
    changed = [effect(plane, number).reshape(len(thumbs), -1) for number, plane in enumerate(planes(thumbs))]
    return np.hstack(changed).round().astype(np.uint8)


def hidden(thumbs: np.ndarray, joins: Sequence[Sequence[int]]) -> Iterator[tuple[str, np.ndarray]]:
    """The frames around hard cuts under each effect. `joins`: first and end frame of the video's transitions."""
    edges = np.array([0, *np.ravel(joins), len(thumbs)])
    alone = [start for start, end in joins if start == end and np.count_nonzero(abs(edges - start) < SIDE) == 2]
    for at in alone[:CUTS_PER_VIDEO]:
        around = thumbs[at - SIDE : at + SIDE]
        yield "none", around
        for effect in (flash, whip, plain_bars, patterned_bars, blurred_bars, banner, inset):
            yield effect.__name__, under(effect, around)


def is_found(thumbs: np.ndarray) -> bool:
    return any(cut.start - 4 <= SIDE <= cut.end + 4 for cut in transitions(thumbs, 25, 0.5)[0])


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    folder = parser.parse_args().folder
    tuning = [video for video in read_list("clean_videos") if video["part"] == "tuning"]
    left_out = {video["sha256"] for video in json.loads(FILMS.read_text()) + read_list("cut_films")}
    wanted = [video for video in tuning + read_list("cut_films_validation") if video["sha256"] not in left_out]
    found, cuts = Counter[str](), Counter[str]()
    for path, video in find_listed(wanted, folder).items():
        info = probe(path)
        joins = [each[1:] for each in video.get("transitions", ())]
        joins += [
            np.searchsorted(info.times_s + 0.4 / float(info.nominal_rate), each)
            for each in video.get("transitions_s", ())
        ]
        if joins:
            thumbs = np.stack([thumb(frame) for _, frame in FilmFrames(info).exact(np.arange(info.frames))])
            for effect, frames in hidden(thumbs, joins):
                cuts[effect] += 1
                found[effect] += is_found(frames)
    for effect, count in cuts.items():
        print(f"{effect:16}{found[effect]:4} of {count}")


if __name__ == "__main__":
    main()
