"""The measures of clean.py for both tiers, on datasets that were curated from its videos with default settings.

    python -m tests.benchmarks.clean_clips.tiers FOLDER WORK DATASET... [--part tuning] [--each] [--no-pixels]

The datasets are `hd` and `low-resolution` in the folder that clean.py has named, or that of a job on FOLDER. They get
the decision `finetune`, whose clips are judged in the job's shards. WORK gets the contact sheets, and lets a second run
skip finished videos. `--no-pixels` takes seconds: it trusts the stored ranges and crops, so it misses what an export
does wrong, and it draws no sheets. With it, `--without-checks` ignores the rules on CLIP's checks.

For `finetune`, every labelled clip of a video counts, and not only four. A clip is not usable for it if it is

    too small   its labelled image, inside its bars but before any crop, is below the preset's `short_side`
    too still   the preset's limits of motion drop all stored clips that show it
"""

import argparse
from collections import Counter, defaultdict
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq

from curation.rules import presets
from curation.scorers import checks
from tests.benchmarks.clean_clips import clean, clean_run
from tests.benchmarks.clean_clips import clean_labels as labels
from tests.benchmarks.clean_clips.clean_labels import Delivered, Labels
from tests.benchmarks.clean_clips.clean_sheets import write_sheets
from tests.benchmarks.clean_clips.rule_gains import planned_delivery
from tests.benchmarks.harness import file_hash, new_parser, of_command

Rows = list[dict[str, Any]]

FINETUNE = "finetune"
_STILL = {"motion.coarse below", "motion.subject below"}


def why_unfit(label: Labels, video: Labels, rows: Rows) -> str | None:
    """Return why `finetune` is not meant to keep a labelled clip that is usable for `clean`. `rows`: of its video."""
    span = labels.usable_span(label, video)
    if not span or not rows:
        return None
    left, top, right, bottom = label.get("inside_bars", labels.WHOLE)
    short_side = min(rows[0]["width"] * (right - left), rows[0]["height"] * (bottom - top)) / 100
    if short_side < presets.read(FINETUNE)["rules"]["short_side"]["min"]:
        return "too small"
    showing = clean.rows_showing(span, rows)
    return "too still" if showing and all(_STILL.intersection(row["reasons"]) for row in showing) else None


def is_kept(clip: Delivered, rows: Rows) -> bool:
    """Whether the stored clip that it was made from is kept. If it is not recognized, that may be any of them."""
    if clip.recognized:
        rows = [max(rows, key=lambda row: labels.overlap_s(clip, (row["start_s"], row["start_s"] + row["duration_s"])))]
    return any(not row["reasons"] for row in rows)


def exported(dataset: Path, path: str, video: Labels, work: Path) -> list[Delivered]:
    """Return the clips of a video in the job's shards."""
    version = file_hash(dataset / "shards/default/index.json")[:12]
    file = work / f"{version}-{video['sha256'][:16]}.json"
    found = clean.cached(file, clean_run.exported_clips, dataset, {path: video})
    return [Delivered(**fields) for fields in found.get(path, ())]


def _stored_clips(dataset: Path, decision: str, options: argparse.Namespace) -> Rows:
    rows, ignored = clean_run.stored_clips(dataset, decision), checks.COLUMNS if options.without_checks else ()
    return [row | {"reasons": [each for each in row["reasons"] if each.split()[0] not in ignored]} for row in rows]


def _delivered(dataset: Path, videos: dict[str, Labels], options: argparse.Namespace) -> dict[str, list[Delivered]]:
    kept = {row["clip_id"] for row in _stored_clips(dataset, "default", options) if not row["reasons"]}
    planned = defaultdict(list)
    for part in sorted(dataset.glob("clips/*.parquet")):
        for row in pq.read_table(part).to_pylist():
            if row["clip_id"] in kept and row["source_uri"] in videos:
                planned[row["source_uri"]].append(planned_delivery(row))
    if options.no_pixels:
        return planned
    return {path: exported(dataset, path, videos[path], options.work) for path in planned}


def _rows_by_video(options: argparse.Namespace, decision: str, videos: dict[str, Labels]) -> dict[str, Rows]:
    rows = [row for dataset in options.datasets for row in _stored_clips(dataset, decision, options)]
    return {path: [row for row in rows if row["source_uri"] == path] for path in videos}


def _mark_unfit(videos: dict[str, Labels], rows: dict[str, Rows]) -> Counter[str]:
    unfit = Counter[str]()
    for path, video in videos.items():
        video["counts_all_clips"] = True
        for label in video["clips"]:
            if why := why_unfit(label, video, rows[path]):
                label["is_unfit"] = True
                unfit[why] += 1
    return unfit


def _print_tier(
    tier: str,
    delivered: dict[str, list[Delivered]],
    videos: dict[str, Labels],
    rows: dict[str, Rows],
    options: argparse.Namespace,
) -> None:
    cameras = {path: clean.tally_camera(rows[path], video) for path, video in videos.items()}
    clean.print_results(delivered, videos, cameras, each=options.each)
    lost = {path: clean.losses(delivered[path], rows[path], video) for path, video in videos.items()}
    clean.print_losses(lost)
    if not options.no_pixels:
        work = options.work / tier
        work.mkdir(exist_ok=True)
        write_sheets(lost, work / "lost")
        clean.print_severe(delivered, videos, work)


def _options() -> argparse.Namespace:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("datasets", type=Path, nargs="+")
    parser.add_argument("--part", choices=("tuning", "test"), default="test")
    parser.add_argument("--each", action="store_true", help="list the faulty clips")
    parser.add_argument("--no-pixels", action="store_true", help="judge the stored ranges and crops, not the shards")
    parser.add_argument("--without-checks", action="store_true", help="as if no pretrained model had looked")
    options = parser.parse_args()
    if options.without_checks and not options.no_pixels:
        parser.error("--without-checks needs --no-pixels: the shards lack the clips that the checks drop")
    return options


def main() -> None:
    options = _options()
    videos = labels.find_videos(options.folder, options.part, lists=clean.LISTS)
    options.work.mkdir(parents=True, exist_ok=True)
    delivered: dict[str, list[Delivered]] = {path: [] for path in videos}
    for dataset in options.datasets:
        of_command("decide", dataset, "--preset", FINETUNE)
        delivered |= _delivered(dataset, videos, options)

    print("clean")
    rows = _rows_by_video(options, "default", videos)
    _print_tier("clean", delivered, videos, rows, options)

    rows = _rows_by_video(options, FINETUNE, videos)
    unfit = _mark_unfit(videos, rows)
    print(f"{FINETUNE}; not usable for it: {unfit['too small']} too small, {unfit['too still']} too still")
    best = {path: [clip for clip in clips if is_kept(clip, rows[path])] for path, clips in delivered.items()}
    _print_tier(FINETUNE, best, videos, rows, options)


if __name__ == "__main__":
    main()
