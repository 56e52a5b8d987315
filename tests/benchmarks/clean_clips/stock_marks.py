"""How many videos with a stock agency's mark are found, and how many others are taken for one.

    python -m tests.benchmarks.clean_clips.stock_marks MARKED PLAIN WORK [--part tuning]

MARKED holds the videos of stock_videos.json, which are curated into WORK with `--preset clean`. A mark is found if
each clip of its video has an overlay across the middle. PLAIN holds those of clean_videos.json; the agencies' templates
are matched with the start of each labelled clip of those without a mark.
"""

from collections import defaultdict
from pathlib import Path

import numpy as np

import clipmill
from curation.clips.frames import ClipFrames
from curation.clips.mask import stored_mask
from curation.scorers.overlays.agencies import agency_mark
from curation.scorers.overlays.bars import inside_bars
from curation.video.probe import probe
from tests.benchmarks.clean_clips.clean_labels import MAX_CLIPS, Labels, find_videos
from tests.benchmarks.harness import find_listed, new_parser, print_table, read_list


def has_mark(clip: clipmill.Clip) -> bool:
    """Whether a likely overlay lies where the agencies put theirs."""
    return any(box.left < 0.5 < box.right and box.top < 0.65 and box.bottom > 0.45 for box in stored_mask(clip))


def is_mistaken(path: Path, video: Labels) -> bool:
    """Whether a template matches any of a video's labelled clips."""
    times_s, data = probe(path).times_s, path.read_bytes()
    for start_s, end_s in (label["span_s"] for label in video["clips"][:MAX_CLIPS]):
        frames = ClipFrames(data).gray(np.searchsorted(times_s, np.arange(start_s + 0.1, end_s, 0.5)[:7]))
        if agency_mark(frames, inside_bars(frames)):
            return True
    return False


def main() -> None:
    parser = new_parser(__doc__)
    for name in ("marked", "plain", "work"):
        parser.add_argument(name, type=Path)
    parser.add_argument("--part", choices=("tuning", "test"), default="test")
    options = parser.parse_args()
    marked = find_listed((each for each in read_list("stock_videos") if each["part"] == options.part), options.marked)
    clipmill.curate(list(marked), options.work, preset="clean")
    found: dict[Path, list[bool]] = defaultdict(list)
    for clip in clipmill.open(options.work):
        found[Path(clip.source_uri)].append(has_mark(clip))
    by_agency = defaultdict(list)
    for path, clips in found.items():
        for name in ("all", marked[path]["stock_mark"]):
            by_agency[name].append(all(clips))
    print_table(
        ["agency", "found", "videos with clips"], [[name, sum(each), len(each)] for name, each in by_agency.items()]
    )
    videos = find_videos(options.plain, options.part)
    plain = {path: video for path, video in videos.items() if video["clips"] and "stock_mark" not in video}
    mistaken = [Path(path).name for path, video in plain.items() if is_mistaken(Path(path), video)]
    print(f"{len(mistaken)} of {len(plain)} other videos are taken for marked", *mistaken)


if __name__ == "__main__":
    main()
