"""How many re-encoded, rescaled and letterboxed copies of real clips deduplication finds, and how many distinct clips
it merges.

    python -m tests.benchmarks.copies FOLDER WORK [--part tuning] [--embeddings]

FOLDER holds the videos of clean_videos.json. The first 10 s of each are an original, and ffmpeg makes one copy of it,
of each kind in turn. A job with `scores.text: off` curates them all; a second run resumes it. A copy's clip is found if
it ends up in one group with the original's clip that it overlaps most. Choose nothing by the part `test`.
"""

import subprocess
from collections import Counter
from pathlib import Path
from typing import Any

from pipelines.job.curate import curate
from pipelines.job.score import score
from pipelines.job.spec import parse_spec
from pipelines.job.spec.changes import resolve
from tests.benchmarks.clean_labels import find_videos
from tests.benchmarks.harness import new_parser

Row = dict[str, Any]
KINDS = {
    "re-encoded": ("null", 35),
    "rescaled": ("scale=trunc(iw/4)*2:trunc(ih/4)*2", 28),
    "letterboxed": ("scale=480:400:force_original_aspect_ratio=decrease:force_divisible_by=2,pad=480:400:-1:-1", 28),
}
"""ffmpeg's filter and x264's CRF."""


def make(videos: list[str], folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for number, video in enumerate(videos):
        kind, (steps, crf) = list(KINDS.items())[number % len(KINDS)]
        original, copy, partial = (
            folder / f"{number}_original.mkv",
            folder / f"{number}_{kind}.mp4",
            folder / "partial",
        )
        if not copy.exists():
            ffmpeg = ["ffmpeg", "-v", "error", "-y", "-threads", "1"]
            subprocess.run([*ffmpeg, "-t", "10", "-i", video, "-an", "-c", "copy", original], check=True)
            x264 = ["-crf", str(crf), "-preset", "superfast", "-threads", "1", "-pix_fmt", "yuv420p", "-f", "mp4"]
            subprocess.run([*ffmpeg, "-i", original, "-vf", steps, *x264, partial], check=True)
            partial.rename(copy)


def overlap(first: Row, second: Row) -> float:
    ends = [row["start_s"] + row["duration_s"] for row in (first, second)]
    return min(ends) - max(first["start_s"], second["start_s"])


def report(rows: list[Row]) -> None:
    for row in rows:
        row["video"], row["kind"] = Path(row["source_uri"]).stem.split("_")
        row["group"] = row["duplicate_of"] or row["clip_id"]
    originals, copies, found = [row for row in rows if row["kind"] == "original"], Counter(), Counter()
    for row in rows:
        same = [each for each in originals if each["video"] == row["video"] and overlap(each, row) > 0]
        if row["kind"] != "original" and same:
            original = max(same, key=lambda each: overlap(each, row))
            copies[row["kind"]] += 1
            found[row["kind"]] += original["group"] == row["group"]
            if original["group"] != row["group"]:
                spans = [f"{each['start_s']:.1f} s + {each['duration_s']:.1f}" for each in (row, original)]
                print(f"  missed: {row['video']} {row['kind']} at {spans[0]} (original: {spans[1]})")
    kinds = ", ".join(f"{kind} {found[kind]} of {number}" for kind, number in copies.items())
    print(f"copies found: {found.total()} of {copies.total()} ({found.total() / copies.total():.1%}); {kinds}")
    merged = len(originals) - len({row["group"] for row in originals})
    across = len({(row["group"], row["video"]) for row in originals}) - len({row["group"] for row in originals})
    print(f"distinct clips merged: {merged} of {len(originals)}, {across} of them with a clip of another video")
    for group, number in Counter(row["group"] for row in originals).items():
        if number > 1:
            print(
                "  merged:", [f"{row['video']} at {row['start_s']:.1f} s" for row in originals if row["group"] == group]
            )


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--part", default="test", choices=["test", "tuning"])
    parser.add_argument("--embeddings", action="store_true", help="then add CLIP ViT-B/32, and report again")
    options = parser.parse_args()
    make(list(find_videos(options.folder, options.part, "half")), options.work / "videos")
    data = {"input": {"uris": [str(options.work / "videos")]}, "output": str(options.work / "dataset")}
    if not (options.work / "fingerprints-done").exists():
        dataset = curate(parse_spec(data | {"scores": {"text": "off"}, "shards": {"write": False}}, "benchmark"))
        report(dataset.clips().to_pylist())
        (options.work / "fingerprints-done").touch()
    if options.embeddings:
        report(score(resolve(data["output"], ("models.roles.similarity=clip_vit_b32_openai",))).clips().to_pylist())


if __name__ == "__main__":
    main()
