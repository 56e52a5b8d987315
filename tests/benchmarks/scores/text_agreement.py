"""How often the cheaper text detectors are on CRAFT's side of 7 %, on drawn pages of text and on real videos.

    python -m tests.benchmarks.scores.text_agreement VIDEOS WORK [--pages 100] [--seed 1] [--fonts FOLDER]

The pages are credits, documents, code, slides and chats, encoded as H.264 at 360p to 4K, with letters of 2 to 6 % of
the height. Of each video in VIDEOS the middle keyframe is used. Each detector sees the frame as it does in a job.
WORK keeps the pages and CRAFT's answers.

The published figures are of 35 pages with DejaVu fonts, which were not used for tuning.
"""

import random
from pathlib import Path
from typing import NamedTuple

import av
import cv2
import numpy as np

from curation.scorers.text.finder import TextFinder
from curation.scorers.text.scorer import Text
from curation.scoring.scorer import KEY_FRAMES, Context
from curation.video.frames import FilmFrames, fitted
from curation.video.probe import probe
from curation.video.views import detail_size, luma
from curation.weights.registry import choose
from tests.benchmarks.harness import file_hash, new_parser, print_table, timed
from tests.media import film_frames
from tests.media.pages import STYLES, page

_THRESHOLD = 0.07
_SIZES = ((640, 360), (854, 480), (1280, 720), (1920, 1080), (3840, 2160), (720, 1280))
_LETTERS = (0.02, 0.025, 0.03, 0.04, 0.06)
_FILLED = (0.08, 0.3, 0.6, 0.95)


class Sample(NamedTuple):
    """One frame as the detectors get it: in colour, and as the luma of the shared decode."""

    exact: np.ndarray
    rough: np.ndarray


def write_pages(folder: Path, count: int, seed: int, fonts: list[Path]) -> dict[Path, float]:
    """Videos of one frame, with the area of their lines. A hundred hold each kind, size of letters and amount."""
    folder.mkdir(parents=True, exist_ok=True)
    scenes, paths = film_frames("bikes.mp4", 8, step=30), {}
    for number in range(count):
        rng = random.Random(f"{seed} {number}")
        kind, letters, filled = list(STYLES)[number % 5], _LETTERS[number // 5 % 5], _FILLED[~(number // 25 % 4)]
        size, font = rng.choice(_SIZES), rng.choice([None, *map(str, fonts)])
        path = folder / f"{seed}-{number}-{kind}-{letters}-{filled}-{size[1]}.mp4"
        if not (drawn := path.with_suffix(".drawn")).exists():
            behind = rng.choice(scenes) if kind in ("credits", "chat") and rng.random() < 0.5 else None
            image, covered = page(kind, size, letters, filled, seed=rng.getrandbits(32), font_file=font, behind=behind)
            _encode(image, path)
            drawn.write_text(str(covered))
        paths[path] = float(drawn.read_text())
    return paths


def _encode(image: np.ndarray, path: Path) -> None:
    with av.open(str(path), "w") as out:
        stream = out.add_stream("libx264", 25, options={"preset": "veryfast", "crf": "26"})
        stream.height, stream.width = image.shape[:2]
        out.mux(stream.encode(av.VideoFrame.from_ndarray(image, "rgb24")) + stream.encode())


def middle_frame(path: Path) -> Sample:
    info = probe(path)
    frames, keys = FilmFrames(info), np.flatnonzero(info.keyframe)
    number = keys[len(keys) // 2]
    ((_, frame),) = frames.at([number])
    gray = cv2.resize(luma(frame, info, detail_size(info)), fitted(info.display_size, min(detail_size(info))))
    return Sample(frames.upright(frame, KEY_FRAMES.short_side), cv2.cvtColor(gray, cv2.COLOR_GRAY2RGB))


def finder(name: str) -> TextFinder:
    return Text().load_role(choose("off", {"text": {"implementation": name}})["text"], Context())


def area(detector: TextFinder, frame: np.ndarray) -> float:
    return detector.columns([[frame]], [{}])[0]["text_area"][0]


def craft_area(craft: TextFinder, path: Path, sample: Sample, work: Path) -> float:
    kept = work / f"{file_hash(path)}.craft"
    if not kept.exists():
        kept.write_text(str(area(craft, sample.exact)))
    return float(kept.read_text())


def agreement(areas: list[float], wanted: list[float]) -> list[object]:
    found, is_above = np.greater(areas, _THRESHOLD), np.greater(wanted, _THRESHOLD)
    counts = is_above, is_above & ~found, found & ~is_above
    return [len(areas), *map(np.count_nonzero, counts), f"{(found == is_above).mean():.1%}"]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--pages", type=int, default=100)
    parser.add_argument("--seed", type=int, default=1, help="the detectors were tuned on 0")
    parser.add_argument("--fonts", type=Path, help="a folder of .ttf files, besides Pillow's own font")
    parser.add_argument("--detectors", default="fast", help="with commas between them")
    options = parser.parse_args()
    fonts = sorted(options.fonts.glob("*.ttf")) if options.fonts else []
    pages = write_pages(options.work, options.pages, options.seed, fonts)
    craft, rows = finder("craft_all"), []
    for title, paths in (("pages", list(pages)), ("videos", sorted(options.videos.glob("*.mp4")))):
        samples = [middle_frame(path) for path in paths]
        truths = {"CRAFT": [craft_area(craft, *each, options.work) for each in zip(paths, samples, strict=True)]}
        if title == "pages":
            truths["the drawn lines"] = list(pages.values())
        for name in options.detectors.split(","):
            detector = finder(name)
            with timed() as cost:
                areas = [area(detector, each.rough if name.startswith("fast") else each.exact) for each in samples]
            for truth, wanted in truths.items():
                rows.append([title, name, truth, *agreement(areas, wanted), f"{cost.cpu_s / len(paths):.3f}"])
    header = ["input", "detector", "against", "frames", "above 7 %", "missed", "false", "same side", "CPU s a frame"]
    print_table(header, rows)


if __name__ == "__main__":
    main()
