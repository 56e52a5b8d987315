"""Cut detection against its peers: F1, precision, recall and cost of four detectors on the same films, in one run.

    python -m tests.benchmarks.shot_detection.cuts
        films put together by program, and three real ones
    python -m tests.benchmarks.shot_detection.cuts --dataset films --root FOLDER
        real films of many kinds (cut_datasets.py)
    python -m tests.benchmarks.shot_detection.cuts --dataset bbc --root FOLDER
        or clipshots, shot, rai: the field's own sets
    python -m tests.benchmarks.shot_detection.cuts --detectors cascade,adaptive --one-core
    python -m tests.benchmarks.shot_detection.cuts --floors
        also what decoding alone costs
    python -m tests.benchmarks.shot_detection.cuts --whole-set
        all films at once, by the command, against AdaptiveDetector

The films are built once (about ten minutes) under --folder. Each film is given to all detectors in turn, so that they
share whatever else the machine does. Counting rule: cut_scoring.py.
"""

import functools
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import cv2

from curation.video.probe import probe
from tests.benchmarks.harness import new_parser, print_table, timed
from tests.benchmarks.shot_detection.cut_corpus import (
    VERSION,
    Grade,
    Half,
    build,
    built,
    edited,
    graded_built,
    long_shots,
)
from tests.benchmarks.shot_detection.cut_datasets import DATASETS, LISTED, Labelled, load
from tests.benchmarks.shot_detection.cut_floors import FLOORS
from tests.benchmarks.shot_detection.cut_peers import PEERS
from tests.benchmarks.shot_detection.cut_scoring import Counts, Kind, Span, count, coverage, match, settled
from tests.media import BIKES_CUTS, Labels, film

# Films of other people that are known; looked at frame by frame.
_KNOWN: dict[str, list[Span]] = {
    "bikes.mp4": [Span("hard", at, at) for at in BIKES_CUTS],
    "bigbuckbunny.mp4": [],
    "carphone_pristine.mp4": [],
}


@dataclass
class Tally:
    """What one detector did on one set."""

    counts: dict[Kind, Counts] = field(default_factory=lambda: {"hard": Counts(), "gradual": Counts()})
    pairs: list[tuple[Span, Span]] = field(default_factory=list)
    strict: Counts = field(default_factory=Counts)  # with the detections in doubtful stretches counted as false
    film_s: float = 0.0
    wall_s: float = 0.0
    cpu_s: float = 0.0


def labelled(labels: Labels) -> Labelled:
    spans = [
        Span("hard" if join.kind == "hard" else "gradual", join.start_frame, join.end_frame) for join in labels.joins
    ]
    return labels.path, spans, []


def sets(folder: Path) -> dict[str, Callable[[], list[Labelled]]]:
    """The sets of films with their labels; each is built when it is called."""

    def half(name: Half) -> list[Labelled]:
        return [labelled(labels) for _, labels in build(name, folder)]

    def graded(grade: Grade) -> list[Labelled]:
        return [labelled(labels) for labels in graded_built("held_out", folder, grade)]

    return {
        "tuning": functools.partial(half, "tuning"),
        "held_out": functools.partial(half, "held_out"),
        "edited": lambda: [labelled(built(spec, folder / f"v{VERSION}" / "edited")) for spec in edited()],
        "dark": functools.partial(graded, "dark"),
        "grey": functools.partial(graded, "grey"),
        "long 720p": lambda: [labelled(built(long_shots(), folder / f"v{VERSION}"))],
        "real": lambda: [(film(name), spans, []) for name, spans in _KNOWN.items()],
    }


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--folder", type=Path, default=Path(tempfile.gettempdir()) / "clipmill-cut-films")
    parser.add_argument("--dataset", choices=[*LISTED, *DATASETS], help="films that people made, instead")
    parser.add_argument("--root", type=Path, help="where the films of the dataset lie")
    parser.add_argument("--detectors", default=",".join(PEERS))
    parser.add_argument("--sets", help="comma-separated; all by default")
    parser.add_argument("--one-core", action="store_true", help="pin this process to one core")
    parser.add_argument("--each", action="store_true", help="also what each film's detections missed or added")
    parser.add_argument("--floors", action="store_true", help="also what decoding alone costs (cut_floors.py)")
    parser.add_argument("--whole-set", action="store_true", help="instead: wall time for all films on all cores")
    options = parser.parse_args()
    if bool(options.dataset) != bool(options.root):
        parser.error("--dataset and --root belong together: what to count, and where it lies")
    if options.one_core:
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
        cv2.setNumThreads(1)
    finders = {name: PEERS[name]() for name in options.detectors.split(",")}
    tallies: dict[str, dict[str, Tally]] = defaultdict(lambda: defaultdict(Tally))
    chosen = sets(options.folder)
    if options.dataset:
        chosen = {options.dataset: lambda: load(options.dataset, options.root)}
    if options.sets:
        if unknown := set(options.sets.split(",")) - set(chosen):
            parser.error(f"no set is called {', '.join(sorted(unknown))}; there are {', '.join(chosen)}")
        chosen = {label: chosen[label] for label in options.sets.split(",")}
    if options.whole_set:
        whole_set([path for films in chosen.values() for path, _, _ in films()])
        return
    for label, films in chosen.items():
        for path, truth, doubtful in films():
            duration = probe(path).duration_s
            runs = {name: functools.partial(finder, path) for name, finder in finders.items()}
            if options.floors:
                runs |= {name: functools.partial(floor, path, truth) for name, floor in FLOORS.items()}
            for name, run in runs.items():
                with timed() as cost:
                    detected = run()
                    found = settled(detected, doubtful, truth)
                pairs, surplus = match(truth, found)
                for group in (label, "all"):
                    tally = tallies[group][name]
                    for kind, counts in count(truth, found).items():
                        tally.counts[kind] += counts
                    tally.strict = sum(count(truth, detected).values(), tally.strict)
                    tally.pairs += pairs
                    tally.film_s += duration
                    tally.wall_s += cost.wall_s
                    tally.cpu_s += cost.cpu_s
                if options.each:
                    missed = [span for span in truth if not any(span is pair[0] for pair in pairs)]
                    cpu_ms = 1000 * cost.cpu_s / duration
                    print(f"{label:9} {path.name:34} {name:10} {cpu_ms:6.1f} ms/s", missed, surplus)
    show(tallies)


def whole_set(paths: list[Path], runs: int = 3) -> None:
    """Print wall times for all films: `clipmill cuts` given all of them, its start included, and AdaptiveDetector on
    one after another, with as many decoder threads as OpenCV takes, its start not included.

    The command runs before each quarter of what the detector does: a machine's speed changes within a minute.
    """
    adaptive = PEERS["adaptive"]()
    command = [str(Path(sys.executable).with_name("clipmill")), "cuts", "--json", *map(str, paths)]
    ratios = []
    for _ in range(runs):
        ours, theirs = [], 0.0
        for quarter in range(4):
            with timed() as cost:
                subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
            ours.append(cost.wall_s)
            with timed() as cost:
                for path in paths[quarter::4]:
                    adaptive(path)
            theirs += cost.wall_s
        ratios.append(theirs / statistics.mean(ours))
        each = " ".join(f"{wall:.1f}" for wall in ours)
        print(f"{len(paths)} films: clipmill cuts {each} s, AdaptiveDetector {theirs:.1f} s: {ratios[-1]:.2f}x")
    print(f"median {statistics.median(ratios):.2f}x on {len(os.sched_getaffinity(0))} cores")


def show(tallies: dict[str, dict[str, Tally]]) -> None:
    """Print the table; ratios are Adaptive's cost over the detector's."""
    header = ["films", "detector", "all P", "R", "F1", "hard P", "R", "F1", "gradual P", "R", "F1", "covered"]
    header += ["x real time", "CPU s", "adaptive / this, wall and CPU", "strict F1"]
    rows = []
    for label, by_name in tallies.items():
        for name, tally in by_name.items():
            hard, gradual = tally.counts["hard"], tally.counts["gradual"]
            cells = [f"{v:.3f}" for c in (hard + gradual, hard, gradual) for v in (c.precision, c.recall, c.f1)]
            cells.append(f"{coverage(tally.pairs):.2f}")
            cells += [f"{tally.film_s / tally.wall_s:.1f}", f"{tally.cpu_s:.1f}"]
            base = by_name.get("adaptive")
            ratio = f"{base.wall_s / tally.wall_s:.2f} / {base.cpu_s / tally.cpu_s:.2f}" if base else "-"
            rows.append([label, name, *cells, ratio, f"{tally.strict.f1:.3f}"])
    print_table(header, rows)


if __name__ == "__main__":
    main()
