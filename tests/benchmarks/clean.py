"""How many kept clips are clean and unharmed, and how many usable clips are delivered, by kind of footage.

    python -m tests.benchmarks.clean FOLDER WORK [--part tuning] [--no-filters] [--checkout OTHER] [--kind phone]

FOLDER holds the videos of clean_videos.json, under any names. WORK gets a folder for each version of the code, with the
datasets and contact sheets of the exported clips; a second run skips the finished steps. Choose nothing by the part
`test`.
"""

import argparse
import hashlib
import json
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from tests.benchmarks import clean_labels as labels
from tests.benchmarks import clean_peer, clean_pixels, clean_run
from tests.benchmarks.clean_labels import Delivered, Labels
from tests.benchmarks.harness import new_parser, print_table, with_interval

Tally = dict[str, tuple[int, int]]
"""For each measure, the count and the total of one video."""


def judged_clips(exported: Sequence[Delivered], video: Labels) -> list[Delivered]:
    """The first four that lie mostly where the video has labels."""
    inside = [clip for clip in exported if (clip.start_s + clip.end_s) / 2 < video.get("until_s", np.inf)]
    return sorted(inside, key=lambda clip: clip.start_s)[: labels.MAX_CLIPS]


def faults(clip: Delivered, video: Labels) -> set[str]:
    """Flaws that were left, and harm that was done."""
    return labels.flaws(clip, video) | labels.harms(clip, video)


def tally_clips(exported: Sequence[Delivered], video: Labels) -> Tally:
    """A usable clip is delivered if clips without a fault cover half of its usable part."""
    kept = judged_clips(exported, video)
    good = [clip for clip in exported if not faults(clip, video)]
    usable = [span for label in video["clips"] if (span := labels.usable_span(label, video))]
    whole = [label["span_s"] for label in video["clips"] if labels.is_usable(label, video)]

    def delivered_s(span: Sequence[float]) -> float:
        return sum(labels.overlap_s(clip, span) for clip in good)

    def is_delivered(span: Sequence[float]) -> bool:
        return 2 * delivered_s(span) >= span[1] - span[0]

    plain = [clip for clip in kept if labels.labels_of(clip, video) and not labels.has_overlays(clip, video)]
    return {
        "kept clips clean and unharmed": _count([clip in good for clip in kept]),
        "usable clips delivered": _count(list(map(is_delivered, usable))),
        "of those usable from end to end": _count(list(map(is_delivered, whole))),
        "usable seconds delivered": (round(sum(map(delivered_s, usable))), round(sum(b - a for a, b in usable))),
        "needless crops on clean clips": _count(["needless crop" in labels.harms(clip, video) for clip in plain]),
    }


def tally_camera(rows: Sequence[dict[str, Any]], video: Labels) -> Tally:
    """Each labelled move against the stored clip that covers most of it."""
    stored = [(Delivered(row["start_s"], row["start_s"] + row["duration_s"], 0), row["camera"]) for row in rows]
    right = []
    for label in video["clips"]:
        overlaps = [(labels.overlap_s(clip, label["span_s"]), camera) for clip, camera in stored if camera]
        overlap_s, camera = max(overlaps, default=(0.0, None))
        if "camera" in label and overlap_s >= labels.MIN_CLIP_S / 2:
            right.append(camera == label["camera"])
    return {"camera right": _count(right)}


def tally_cuts(found_s: Sequence[Sequence[float]], video: Labels) -> Tally:
    """Missed cuts of the labelled ones, and false cuts of the reported ones."""
    true, missed, false = labels.cut_errors(found_s, video)
    return {"missed cuts": (missed, true), "false cuts": (false, true - missed + false)}


def print_by_kind(tallies: dict[str, Tally], videos: dict[str, Labels]) -> None:
    measures, rows = list(next(iter(tallies.values()))), []
    for kind in ("all", *labels.KINDS):
        if chosen := [tally for path, tally in tallies.items() if kind in ("all", videos[path]["kind"])]:
            rows.append([kind, *(_cell(np.array([tally[measure] for tally in chosen])) for measure in measures)])
    print_table(["%", *measures], rows)


def _cell(counts: np.ndarray) -> str:
    count, total = counts.sum(0)
    return f"{count}/{total}, {with_interval(100 * counts[:, 0], counts[:, 1], digits=0)}"


def _count(results: Sequence[bool]) -> tuple[int, int]:
    return sum(results), len(results)


def _cached(file: Path, compute: Callable[..., Any], *arguments: object) -> Any:
    if not file.exists():
        file.write_text(json.dumps(compute(*arguments)))
    return json.loads(file.read_text())


def _hash(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:6]


def _options() -> argparse.Namespace:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--part", choices=("tuning", "test"), default="test")
    parser.add_argument("--checkout", type=Path, default=Path(__file__).parents[2], help="of the product to measure")
    parser.add_argument("--kind", choices=labels.KINDS, action="append", help="only these kinds")
    parser.add_argument("--no-filters", action="store_true", help="the baseline: curate without `--preset clean`")
    parser.add_argument("--data-juicer", metavar="PYTHON", help="measure it instead; see clean_peer.py")
    parser.add_argument("--no-cuts", action="store_true", help="skip the separate run of shot detection")
    parser.add_argument("--each", action="store_true", help="list the faulty clips and the videos that lose clips")
    return parser.parse_args()


def main() -> None:
    options = _options()
    videos = labels.find_videos(options.folder, options.part)
    videos = {path: video for path, video in videos.items() if video["kind"] in (options.kind or labels.KINDS)}
    if options.data_juicer:
        exported = clean_peer.exported_clips(options.data_juicer, videos, options.work.resolve() / "data-juicer")
        print_results(exported, videos, {path: {} for path in videos}, each=options.each)
        return
    checkout = options.checkout.resolve()
    inputs = _hash(json.dumps([(path, video["sha256"]) for path, video in videos.items()]).encode())
    work = options.work.resolve() / f"{options.part}-{inputs}-{clean_run.code_version(checkout)}"
    if options.no_filters:
        work /= "no-filters"
    filters = () if options.no_filters else ("--preset", "clean")
    work.mkdir(parents=True, exist_ok=True)
    print(f"{len(videos)} videos; datasets and contact sheets are in {work}", flush=True)

    judge = _hash(Path(clean_pixels.__file__).read_bytes())
    exported = {}
    rows = []
    for name, hd in (("hd", True), ("low-resolution", False)):
        if paths := [path for path in videos if clean_run.is_hd(path) == hd]:
            cost = _cached(work / f"{name}-cost.json", clean_run.curate, checkout, paths, work / name, filters)
            ratio = cost["job_s"] / cost["decode_s"]
            print(f"{name}: {len(paths)} videos, {cost['job_s']:.0f} s of CPU time, {ratio:.2f} times the decode")
            exported |= _cached(work / f"{name}-exported-{judge}.json", clean_run.exported_clips, work / name)
            rows += clean_run.stored_clips(work / name)
    cuts = None if options.no_cuts else _cached(work / "cuts.json", clean_run.detect_cuts, checkout, list(videos))

    others = {}
    for path, video in videos.items():
        others[path] = tally_camera([row for row in rows if row["source_uri"] == path], video)
        others[path] |= tally_cuts(cuts[path], video) if cuts else {}
    print_results(exported, videos, others, each=options.each)


def print_results(exported: dict[str, Any], videos: dict[str, Labels], others: dict[str, Tally], *, each: bool) -> None:
    """`others`: the measures that are not of the exported clips."""
    tallies, reasons = {}, Counter[str]()
    for path, video in videos.items():
        clips = [Delivered(**fields) for fields in exported.get(path, ())]
        tallies[path] = tally_clips(clips, video) | others[path]
        for clip in judged_clips(clips, video):
            reasons.update(found := faults(clip, video))
            if each and found:
                print(f"  {Path(path).name} at {clip.start_s:.1f} s: {', '.join(sorted(found))}")
        delivered, usable = tallies[path]["usable clips delivered"]
        if each and delivered < usable:
            print(f"  {Path(path).name}: {delivered} of {usable} usable clips delivered")
    print_by_kind(tallies, videos)
    print("faults of kept clips:", ", ".join(f"{name} {count}" for name, count in reasons.most_common()))


if __name__ == "__main__":
    main()
