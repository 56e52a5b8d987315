"""Whether `camera`, `shake` and `motion.subject` tell the camera from the subject, by the masks of DAVIS 2016.

    python -m tests.benchmarks.scores.subject_motion DAVIS WORK [--part tuning]

DAVIS has the folders JPEGImages/480p and Annotations/480p. Its shots go by turns, in the order of their names, into
the parts `tuning` and `test`. Choose nothing by the test part. The videos are kept in WORK.

- Composed shots: each subject, enlarged to 15 to 45 % of the frame, is pasted over a frame of another shot, along which
  a camera moves. The label is exact. A still camera also gets a shaken copy.
- Real shots, whole and in pieces of a second: the reference is the mean dense flow (DIS at 480p) inside the mask, less
  the homography that fits the flow outside it.

The published figures are of the copy of DAVIS in MathLee/EOR-VOS at 1bde4d5, played at 24 fps.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np
from scipy.stats import spearmanr

from curation.rules import presets
from curation.scorers.motion.camera import LABELS
from curation.source import SourceSettings, SourceStage
from tests.benchmarks.harness import new_parser, print_table
from tests.curation.inspected import InspectingStage
from tests.curation.scorers.composed_shots import RATE_FPS, Subject, camera_path, composed, shaken

AREAS = (0.15, 0.3, 0.45)
PIECE_FRAMES = RATE_FPS + 1
SHAKEN = "shaken"


def read_shot(davis: Path, name: str) -> Subject:
    images, masks = (sorted((davis / kind / "480p" / name).iterdir()) for kind in ("JPEGImages", "Annotations"))
    frames = [cv2.imread(str(path), cv2.IMREAD_COLOR_RGB) for path in images]
    return Subject(frames, [255 * (cv2.imread(str(path), 0) > 0).astype(np.uint8) for path in masks])


def write_video(path: Path, frames: Any) -> None:
    with av.open(str(path), "w") as video:
        stream = video.add_stream("libx264", rate=RATE_FPS, options={"preset": "superfast", "threads": "1"})
        stream.height, stream.width = frames[0].shape[:2]
        for frame in frames:
            video.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="rgb24")))
        video.mux(stream.encode())


def speeds_inside(shot: Subject) -> np.ndarray:
    """Return for each step how far the subject moves against its background, in pixels."""
    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_FAST)
    grays = [cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in shot.frames]
    places = np.dstack(np.meshgrid(*map(np.arange, grays[0].shape[::-1]))).astype(np.float32)[::8, ::8]
    speeds = []
    for (before, after), mask in zip(pairwise(grays), shot.masks, strict=False):
        ends, inside = places + search.calc(before, after, None)[::8, ::8], mask[::8, ::8] > 0
        homography, _ = cv2.findHomography(places[~inside], ends[~inside], cv2.LMEDS)
        distances = np.linalg.norm(ends - cv2.perspectiveTransform(places, homography), axis=2)
        speeds.append(distances[inside].mean() if inside.any() else np.nan)
    return np.array(speeds)


def pieces(count: int) -> Iterator[slice]:
    """Yield the whole of a shot with so many frames, and then its seconds."""
    yield slice(0, count)
    for start in range(0, count - PIECE_FRAMES + 1, PIECE_FRAMES - 1):
        yield slice(start, start + PIECE_FRAMES)


def build(davis: Path, name: str, others: list[str], folder: Path) -> None:
    """Write the videos of one shot, and last its reference speeds."""
    shot, rng = read_shot(davis, name), np.random.default_rng(list(name.encode()))
    for area in AREAS:
        for label in (*LABELS, SHAKEN):
            scenes = sorted((davis / "JPEGImages/480p" / rng.choice(others)).iterdir())
            scene = cv2.imread(str(rng.choice(scenes)), cv2.IMREAD_COLOR_RGB)
            path = shaken(camera_path("static", rng), rng) if label == SHAKEN else camera_path(label, rng)
            write_video(folder / f"{name}.{label}.{area:.0%}.mp4", composed(scene, path, shot, area, rng))
    small = [cv2.resize(frame, (640, 360)) for frame in shot.frames]
    for number, piece in enumerate(pieces(len(small))):
        write_video(folder / f"{name}.real.{number}.mp4", small[piece])
    np.save(folder / f"{name}.npy", speeds_inside(shot))


def scores_of(stage: SourceStage, path: Path) -> dict[str, Any]:
    segment, _ = stage.run(path)
    (clip,) = segment.clips
    return clip.row


def show_composed(stage: SourceStage, names: list[str], folder: Path) -> None:
    limit = presets.read("clean")["rules"]["shake"]["max"]
    right, shaky = defaultdict(list), defaultdict(list)
    for name in names:
        for area in AREAS:
            for label in (*LABELS, SHAKEN):
                row = scores_of(stage, folder / f"{name}.{label}.{area:.0%}.mp4")
                shaky[label if label in ("static", SHAKEN) else "steadily moving"].append(row["shake"] > limit)
                for group in () if label == SHAKEN else ("all", label, f"a subject of {area:.0%}"):
                    right[group].append(row["camera"] == label)
    for heading, groups in (("`camera` is right", right), ("`shake` is above the limit of `clean`", shaky)):
        print_table(["shots", heading], ([group, f"{sum(groups[group])} of {len(groups[group])}"] for group in groups))


def show_real(stage: SourceStage, names: list[str], folder: Path) -> None:
    found = defaultdict(list)
    for name in names:
        speeds = np.load(folder / f"{name}.npy")
        for number, piece in enumerate(pieces(len(speeds) + 1)):
            row = scores_of(stage, folder / f"{name}.real.{number}.mp4")
            reference = np.nanmean(speeds[piece.start : piece.stop - 1])
            found["seconds" if number else "whole shots"].append(row | {"reference": reference})
    columns, table = ("motion_subject", "flow_residual", "motion_coarse"), []
    for group, rows in found.items():
        references = [row["reference"] for row in rows]
        ranks = (spearmanr(references, [row.get(column, np.nan) for row in rows]).statistic for column in columns)
        table.append([f"{len(rows)} {group}", *(f"{rank:.2f}" for rank in ranks)])
    print_table(["rank correlation with the reference", *columns], table)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("davis", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--part", choices=("tuning", "test"), default="test")
    options = parser.parse_args()
    every = sorted(path.name for path in (options.davis / "Annotations/480p").iterdir())
    names, folder = every[options.part == "test" :: 2], options.work / options.part
    folder.mkdir(parents=True, exist_ok=True)
    for name in names:
        if not (folder / f"{name}.npy").exists():
            build(options.davis, name, [other for other in names if other != name] or names, folder)
    stage = InspectingStage(SourceSettings(detector="off", min_s=0.5))
    show_composed(stage, names, folder)
    show_real(stage, names, folder)


if __name__ == "__main__":
    main()
