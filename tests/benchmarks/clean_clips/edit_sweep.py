"""What the preset `clean` makes of good shots after harmless edits, with marks, and as still images or snow.

    python -m tests.benchmarks.clean_clips.edit_sweep FOLDER WORK [--part tuning] [--every 3] [--edits still]

FOLDER holds videos of clean_videos.json and single_shots.json. Each video gives one landscape shot without bars,
overlays or defects. The overlay network was trained on none of them. edits.py has the edits:

    group     a result is right if
    harmless  the shot is delivered whole
    mark      no part of the mark is delivered; a mark that cannot be seen does not count
    still     nothing is delivered

Choose nothing by the part `test`.
"""

import argparse
import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from curation.video.probe import probe
from tests.benchmarks.clean_clips import edits
from tests.benchmarks.clean_clips.clean_in_process import Clean
from tests.benchmarks.clean_clips.clean_labels import Labels
from tests.benchmarks.harness import find_listed, new_parser, print_table, read_list, with_interval
from tests.networks.overlays.footage import VIDEOS

_SMALLEST_PX = 240
_MARGIN_S = 0.1  # beside a labelled cut
_FLAWS = {"logo", "subtitles", "defects", "true_fps"}


class Shot(NamedTuple):
    video: Path
    start_s: float
    sha256: str
    kind: str


class Case(NamedTuple):
    shot: Shot
    name: str
    file: Path


def untrained_videos(folder: Path, part: str, *lists: str) -> dict[Path, Labels]:
    """Return the videos of a part of these lists on which the overlay network was not trained."""
    trained = {video["sha256"] for video in json.loads(VIDEOS.read_text())}
    listed = (video for name in lists for video in read_list(name))
    return find_listed((video for video in listed if video["part"] == part and video["sha256"] not in trained), folder)


def good_shots(folder: Path, part: str) -> list[Shot]:
    """Return the first good shot of each video, in the order of the videos' hashes."""
    shots = []
    for path, video in untrained_videos(folder, part, "single_shots", "clean_videos").items():
        info = probe(path)
        width, height = info.display_size
        for clip in video.get("clips", [{"span_s": (0, info.duration_s)}]):
            start_s, end_s = clip["span_s"]
            is_good = _FLAWS.isdisjoint(clip) and "inside_bars" not in clip
            if is_good and width > height >= _SMALLEST_PX and end_s - start_s >= edits.SECONDS + 2 * _MARGIN_S:
                shots.append(Shot(path, start_s + _MARGIN_S, video["sha256"], video["kind"]))
                break
    return sorted(shots, key=lambda shot: shot.sha256)


def cases(shots: Sequence[Shot], work: Path, every: int, words: Sequence[str] = ()) -> Iterator[Case]:
    """Yield the edited shots. Files that WORK has already are used again.

    Args:
        every: each edit is made on every so manyth shot, and the edits take turns.
        words: only the edits that have one of them in their name or group.
    """
    work.mkdir(parents=True, exist_ok=True)
    for number, shot in enumerate(shots):
        plain = work / "shot.nut"
        plain.unlink(missing_ok=True)
        for turn, (name, edit) in enumerate(edits.EDITS.items()):
            if (number + turn) % every or (words and not any(word in f"{edit.group} {name}" for word in words)):
                continue
            file = work / f"{shot.sha256[:10]} {name}.mp4"
            unseen = file.with_suffix(".unseen")
            if not file.exists() and not unseen.exists():
                if not plain.exists():
                    edits.write_shot(shot.video, shot.start_s, plain)
                edits.write_edit(plain, edit, file)
                if edit.group == edits.MARK and not edits.is_visible(plain, file, edit):
                    file.rename(unseen)
            if file.exists():
                yield Case(shot, name, file)


def options_parser(docstring: str | None) -> argparse.ArgumentParser:
    parser = new_parser(docstring)
    parser.add_argument("folder", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--every", type=int, default=1, help="make each edit on only every so manyth shot")
    return parser


def main() -> None:
    parser = options_parser(__doc__)
    parser.add_argument("--part", choices=("tuning", "test"), default="test")
    parser.add_argument("--edits", nargs="+", default=(), help="only those with such a word in their name or group")
    options = parser.parse_args()
    shots, clean = good_shots(options.folder, options.part), Clean()
    by_edit, by_group = defaultdict(list), defaultdict(lambda: defaultdict(list))
    for shot, name, file in cases(shots, options.work, options.every, options.edits):
        edit = edits.EDITS[name]
        if mistake := edits.mistake(edit, clean.clips(file)):
            print(f"  {file.name}: {mistake}", flush=True)
        by_edit[name].append(not mistake)
        by_group[edit.group][shot].append(not mistake)

    print(f"{len(shots)} shots: {dict(Counter(shot.kind for shot in shots))}")
    made = (name for name in edits.EDITS if name in by_edit)
    print_table(["edit", "right", "shots"], ([name, sum(by_edit[name]), len(by_edit[name])] for name in made))
    rows = []
    for group, by_shot in by_group.items():
        right, counts = list(map(sum, by_shot.values())), list(map(len, by_shot.values()))
        rows.append([group, sum(right), sum(counts), with_interval(right, counts, 2)])
    print_table(["group", "right", "edited shots", "fraction"], rows)


if __name__ == "__main__":
    main()
