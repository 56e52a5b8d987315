"""What each rule of the default detector gains: a job's clips with that rule switched off, on the tuning videos.

    python -m tests.benchmarks.shot_detection.cut_rules VIDEOS WORK [--sets edited,single,rare,sweep]

- `edited`: the videos of cut_films_validation.json and the tuning parts of clean_videos.json and clean_footage.json,
  without those that the networks were trained on. Up to 1,200 frames of each count.
- `single`: the tuning part of single_shots.json.
- `rare`: edits that are too rare in those videos, composed from the single shots: jump cuts with the same framing,
  also to a darker take, dissolves of four seconds and in one panel, fades that a cut interrupts, and cuts under a
  flash or a whip.
- `sweep`: the cells of cut_sweep.py that have graphics, from the shots of the validation videos.

A clip is delivered if it is long enough, and its `continuity` passes the preset `clean`. A transition is left if a
delivered clip holds it, and a shot is harmed if no delivered clip has all but 0.25 s of it. Each cell gives how many
more and how many fewer there are without the rule. The reduced frames are kept in WORK.

Other rules were tried, and none saved more than two transitions or shots: trims at weak candidates, jump cuts by
replaced pixels, exact ends beside a blank frame, following the detail through a weak candidate, a test for passing
objects, and removing blurred bars. The first two each harmed ten shots.

The paper's passes gain nothing here, and stay because they are the paper's. Removing bars gains where they are wide,
which `hidden_cuts` measures. Without splits, `continuity` drops the whole clip, so fewer transitions are left and more
shots are harmed.
"""

import json
import pickle
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import islice, pairwise
from pathlib import Path
from unittest.mock import patch

import numpy as np

from curation.cuts import margins
from curation.cuts.cascade import _extent, _transitions, verify
from curation.cuts.cascade._passes import Content
from curation.cuts.cascade.judge import Transition
from curation.cuts.continuity import continuity
from curation.cuts.cut import MIN_CONFIDENCE, Cut
from curation.cuts.pairs import HEIGHT, WIDTH, luma, thumb
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.benchmarks.harness import find_listed, new_parser, print_table, read_list
from tests.benchmarks.shot_detection import cut_sweep, hidden_cuts
from tests.benchmarks.shot_detection.cut_datasets import load
from tests.networks.cuts.films import FILMS

MAX_FRAMES = 1200
MIN_CONTINUITY = 0.7
LOST_S = 0.25
INVISIBLE = 0.1  # of a gradual transition, at either end
SWEEP_SHOTS = 6
RARE_PAIRS, RARE_FPS = 24, 25
DARKER = 0.6
Frames = tuple[float, float]


@dataclass(frozen=True)
class Video:
    """`error`: the frames by which its labels may be off."""

    name: str
    thumbs: np.ndarray
    rate_fps: float
    transitions: list[Frames]
    doubtful: list[Frames]
    error: float = 2
    min_s: float = 2.0


def nothing(*_):
    return []


def unchanged(thumbs, found, rate_fps):
    return found, []


def without_candidates(rule):
    return lambda *given: (rule(*given)[0], [])


def only_if(is_hard, unsettled=_extent._unsettled):
    return lambda side, hard, rate_fps: unsettled(side, hard, rate_fps) if hard == is_hard else 0


RULES = {
    # name: what is patched to switch it off
    "bars are removed": (_transitions, "without_bars", lambda thumbs: thumbs),
    "held frames are skipped": (_transitions, "new_frames", lambda thumbs, _: np.arange(len(thumbs))),
    "the networks run at 6 fps too": (_transitions, "_slow", nothing),
    "colours weigh a proposal": (Content, "weigh", lambda _, candidate, hard_cuts: candidate),
    "the paper's passes": (Content, "passes", nothing),
    "jump cuts": (_transitions, "jump_cuts", nothing),
    "blends": (_transitions, "blends", nothing),
    "the extent": (_transitions, "widened", unchanged),
    "the extent of hard cuts": (_extent, "_unsettled", only_if(is_hard=False)),
    "the extent of gradual transitions": (_extent, "_unsettled", only_if(is_hard=True)),
    "the extent: unsettled frames are trimmed": (_transitions, "widened", without_candidates(_transitions.widened)),
    "the extent: a step that stands out": (_extent, "_stands_out", lambda *_: False),
    "fades": (_transitions, "with_fades", unchanged),
    "fades beside hard cuts": (_transitions, "with_fades", without_candidates(_transitions.with_fades)),
    "margins": (margins, "_widened", lambda cut, *_: cut),
    "splits at rejected candidates": (margins, "_LIKELY", np.inf),
}
EXPENSIVE = (
    *((_transitions, name) for name in ("without_bars", "Tracks", "Content", "evidence", "_slow", "blends")),
    (_transitions, "jump_cuts"),
    (verify.Verifier, "scored"),
)


def remembered(function: Callable) -> Callable:
    """Return the function with a cache, which knows arrays by their contents."""
    results = {}

    def cached(*given):
        key = tuple(zlib.crc32(np.ascontiguousarray(x)) if isinstance(x, np.ndarray) else repr(x) for x in given)
        if key not in results:
            results[key] = function(*given)
        return results[key]

    return cached


def read(path: Path, work: Path) -> tuple[np.ndarray, float]:
    cache = work / f"{zlib.crc32(path.read_bytes()):08x}.pickle"
    if not cache.exists():
        info = probe(path)
        thumbs = np.stack([thumb(frame) for _, frame in islice(FilmFrames(info).every(), MAX_FRAMES)])
        cache.write_bytes(pickle.dumps((thumbs, float(info.nominal_rate))))
    return pickle.loads(cache.read_bytes())


def edited(folder: Path, work: Path) -> Iterator[Video]:
    trained_on = {video["sha256"] for video in json.loads(FILMS.read_text())}
    tuning = [video for video in read_list("clean_videos") + read_list("clean_footage") if video["part"] == "tuning"]
    listed = [video for video in tuning + read_list("cut_films_validation") if video["sha256"] not in trained_on]
    for path, video in find_listed(listed, folder).items():
        thumbs, rate = read(path, work)
        if "transitions" in video:
            yield Video(path.name, thumbs, rate, [each[1:] for each in video["transitions"]], video["doubtful"])
            continue
        unlabelled_s = [(-1, video.get("from_s", -1)), (video.get("until_s", 1e6), 1e6), *video.get("doubtful_s", [])]
        transitions, doubtful = (rate * np.array(each) for each in (video["transitions_s"], unlabelled_s))
        yield Video(path.name, thumbs, rate, transitions.tolist(), doubtful.tolist(), error=0.1 * rate)


def single(folder: Path, work: Path) -> Iterator[Video]:
    for path in find_listed((video for video in read_list("single_shots") if video["part"] == "tuning"), folder):
        yield Video(path.name, *read(path, work), [], [])


def rare(folder: Path, work: Path) -> Iterator[Video]:
    shots = [video.thumbs for video in single(folder, work) if len(video.thumbs) >= 150 and video.rate_fps < 31]
    for number, (one, other) in enumerate(islice(pairwise(shots), RARE_PAIRS)):
        for kind, (thumbs, span) in rare_edits(one[:150], other[:150]).items():
            yield Video(f"{kind}-{number}", thumbs, RARE_FPS, [span], [], error=0, min_s=0.5)


def rare_edits(one: np.ndarray, other: np.ndarray) -> dict[str, tuple[np.ndarray, Frames]]:
    """Return by kind the edited frames of two shots, and the transition in them."""

    def dissolved(into: np.ndarray, start: int, end: int) -> np.ndarray:
        weights = np.clip((np.arange(len(one)) - start + 1) / (end - start + 1), 0, 1)[:, None]
        return np.rint((1 - weights) * one + weights * into).astype(np.uint8)

    def hidden(effect: Callable) -> np.ndarray:
        side = hidden_cuts.SIDE
        return hidden_cuts.under(effect, np.concatenate([one[:side], other[:side]]))

    collage, black = one.copy(), np.where(np.arange(one.shape[1]) < WIDTH * HEIGHT, 16, 128)
    luma(collage)[..., : WIDTH // 3] = luma(dissolved(other, 40, 60))[..., : WIDTH // 3]
    darker = one[55:95].copy()
    luma(darker)[:] = DARKER * luma(darker)
    around_cut = hidden_cuts.SIDE - 3, hidden_cuts.SIDE + 3
    return {
        "jump": (np.concatenate([one[:40], one[55:95]]), (40, 40)),
        "darker": (np.concatenate([one[:40], darker]), (40, 40)),
        "slow": (dissolved(other, 25, 125), (25, 125)),
        "panel": (collage[:100], (40, 60)),
        "fade": (np.concatenate([dissolved(black, 40, 85)[:70], other[:30]]), (43, 70)),
        "flash": (hidden(hidden_cuts.flash), around_cut),
        "whip": (hidden(hidden_cuts.whip), around_cut),
    }


def sweep(folder: Path, work: Path) -> Iterator[Video]:
    shots = cut_sweep.extract_shots(load("validation", folder), work)
    for cell in (cell for cell in cut_sweep.cells() if cell.graphics != "none"):
        path, *spans = cut_sweep.build(cell, cut_sweep.choose_shots(cell, shots, SWEEP_SHOTS), work)
        transitions, doubtful = ([(span.start, span.end) for span in each] for each in spans)
        yield Video(cell.name, *read(path, work), transitions, doubtful, error=0, min_s=0.5)


def between(spans: list[Frames], frames: int) -> list[Frames]:
    """Return the stretches that these spans leave."""
    ordered = [(0, 0), *sorted(spans), (frames, frames)]
    reached = np.maximum.accumulate([end for _, end in ordered])
    return [(start, min(end, frames)) for start, (_, (end, _)) in zip(reached, pairwise(ordered), strict=False)]


def as_cut(found: Transition) -> Cut:
    sure, exact = found.probability, (found.exact_start, found.exact_end)
    return Cut(found.end, 0.0, found.kind, found.start, found.end, sure, 0.0, sure, *exact)


def delivered(video: Video) -> list[Frames]:
    found = _transitions.transitions(video.thumbs, video.rate_fps, MIN_CONFIDENCE)
    (cuts, candidates), frames = (list(map(as_cut, each)) for each in found), len(video.thumbs)
    left_out = margins.with_margins(cuts, candidates, frames, video.rate_fps, video.min_s)
    clips = between([(cut.start_frame, cut.end_frame) for cut in left_out], frames)
    clips = [(start, end) for start, end in clips if end - start >= video.min_s * video.rate_fps]
    possible = [(each.start_frame, each.end_frame, each.confidence) for each in candidates]
    return [clip for clip in clips if continuity(possible, *clip) >= MIN_CONTINUITY]


def mistakes(video: Video) -> tuple[set, set, int]:
    """Return the transitions that are left and the shots that are harmed, and the number of shots."""
    clips, left, harmed = delivered(video), set(), set()
    for start, end in video.transitions:
        slack = video.error + INVISIBLE * (end - start)
        if any(first < end - slack and start + slack < last for first, last in clips):
            left.add((video.name, start))
    shots = between(video.transitions + video.doubtful, len(video.thumbs))
    shots = [(start, end) for start, end in shots if end - start >= (video.min_s + LOST_S) * video.rate_fps]
    for start, end in shots:
        longest = max((min(end, last) - max(start, first) for first, last in clips), default=0)
        if end - start - longest > LOST_S * video.rate_fps + video.error:
            harmed.add((video.name, start))
    return left, harmed, len(shots)


def compare(videos: Iterator[Video]) -> dict[str, list[str]]:
    """Return two cells of the table for each rule."""
    left, harmed, transitions, shots = defaultdict(set), defaultdict(set), 0, 0
    for video in videos:
        with ExitStack() as patches:
            for owner, name in EXPENSIVE:
                patches.enter_context(patch.object(owner, name, remembered(getattr(owner, name))))
            for rule, change in {"": None, **RULES}.items():
                with patch.object(*change) if change else ExitStack():
                    now_left, now_harmed, count = mistakes(video)
                left[rule] |= now_left
                harmed[rule] |= now_harmed
        transitions += sum(start < len(video.thumbs) for start, _ in video.transitions)
        shots += count
    cells = {"with all rules": [f"{len(left[''])} of {transitions}", f"{len(harmed[''])} of {shots}"]}
    for rule in RULES:
        cells[rule] = [f"+{len(each[rule] - each[''])} -{len(each[''] - each[rule])}" for each in (left, harmed)]
    return cells


def main() -> None:
    sets = {"edited": edited, "single": single, "rare": rare, "sweep": sweep}
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--sets", default=",".join(sets))
    options = parser.parse_args()
    options.work.mkdir(parents=True, exist_ok=True)
    header, rows = ["without the rule"], defaultdict(list)
    for name in options.sets.split(","):
        header += [f"{name}: transitions left", f"{name}: shots harmed"]
        for rule, cells in compare(sets[name](options.videos, options.work)).items():
            rows[rule] += cells
    print_table(header, ([rule, *cells] for rule, cells in rows.items()))


if __name__ == "__main__":
    main()
