"""How many composed flaws in time the scores `replayed` and `flicker` catch, and how many good clips that costs.

    python -m tests.benchmarks.clean_clips.time_flaws FOLDER WORK [--part tuning] [--clips 32]

FOLDER holds videos of clean_videos.json. Each flaw is composed on the same usable clips, one of each video, and encoded
again. Of a clip, the longest range without a found flaw is delivered if it lasts 2 s; the flaw is gone if that has no
seam and at most 0.2 s of it. The harm is counted on the first 10 s of every usable clip as it is. No job is run, so
shot detection and the other filters catch nothing here. Choose nothing by the part `test`.
"""

import subprocess
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import av
import numpy as np

from curation.scorers.flaws.in_time import time_flaws
from curation.scorers.flaws.ranges import runs_of
from curation.video.probe import probe
from tests.benchmarks.clean_clips import clean_labels as labels
from tests.benchmarks.harness import new_parser, print_table
from tests.curation.inspected import part_of_video

_SHORT_SIDE_PX, _LEAST_S, _MOST_S = 270, 2.5, 4.0
_LEFT_S, _HARM_S, _EDGE_S = 0.2, 10.0, 0.03


class Composed(NamedTuple):
    """Frames in YUV 4:2:0, and for each the number of the original; -1 where the light is changed."""

    frames: np.ndarray
    order: np.ndarray


def _replayed(frames, order):
    return Composed(frames[order], order)


def _freeze(frames, fps, random):
    at = random.choice([0, len(frames) // 2, len(frames) - 1, len(frames) - 1])
    held = np.where(np.arange(len(frames)) == at, round(random.uniform(1.2, 3) * fps), 1)
    return _replayed(frames, np.repeat(np.arange(len(frames)), held))


def _boomerang(frames, fps, random):
    there = np.arange(min(len(frames), round(random.uniform(1, 3) * fps)))
    back = there[::-1] if random.random() < 0.5 else there[-2:0:-1]
    return _replayed(frames, np.tile(np.r_[there, back], 2 if len(there) < 2 * fps else 1))


def _loop(frames, fps, random):
    once = np.arange(min(len(frames), round(random.uniform(0.8, 2.6) * fps)))
    return _replayed(frames, np.tile(once, 4 if len(once) < 1.5 * fps else 2))


def _lit(frames, gains):
    lit, rows = frames.copy(), frames.shape[1] * 2 // 3
    lit[:, :rows] = np.clip((frames[:, :rows] - np.float32(16)) * gains.astype(np.float32) + 16.5, 0, 255)
    return Composed(lit, np.full(len(frames), -1))


def _flicker(frames, fps, random):
    beat = np.sin(2 * np.pi * random.uniform(3, 10) * np.arange(len(frames)) / fps)
    wave = beat if random.random() < 0.5 else random.uniform(-1, 1, len(frames))
    return _lit(frames, 1 + random.uniform(0.06, 0.2) * wave[:, None, None])


def _bands(frames, fps, random):
    down = np.linspace(0, random.uniform(2, 8), frames.shape[1] * 2 // 3)[:, None]
    rolled = random.uniform(1, 10) * np.arange(len(frames))[:, None, None] / fps
    return _lit(frames, 1 - random.uniform(0.06, 0.2) * (1 + np.sin(2 * np.pi * (down + rolled))))


FLAWS: dict[str, Callable[..., Composed]] = {
    "freeze frame": _freeze,
    "boomerang": _boomerang,
    "loop": _loop,
    "flicker": _flicker,
    "rolling bands": _bands,
}


def _read(path, span_s):
    """Return the frames of a span, and their rate."""
    with av.open(path) as container:
        stream = container.streams.video[0]
        fps, scale = min(30.0, float(stream.average_rate)), _SHORT_SIDE_PX / min(stream.width, stream.height)
        width, height = (round(side * scale / 4) * 4 for side in (stream.width, stream.height))
    command = ["ffmpeg", "-nostdin", "-v", "error", "-threads", "1", "-noautorotate", "-ss", str(span_s[0] + 0.05)]
    command += ["-t", str(min(span_s[1] - span_s[0] - 0.1, _MOST_S)), "-i", path, "-pix_fmt", "yuv420p"]
    raw = subprocess.check_output([*command, "-vf", f"fps={fps},scale={width}:{height}", "-f", "rawvideo", "-"])
    return np.frombuffer(raw, np.uint8).reshape(-1, height * 3 // 2, width), fps


def _write(path, frames, fps, crf):
    command = (
        f"ffmpeg -v error -y -f rawvideo -pix_fmt yuv420p -s {frames.shape[2]}x{frames.shape[1] * 2 // 3} -r {fps}"
    )
    command += f" -i - -preset veryfast -threads 1 -g 60 -crf {crf}"
    subprocess.run([*command.split(), path], input=frames.tobytes(), check=True)


def _delivered(path, spans_s):
    """Yield for each span the frames that are delivered, all its frames, and their rate."""
    info = probe(Path(path))
    for start_s, end_s in spans_s:
        shown = np.flatnonzero((info.times_s >= start_s) & (info.times_s < end_s))
        run, fps = part_of_video(info, shown[0], shown[-1] + 1).run, (len(shown) - 1) / np.ptp(info.times_s[shown])
        is_clean = np.ones(len(run), bool)
        for flaw in time_flaws(run, fps).flawed:
            is_clean[flaw.frames.start : flaw.frames.stop] = False
        longest = max(runs_of(is_clean), key=len, default=range(0))
        is_enough = is_clean.all() or len(longest) >= labels.MIN_CLIP_S * fps
        yield longest if is_enough else range(0), range(len(run)), fps


def repair_rows(videos, folder: Path, clips: int):
    """For each flaw, in how many clips it is trimmed off, dropped with its clip, and delivered."""
    folder.mkdir(parents=True, exist_ok=True)
    spans = {path: labels.usable_span(video["clips"][0], video) for path, video in videos.items() if video["clips"]}
    long = [(path, span) for path, span in spans.items() if span and span[1] - span[0] >= _LEAST_S]
    counts = {flaw: Counter() for flaw in FLAWS}
    for number, (path, span) in enumerate(sorted(long, key=lambda each: videos[each[0]]["sha256"])[:clips]):
        (frames, fps), random = _read(path, span), np.random.default_rng(number)
        for flaw, make in FLAWS.items():
            made, file = make(frames, fps, random), folder / f"{number} {flaw}.mp4"
            _write(file, made.frames, fps, random.integers(20, 28))
            ((kept, *_),) = _delivered(file, [(0, np.inf)])
            steps = np.diff(made.order[kept.start : kept.stop])
            is_left = (np.abs(steps) > 1).any() or np.count_nonzero(steps != 1) > _LEFT_S * fps
            counts[flaw]["delivered" if is_left else "trimmed" if kept else "dropped"] += 1
            if is_left:
                print(f"delivered: {file}", flush=True)
    return [(flaw, n.total(), n["trimmed"], n["dropped"], n["delivered"]) for flaw, n in counts.items()]


def harm_rows(videos):
    """For each kind of footage, how many usable clips are trimmed, and how many have too little left."""
    counts = defaultdict(Counter)
    for path, video in videos.items():
        spans = filter(None, (labels.usable_span(clip, video) for clip in video["clips"]))
        inside = [(start + _EDGE_S, min(end, start + _HARM_S) - _EDGE_S) for start, end in spans]
        for kept, whole, _ in _delivered(path, inside):
            result = "whole" if kept == whole else "trimmed" if kept else "lost"
            counts[video["kind"]][result] += 1
            if result != "whole":
                print(f"{result}: {path}", flush=True)
    kinds = [*sorted(counts.items()), ("all", sum(counts.values(), Counter()))]
    return [(kind, n.total(), n["trimmed"], n["lost"]) for kind, n in kinds]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--part", choices=("test", "tuning"), default="test")
    parser.add_argument("--clips", type=int, default=32)
    options = parser.parse_args()
    videos = labels.find_videos(options.folder, options.part)
    print_table(
        ("Flaw", "Clips", "Trimmed off", "Dropped", "Delivered"), repair_rows(videos, options.work, options.clips)
    )
    print_table(("Footage", "Usable clips", "Trimmed", "Lost"), harm_rows(videos))


if __name__ == "__main__":
    main()
