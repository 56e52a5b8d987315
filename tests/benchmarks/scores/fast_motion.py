"""Both versions of `motion.coarse` against flow that is chained through every frame, and against a rendered speed.

    python -m tests.benchmarks.scores.fast_motion FOLDER [--part tuning] [--shots 200]

FOLDER holds videos of clean_videos.json. The first 4 s of each labelled clip are scored. The reference is the paper's
Farneback flow between all neighbouring frames, so it shares that method's errors. Choose nothing by the part `test`.
"""

import time
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import cv2
import numpy as np

from curation.clips.frames import ClipFrames
from curation.scorers.motion import coarse_flow
from curation.scorers.motion.scorer import Motion
from curation.scoring.scorer import SMALL_FRAMES, ClipInput, Context
from curation.video.probe import probe
from model.world.corpus import FPS, SEEN, Shot
from tests.benchmarks.clean_clips.clean_labels import find_videos
from tests.benchmarks.harness import new_parser, print_table
from tests.curation.inspected import part_of_video, small_frames

SECONDS, MARGIN_S = 4, 0.1
FAST, SLOW, TOLERANCE = 1.5, 0.5, 0.3


def real_clips(folder: Path, part: str) -> Iterator[ClipInput]:
    for path, video in find_videos(folder, part).items():
        info = probe(path)
        for label in video["clips"]:
            start_s, end_s = label["span_s"]
            end_s = min(end_s - MARGIN_S, start_s + SECONDS)
            first, stop = np.searchsorted(info.times_s, [start_s + MARGIN_S, end_s])
            frames = part_of_video(info, first, stop)
            if len(frames.numbers) > 1:
                small = small_frames(info, first + frames.numbers, SMALL_FRAMES.short_side)
                yield ClipInput(small, frames.edges_s[frames.numbers], b"", {}, decoded=frames)


def rendered_clip(shot: Shot) -> ClipInput:
    frames = shot.frames()
    run = np.stack(coarse_flow.grey_frames(frames, 96))  # as large as a job's run of a square video
    numbers = np.arange(0, len(frames), FPS // 2)
    decoded = ClipFrames(b"")
    decoded.run, decoded.numbers, decoded.edges_s = run, numbers, np.arange(len(frames) + 1) / FPS
    return ClipInput(frames[numbers], numbers / FPS, b"", {}, decoded=decoded)


def through_every_frame(clip: ClipInput) -> float:
    frames = coarse_flow.grey_frames(clip.decoded.run, coarse_flow.FLOW_SHORT_SIDE_PX)
    pixels = np.dstack(np.indices(frames[0].shape, np.float32)[::-1])
    fields = []
    for first, last in pairwise(clip.decoded.numbers):
        places = pixels.copy()
        for pair in pairwise(frames[first : last + 1]):
            flow = coarse_flow.farneback(*pair)
            places += cv2.remap(flow, places, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
        fields.append(coarse_flow.reduce_field(places - pixels))
    return coarse_flow.mean_flow_magnitude(np.stack(fields), np.diff(clip.times))


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--part", default="test", choices=["test", "tuning"])
    parser.add_argument("--shots", type=int, default=200, help="rendered ones, of a moving shape and a still camera")
    options = parser.parse_args()
    cv2.setNumThreads(1)
    clips = list(real_clips(options.folder, options.part))
    reference = np.array([through_every_frame(clip) for clip in clips])
    is_fast, is_slow = reference > FAST, reference < SLOW
    seconds = sum(np.ptp(clip.times) for clip in clips)
    random = np.random.default_rng(0)
    shots = [Shot.random(random, SEEN[number % len(SEEN)]) for number in range(options.shots)]
    rendered = [rendered_clip(shot) for shot in shots]
    table = []
    for version, scorer in enumerate((Motion().as_paper(), Motion()), start=1):
        scorer.setup(Context())
        started = time.process_time()
        scores = np.array([scorer._measure(clip)["score"] for clip in clips])
        cost_ms = 1000 * (time.process_time() - started) / seconds
        close = np.count_nonzero(np.abs(scores[is_fast] / reference[is_fast] - 1) < TOLERANCE)
        of_shots = [row["motion_coarse"] for row in scorer.score(rendered)]
        correlation = np.corrcoef(of_shots, [shot.travel for shot in shots])[0, 1]
        slow = f"{np.median(scores[is_slow]):.3f}" if is_slow.any() else ""
        table.append([version, f"{close} of {is_fast.sum()}", slow, f"{correlation:.2f}", f"{cost_ms:.1f}"])
    print(f"{len(clips)} clips, of which {is_slow.sum()} are slow")
    print_table(["version", "fast clips within 30 %", "median slow clip", "rendered speed", "CPU ms a second"], table)


if __name__ == "__main__":
    main()
