"""How many transitions a detector finds, by their kind and length, the graphics, the frame rate and the motion.

    python -m tests.benchmarks.shot_detection.cut_sweep VIDEOS WORK --detectors cascade,paper
    python -m tests.benchmarks.shot_detection.cut_sweep VIDEOS WORK --dataset validation    other shots, for tuning

Each cell is one H.264 video in which FFmpeg joins real shots. They come from the videos of cut_films.json, on which the
networks were not trained. A transition is found if a cut lies within two frames of it, and every other cut is false.
Rejected candidates do not count, although a job splits a shot at a likely one. The videos are kept in WORK.

The second table counts the mixed frames that a job with the preset `clean` delivers, however faint they are. Its cells
are those without graphics, with shots that are long enough for a clip.
"""

import itertools
import random
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import av
import numpy as np

from curation.cuts.pairs import plain_steps, thumb
from curation.video.probe import probe
from tests.benchmarks.clean_clips.clean_in_process import Clean
from tests.benchmarks.harness import new_parser, print_table
from tests.benchmarks.shot_detection.cut_datasets import LISTED, Labelled, load
from tests.benchmarks.shot_detection.cut_peers import PEERS
from tests.benchmarks.shot_detection.cut_scoring import Span

TRAINED_KINDS = ("fade", "fadeblack", "fadewhite", "wipeleft", "smoothup", "circleopen", "slideleft", "hblur", "zoomin")
UNSEEN_KINDS = ("radial", "hlslice", "squeezeh", "pixelize")
"""None of these is composed for training. All names are those of FFmpeg's xfade, whose `fade` is a dissolve."""
SHOT_S = 5.0
ALONE_S = 1.3  # for which a shot is shown between its transitions
CLIP_S = 2.5  # likewise, where it is to give a clip
TOLERANCE_FRAMES = 2
SMALL = "scale=256:144:force_original_aspect_ratio=increase,crop=256:144,setsar=1"
GRAPHICS = {
    "none": "null",
    "news": (
        "drawbox=12:108:232:26:blue:fill,drawbox=214:8:32:16:red:fill,"
        "drawtext=text='STORM CLOSES ROADS IN THE NORTH':fontsize=16:fontcolor=white:x='240-mod(32*t,500)':y=114,"
        "drawtext=text='the week in ten images':fontsize=14:fontcolor=white:x=44:y=62:enable='lt(mod(t,11),8)'"
    ),
    "subtitles": (
        r"drawtext=text='%{eif\:7919*floor(t/1.7+1)\:x} is what they told us':fontsize=15:fontcolor=white"
        ":borderw=2:x=(w-tw)/2:y=116:enable='lt(mod(t,1.7),1.4)'"
    ),
}


@dataclass(frozen=True)
class Cell:
    """One video of the sweep. Besides FFmpeg's kinds there are `cut`, and `jump`: a cut in a shot to another zoom."""

    kind: str
    mixed_frames: int = 0
    graphics: str = "none"
    rate_fps: int = 25
    repeats: int = 1
    motion: str = "any"
    alone_s: float = ALONE_S

    @property
    def name(self) -> str:
        return f"{self.kind}-{self.mixed_frames}-{self.graphics}-{self.rate_fps}x{self.repeats}-{self.motion}"


def cells() -> Iterator[Cell]:
    for graphics in ("none", "news"):
        for kind, frames in itertools.product(TRAINED_KINDS + UNSEEN_KINDS, (4, 12, 30)):
            yield Cell(kind, frames, graphics)
        for frames in (1, 2, 44):
            yield Cell("fade", frames, graphics)
        for rate_fps, repeats, frames in ((12, 1, 6), (12, 2, 1), (12, 2, 6), (50, 1, 50)):
            yield Cell("fade", frames, graphics, rate_fps, repeats)
        for motion in ("calm", "fast"):
            for kind, frames in (("cut", 0), ("jump", 0), ("fade", 20), ("wipeleft", 20)):
                yield Cell(kind, frames, graphics, motion=motion)
    for frames in (2, 12, 30):
        yield Cell("fade", frames, "subtitles")


def ffmpeg(target: Path, *arguments: object) -> Path:
    if not target.exists():
        unfinished = target.with_stem(f"{target.stem}.part")
        command = ["ffmpeg", "-nostdin", "-y", "-v", "error", *map(str, arguments), "-an", "-pix_fmt", "yuv420p"]
        subprocess.run([*command, unfinished], check=True)
        unfinished.rename(target)
    return target


def extract_shots(videos: Sequence[Labelled], folder: Path) -> list[Path]:
    """Store the first shot of each video that is long enough, and return them from the calmest to the fastest."""
    shots = []
    for path, transitions, doubtful in videos:
        info = probe(path)
        starts = [0, *sorted(int(each.end) + 3 for each in transitions + doubtful)]
        for start in starts:
            end = start + SHOT_S * float(info.nominal_rate)
            if end <= info.frames and not any(start < each.end and each.start < end for each in transitions + doubtful):
                trim = f"trim=start_frame={start},setpts=PTS-STARTPTS,{SMALL}"
                shots.append(ffmpeg(folder / f"{path.stem}.y4m", "-i", path, "-vf", trim, "-t", SHOT_S))
                break
    return sorted(shots, key=change_of)


def change_of(shot: Path) -> float:
    with av.open(str(shot)) as container:
        return float(plain_steps(np.stack([thumb(frame) for frame in container.decode(video=0)])).sum())


def choose_shots(cell: Cell, shots: list[Path], count: int) -> list[Path]:
    third = max(2, len(shots) // 3)
    pool = {"any": shots, "calm": shots[:third], "fast": shots[-third:]}[cell.motion]
    shuffled = random.Random(cell.name).sample(pool, len(pool))
    return list(itertools.islice(itertools.cycle(shuffled), count))


def build(cell: Cell, shots: Sequence[Path], folder: Path) -> Labelled:
    """Join the shots. For `jump`, the plain cuts between them are returned as doubtful, so they do not count."""
    rate, alone = cell.rate_fps, round(cell.alone_s * cell.rate_fps)
    overlap = cell.mixed_frames + 1 if cell.mixed_frames else 0  # xfade's first frame is still the old shot
    length, period = alone + 2 * overlap, alone + overlap
    pieces = []
    for number in range(len(shots)):
        pieces.append(f"[{number}]fps={rate},{SMALL},trim=end_frame={length}")
        if cell.kind == "jump" and number:
            zoom = (1.15, 1.3, 1.6)[number % 3]
            later = f"trim=start_frame={length + 10}:end_frame={2 * length + 10},setpts=PTS-STARTPTS"
            pieces.append(f"[{number}]fps={rate},{later},crop=iw/{zoom}:ih/{zoom},{SMALL}")
    graph = "".join(f"{piece}[p{number}];" for number, piece in enumerate(pieces)) + "[p0]null"
    spans = []
    for number in range(1, len(pieces)):
        start = number * period
        join = f"xfade={cell.kind}:{overlap / rate}:{start / rate}" if overlap else "concat"
        graph += f"[v{number}];[v{number}][p{number}]{join}"
        end = (start + overlap) * cell.repeats
        spans.append(Span("gradual" if overlap else "hard", end - cell.mixed_frames * cell.repeats, end))
    graph += f",fps={rate * cell.repeats},{GRAPHICS[cell.graphics]}"
    inputs = [argument for shot in shots for argument in ("-i", shot)]
    target = folder / f"{cell.name}-{len(shots)}x{alone}.mp4"
    path = ffmpeg(target, *inputs, "-filter_complex", graph, "-preset", "superfast", "-threads", 1)
    return (path, spans[1::2], spans[::2]) if cell.kind == "jump" else (path, spans, [])


def without_counterpart(spans: Sequence[Span], others: Sequence[Span]) -> list[Span]:
    def touch(a: Span, b: Span) -> bool:
        return a.start - TOLERANCE_FRAMES <= b.end and b.start - TOLERANCE_FRAMES <= a.end

    return [span for span in spans if not any(touch(span, other) for other in others)]


def summary(found: dict[Cell, float]) -> list[str]:
    """Return the table's columns for the fraction that was found in each cell."""
    graphics = [value for cell, value in found.items() if cell.graphics != "none"]
    unseen = [value for cell, value in found.items() if cell.kind in UNSEEN_KINDS]
    means = [f"{np.mean(values):.1%}" if values else "-" for values in (list(found.values()), graphics, unseen)]
    worst = min(found, key=found.__getitem__)
    weak = sum(value < 0.9 for value in found.values())
    return [*means, f"{found[worst]:.0%} ({worst.name})", f"{weak} of {len(found)}"]


def delivered_mixed_frames(clips: Sequence[dict], truth: Sequence[Span]) -> list[int]:
    """Return for each kept clip how many frames of these transitions it is delivered with."""
    mixed = {number for span in truth for number in range(span.start, span.end)}
    counts = []
    for clip in (clip for clip in clips if not clip["reasons"]):
        stored = range(clip["start_frame"], clip["start_frame"] + clip["frames"])
        counts.append(len(mixed.intersection(stored[clip["clean_start_frame"] : clip["clean_end_frame"]])))
    return counts


def print_delivered(chosen: Sequence[Cell], shots: list[Path], transitions: int, folder: Path) -> None:
    clean, rows = Clean(), {}
    for cell in chosen:
        fits = CLIP_S + 2 * (cell.mixed_frames + 1) / cell.rate_fps <= SHOT_S
        if cell.graphics == "none" and cell.mixed_frames and fits:
            path, truth, _ = build(replace(cell, alone_s=CLIP_S), choose_shots(cell, shots, transitions + 1), folder)
            counts = delivered_mixed_frames(clean.clips(path), truth)
            mixed = sum(span.end - span.start for span in truth)
            row = np.array([transitions + 1, len(counts), np.count_nonzero(counts), mixed, sum(counts)])
            for kind in ("all", cell.kind):
                rows[kind] = rows.get(kind, 0) + row
    header = ["kind", "shots", "delivered clips", "with a mixed frame", "mixed frames", "delivered"]
    print_table(header, ([kind, *row] for kind, row in rows.items()))


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--dataset", choices=LISTED, default="films", help="the list of videos that give the shots")
    parser.add_argument("--detectors", default="cascade")
    parser.add_argument("--transitions", type=int, default=10, help="in each cell")
    parser.add_argument("--cells", default="", help="only those whose name contains this text")
    options = parser.parse_args()
    folder = options.work / options.dataset
    folder.mkdir(parents=True, exist_ok=True)
    shots = extract_shots(load(options.dataset, options.videos), folder)
    print(f"{len(shots)} shots")
    rows, chosen = [], [cell for cell in cells() if options.cells in cell.name]
    for name in options.detectors.split(","):
        find, found, false = PEERS[name](), {}, 0
        for cell in chosen:
            path, truth, ignored = build(cell, choose_shots(cell, shots, options.transitions + 1), folder)
            cuts = find(path)
            found[cell] = 1 - len(without_counterpart(truth, cuts)) / len(truth)
            false += len(without_counterpart(cuts, truth + ignored))
            print(f"{name} {cell.name}: {found[cell]:.0%}", flush=True)
        rows.append([name, *summary(found), false])
    print_table(["detector", "found", "under graphics", "unseen kinds", "worst cell", "under 90 %", "false cuts"], rows)
    print_delivered(chosen, shots, options.transitions, folder)


if __name__ == "__main__":
    main()
