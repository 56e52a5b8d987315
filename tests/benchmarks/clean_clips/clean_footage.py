"""How many videos of each kind of difficult footage the preset `clean` gets right.

    python -m tests.benchmarks.clean_clips.clean_footage FOLDER WORK [--part tuning] [--checkout OTHER]
        [--footage framed]

FOLDER holds the videos of clean_footage.json, under any names. Their labels are those of clean_labels.py, and `footage`
names the difficulty. Within each kind of footage the videos were sorted by their hashes and put into `tuning` and
`test` in turn, before the product saw them. Choose nothing by the part `test`.

    footage          a video is right if
    word_captions    no delivered clip shows its captions, which appear word by word
    no_text          no frame of a clip has a text area above the paper's 7 %; these show people, and no text
    framed           no delivered clip shows the decorated or blurred frame, and each usable clip is delivered
    phone_recording  no delivered clip shows the phone's buttons or its control panel
    jump_cuts        no delivered clip has a cut; these are between close-ups of one subject

The videos without text also give the false alarms of this checkout's text detectors, on two grey frames a second.

`clean_footage` has 55 videos, model-labelled from contact sheets. Three pairs of videos share a creator across tuning
and test. One of the test videos of phone recordings is from the creator of four tuning videos of `clean`, on which the
search for the home bar was designed. That search and the one for a frame on all four sides were added after a first run
on the test videos, from tuning videos alone. Most shots of the jump cuts are shorter than a clip, and such a video
passes if nothing is delivered.
"""

import argparse
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import cv2
import numpy as np

from curation.scorers.text.fast_text import FastTextArea
from curation.scorers.text.text_area import union_ratio
from tests.benchmarks.clean_clips import clean, clean_run
from tests.benchmarks.clean_clips.clean_labels import Delivered, Labels, labelled_s
from tests.benchmarks.harness import find_listed, print_table, read_list
from tests.networks.overlays.footage import decoded

_MOST_TEXT = 0.07
_FLAWS = {
    "word_captions": {"subtitles"},
    "no_text": set(),
    "framed": {"bars"},
    "phone_recording": {"logo", "graphics"},
    "jump_cuts": {"cut"},
}


def mistakes(exported: Sequence[Delivered], rows: Sequence[dict[str, Any]], video: Labels) -> set[str]:
    """Return what went wrong with a video's own difficulty. `rows` are its stored clips, kept or not."""
    from_s, until_s = labelled_s(video)
    # A label's flaw counts even in a clip that lies mostly outside the labelled time.
    shown = [clip for clip in exported if clip.start_s < until_s and from_s < clip.end_s]
    found = {fault for clip in shown for fault in clean.faults(clip, video)} & _FLAWS[video["footage"]]
    if video["footage"] == "framed":
        found.update(f"lost: {cause}" for cause, _ in clean.losses(exported, rows, video))
    if video["footage"] == "no_text":
        labelled = [row for row in rows if row["start_s"] < until_s and from_s < row["start_s"] + row["duration_s"]]
        areas = (area for row in labelled for area in row["text_area"] or ())
        found.update(f"text area {area:.2f}" for area in areas if area > _MOST_TEXT)
    return found


def print_false_alarms(videos: dict[str, Labels]) -> None:
    """Print in how many frames of these videos without text the default detector finds some."""
    of_videos = (decoded(Path(path), video["clips"][-1]["span_s"][1]) for path, video in videos.items())
    frames = [cv2.cvtColor(frame, cv2.COLOR_GRAY2RGB) for some in of_videos for frame in some]
    detector = FastTextArea()
    areas = np.array([union_ratio(detector.boxes(frame), *frame.shape[:2]) for frame in frames])
    table = [[detector.name, len(frames), int((areas > 0).sum()), int((areas > _MOST_TEXT).sum())]]
    print_table(["detector", "frames without text", "with a box", "above 7 %"], table)


def _options() -> argparse.Namespace:
    parser = clean_run.options_parser(__doc__)
    parser.add_argument("--footage", choices=_FLAWS, action="append", help="only these kinds")
    return parser.parse_args()


def main() -> None:
    options = _options()
    listed = (video for video in read_list("clean_footage") if video["part"] == options.part)
    wanted = (video for video in listed if video["footage"] in (options.footage or _FLAWS))
    videos = {str(path): video for path, video in find_listed(wanted, options.folder).items()}
    options.work.mkdir(parents=True, exist_ok=True)
    dataset = options.work.resolve() / f"footage-{options.part}"
    cost = clean_run.curate(options.checkout.resolve(), list(videos), dataset, ("--preset", "clean"))
    print(f"{len(videos)} videos, {cost['job_s']:.0f} s of CPU time; the dataset is {dataset}")

    exported, rows = clean_run.exported_clips(dataset, videos), clean_run.stored_clips(dataset)
    is_right = defaultdict(list)
    for path, video in videos.items():
        clips = [Delivered(**fields) for fields in exported.get(path, ())]
        found = mistakes(clips, [row for row in rows if row["source_uri"] == path], video)
        is_right[video["footage"]].append(not found)
        if found:
            print(f"  {Path(path).name}, {video['footage']}: {', '.join(sorted(found))}")
    table = [[name, sum(each), len(each), f"{100 * sum(each) / len(each):.0f}"] for name, each in is_right.items()]
    print_table(["footage", "right", "videos", "%"], sorted(table))
    if without_text := {path: video for path, video in videos.items() if video["footage"] == "no_text"}:
        print_false_alarms(without_text)


if __name__ == "__main__":
    main()
