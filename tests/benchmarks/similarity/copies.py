"""How many changed copies of real clips `copies: best` finds, which it keeps, and what the scores for damage cost.

    python -m tests.benchmarks.similarity.copies FOLDER WORK [--part tuning] [--copies 2] [--videos FROM TO]
        [--kinds KIND ...]

FOLDER holds the videos of clean_videos.json. The first 5 s of each are an original. Of those up to 480p, ffmpeg
makes copies, of each kind in turn. A job with `scores.text: off` curates them all; a second run resumes it. A copy's
clip is found if it is in one group with the original's clip that it overlaps most. Choose nothing by the part `test`.

The published figure is of `--videos 0 36 --copies 3 --kinds graded marked cropped graded later mirrored`. That run and
`fast_motion` had the 52 test videos from the repositories of prescottc4, NewblyAaron, Ruan-Marcelo, jura39bot,
yashpal4390, anastasia-doroshkova, openvla, ESSOYA, boriiiborii, tarplayer1 and JanSobeslav.
The figure for smaller copies is of `--kinds reduced rescaled`, on the 40 of them that are not from openvla, boriiiborii
or tarplayer1.
"""

import subprocess
from collections import defaultdict
from collections.abc import Iterator
from itertools import cycle, islice
from pathlib import Path
from statistics import median
from typing import Any

import av
import numpy as np

from curation.rules import presets
from pipelines.api.whole_job import curate, score
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.verdicts.copies import _best_first, _groups
from pipelines.spec import parse_spec
from pipelines.spec.changes import resolve
from tests.benchmarks.clean_clips.clean_labels import Delivered, Labels, find_videos, labels_of
from tests.benchmarks.harness import new_parser, print_table

Row = dict[str, Any]
SECONDS, LATER_S, GAP_S = 5, 0.4, 0.5
KINDS = {
    "mirrored": ("hflip", 25),
    "enlarged": ("scale=iw*2:ih*2", 23),
    "cropped": ("crop=iw*0.9:ih*0.9", 25),
    "blended": ("framerate={other_fps}:interp_start=0:interp_end=255:scene=100", 19),
    "later": (f"trim=start={LATER_S},setpts=PTS-STARTPTS", 25),
    "flat": ("eq=contrast=0.6:saturation=0.5", 18),
    # Upside down, so that its halves can only be found through each other.
    "repeated": (f"vflip,tpad=stop_duration={GAP_S}:color=red,split,concat", 25),
    "blocky": ("null", 45),
    "rescaled": ("scale=iw/2:ih/2", 28),
    "reduced": ("scale=iw*3/4:ih*3/4", 20),
    "letterboxed": ("scale=480:400:force_original_aspect_ratio=decrease:force_divisible_by=2,pad=480:400:-1:-1", 28),
    "graded": ("eq=gamma=1.3:contrast=1.15:saturation=1.4:gamma_r=1.1:gamma_b=0.85", 25),
    "marked": ("drawbox=iw*0.8:ih*0.05:iw*0.15:ih*0.08:white@0.7:fill", 25),
}
"""ffmpeg's filter and x264's CRF."""
DEFAULT_KINDS = [kind for kind in KINDS if kind not in ("reduced", "graded", "marked")]
MOST_PIXELS = 854 * 480


def make(videos: list[tuple[int, str]], folder: Path, copies: int, kinds: Iterator[str]) -> None:
    folder.mkdir(parents=True, exist_ok=True)

    def write(name: str, *options: object) -> Path:
        if not (folder / name).exists():
            ffmpeg = ["ffmpeg", "-nostdin", "-v", "error", "-y", "-threads", "1"]
            subprocess.run([*ffmpeg, *map(str, options), folder.parent / name], check=True)
            (folder.parent / name).rename(folder / name)
        return folder / name

    for number, video in videos:
        original = write(f"{number}_original{Path(video).suffix}", "-t", SECONDS, "-i", video, "-an", "-c", "copy")
        with av.open(video) as container:
            stream = container.streams.video[0]
            is_small, other_fps = stream.width * stream.height <= MOST_PIXELS, 30 if stream.guessed_rate < 27 else 25
        for kind in islice(kinds, copies if is_small else 0):
            steps, crf = KINDS[kind]
            steps = steps.format(other_fps=other_fps) + ",crop=trunc(iw/2)*2:trunc(ih/2)*2,format=yuv420p"
            write(
                f"{number}_{kind}.mp4", "-i", original, "-vf", steps, "-crf", crf, "-preset", "veryfast", "-threads", 1
            )


def ranked_rows(dataset: Dataset) -> list[Row]:
    """Return the clips with their `group` of copies, and their `rank` in it."""
    scores = open_catalog(dataset).now().with_all_scores()
    rows = scores.rows(range(scores.clips))
    lengths = {source["source_id"]: source["duration_s"] for source in dataset.sources().to_pylist()}
    for row in rows:
        row["video"], row["kind"] = Path(row["source_uri"]).stem.split("_")
        row["group"], row["rank"] = row["clip_id"], 0
        if row["kind"] == "later":
            row["start_s"] += LATER_S
        elif row["kind"] == "repeated" and row["start_s"] < lengths[row["source_id"]] / 2 - GAP_S:
            row["kind"] = "first showing"
        elif row["kind"] == "repeated":
            row["start_s"] -= lengths[row["source_id"]] / 2
    places, groups = _groups(scores)
    ranks = np.argsort(_best_first(scores, False)[0]) if len(places) else ()
    for place, group, rank in zip(places, groups, ranks, strict=True):
        rows[place] |= {"group": group, "rank": rank}
    return rows


def overlap(first: Row, second: Row) -> float:
    ends = [row["start_s"] + row["duration_s"] for row in (first, second)]
    return min(ends) - max(first["start_s"], second["start_s"])


def report_copies(rows: list[Row]) -> None:
    found, won = defaultdict(list), defaultdict(list)
    for row in (row for row in rows if row["kind"] in KINDS):
        of = row["video"], "first showing" if row["kind"] == "repeated" else "original"
        if same := [each for each in rows if (each["video"], each["kind"]) == of and overlap(each, row) > 0]:
            original = max(same, key=lambda each: overlap(each, row))
            found[row["kind"]].append(original["group"] == row["group"])
            if original["group"] == row["group"]:
                won[row["kind"]].append(original["rank"] < row["rank"])
    print_table(
        ["kind", "copies found", "original wins"], ([each, part(found[each]), part(won[each])] for each in found)
    )
    originals = [row for row in rows if row["kind"] == "original"]
    print(f"distinct clips merged: {len(originals) - len({row['group'] for row in originals})} of {len(originals)}")


def report_damage(rows: list[Row], labels: list[Labels]) -> None:
    limit, by_kind = presets.read("clean")["rules"]["block_damage"]["max"], defaultdict(list)
    for row in rows:
        video = labels[int(row["video"])]
        shown = labels_of(Delivered(row["start_s"], row["start_s"] + row["duration_s"], row["rate_fps"]), video)
        if shown and not any(label.get("defects") for label in shown):
            for kind in ("good", f"good {video['kind']}") if row["kind"] == "original" else (row["kind"],):
                by_kind[kind].append(row)
    table = []
    for kind, some in sorted(by_kind.items()):
        dropped = [row["block_damage"] is None or row["block_damage"] > limit for row in some]
        scored = [row for row in some if row["block_damage"] is not None]
        medians = [f"{median(row[name] for row in scored):.2f}" for name in ("real_scale", "flat_color")]
        table.append([kind, part(dropped), part([row["blended_frames"] > 0.5 for row in scored]), *medians])
    print_table(["kind", "dropped for blocks", "blended above 0.5", "real_scale", "flat_color"], table)


def part(outcomes: list[bool]) -> str:
    return f"{sum(outcomes)} of {len(outcomes)}"


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--part", default="test", choices=["test", "tuning"])
    parser.add_argument("--copies", type=int, default=2, help="of each video")
    parser.add_argument("--videos", type=int, nargs=2, default=(0, None), help="only this range of them")
    parser.add_argument("--kinds", nargs="+", default=DEFAULT_KINDS, choices=list(KINDS))
    parser.add_argument("--embeddings", action="store_true", help="then add CLIP ViT-B/32, and report again")
    options = parser.parse_args()
    videos = find_videos(options.folder, options.part)
    chosen = list(enumerate(videos))[slice(*options.videos)]
    make(chosen, options.work / "videos", options.copies, cycle(options.kinds))
    data = {"input": {"uris": [str(options.work / "videos")]}, "output": str(options.work / "dataset")}
    if not (options.work / "fingerprints-done").exists():
        dataset = curate(
            parse_spec(
                data | {"scores": {"text": "off"}, "shards": {"write": False}, "decision": {"preset": "none"}},
                "benchmark",
            )
        )
        report_copies(rows := ranked_rows(dataset))
        report_damage(rows, list(videos.values()))
        (options.work / "fingerprints-done").touch()
    if options.embeddings:
        report_copies(ranked_rows(score(resolve(data["output"], ("models.roles.similarity=clip_vit_b32_openai",)))))


if __name__ == "__main__":
    main()
