"""What is noticed of known edits to real videos: jump cuts, slow dissolves, and degraded frames (NIQE).

    python -m tests.benchmarks.known_edits FOLDER

Edits are made in decoded frames, in the longest shot of each video's first 300 frames.
"""

import itertools
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import numpy as np

from curation.cuts.cascade import judge, verify
from curation.cuts.cascade._transitions import transitions
from curation.cuts.pairs import thumb
from curation.errors import CannotScore
from curation.scorers.niqe.measure import LiveNiqe, NiqeQuality
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.benchmarks.harness import new_parser
from tests.curation.scorers.test_niqe import worse

RATE_FPS = 25


def networks_alone(thumbs: np.ndarray) -> list[judge.Transition]:
    found = verify.published().verified(thumbs, judge.published().transitions(thumbs))
    return [each for each in found if each.probability >= 0.5]


def edits(shots: list[np.ndarray]) -> Iterator[tuple[str, np.ndarray, int]]:
    """Name, frames, and the middle of the edit."""
    for gap, shot in itertools.product((0, 15, 50), (shot for shot in shots if len(shot) >= 120)):
        yield f"{gap} frames removed", np.vstack([shot[:35], shot[35 + gap : 70 + gap]]), 35
    for a, b in itertools.pairwise(shot for shot in shots if len(shot) >= 160):
        alpha = np.linspace(0, 1, 100)[:, None]
        mixed = (a[60:160] * (1 - alpha) + b[:100] * alpha).astype(np.uint8)
        yield "dissolve of 100 frames", np.vstack([a[:60], mixed, b[100:160]]), 110


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    folder = parser.parse_args().folder
    noticed: dict[tuple[str, str], list[bool]] = defaultdict(list)
    shots, models = [], (NiqeQuality(), LiveNiqe())
    for path in sorted(folder.iterdir()):
        info = probe(path)
        frames = FilmFrames(info)
        thumbs = np.stack([thumb(frame) for _, frame in frames.exact(np.arange(min(300, info.frames)))])
        edges = [at for each in networks_alone(thumbs) for at in (each.start, each.end)]
        shots.append(max(np.split(thumbs, edges)[::2], key=len))
        ((_, frame),) = frames.full([int(info.pts[info.frames // 2])], short_side_px=480)
        degraded = worse(frame)
        with suppress(CannotScore):
            scores = {model.name: model.score([frame, *degraded.values()]) for model in models}
            for (name, values), (k, how) in itertools.product(scores.items(), enumerate(degraded, 1)):
                noticed[how, name].append(values[k] > values[0])
    for edit, thumbs, at in edits(shots):
        cuts, rejected = transitions(thumbs, RATE_FPS, 0.5)
        found = {"networks alone": networks_alone(thumbs), "cascade": cuts}
        found["cascade or continuity < 0.7"] = cuts + [each for each in rejected if each.probability > 0.3]
        for name, some in found.items():
            noticed[edit, name].append(any(each.start <= at <= each.end for each in some))
    for (edit, name), hits in noticed.items():
        print(f"{edit:24}{name:30}{sum(hits):4} of {len(hits)}")


if __name__ == "__main__":
    main()
