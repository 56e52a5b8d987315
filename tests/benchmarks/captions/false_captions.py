"""How many captions of `--profile small` hold a false statement, and how well `similarity` finds them.

    python -m tests.benchmarks.captions.false_captions [VIDEOS]

false_captions.json lists 60 clips of real web videos by address, hash and time span. Each has the merged caption of
`smolvlm2_500m` (`before`) and of `smolvlm2_500m_cautious` (`after`), what is false in it, and its `similarity`.
`spatial` is the latter's caption of the middle frame alone. The captions were model-labelled from the first, middle and
last frame. The settings were chosen on 32 other videos.

With VIDEOS, a folder of these videos, the clips are captioned again and timed (30 CPU minutes). Captions that differ
from the labelled ones are printed. 8-bit arithmetic depends on the CPU, so some may.

A caption is false if it names something that three frames contradict or do not show; what they cannot settle counts as
true. Labelling was blind, except for the spatial captions.
"""

from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch

from curation.clips.frames import reduced
from curation.scorers.captions.captioners import Captioners
from curation.scoring.scorer import KEY_FRAMES, ClipInput
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from curation.weights.registry import choose, load
from tests.benchmarks.harness import find_listed, new_parser, read_list, timed

_ALL_ROLES = ("caption_spatial", "caption_temporal", "caption_merge")


class Side(NamedTuple):
    """A way to caption the clips, and the column that is judged."""

    model: str
    roles: tuple[str, ...] = _ALL_ROLES
    column: str = "caption_merged"


SIDES = {
    "before": Side("smolvlm2_500m"),
    "after": Side("smolvlm2_500m_cautious"),
    "spatial": Side("smolvlm2_500m_cautious", ("caption_spatial",), "caption_spatial"),
}


def caption_again(folder: Path, clips: list[dict[str, Any]]) -> None:
    found = find_listed(clips, folder)
    inputs = [key_frames(path, clip["span_s"]) for path, clip in found.items()]
    for name, side in SIDES.items():
        writers = {role: {"implementation": side.model} for role in ("caption_spatial", "caption_temporal")}
        choices = choose("small", writers)
        captioners = Captioners(**{role.removeprefix("caption_"): load(choices[role]) for role in side.roles})
        with timed() as cost:
            rows = captioners.captioned(inputs)
        print(f"{name}: {cost.cpu_s / len(rows):.1f} s of CPU time a clip")
        for clip, row in zip(found.values(), rows, strict=True):
            if row[side.column] != clip[name]["caption"]:
                print(f"  {clip['source']}: {row[side.column]}")


def key_frames(path: Path, span_s: list[float]) -> ClipInput:
    info = probe(path)
    first, end = np.searchsorted(info.times_s, span_s)
    decoded = FilmFrames(info).full(info.pts[[first, (first + end - 1) // 2, end - 1]].tolist())
    frames = np.stack([reduced(image, KEY_FRAMES.short_side) for _, image in decoded])
    return ClipInput(frames, np.zeros(len(frames)), b"", {})


def report(side: str, captions: list[dict[str, Any]]) -> None:
    is_false = np.array([bool(each["false"]) for each in captions])
    words = np.median([len(each["caption"].split()) for each in captions])
    print(f"{side}: {is_false.sum()} of {len(captions)} false, median {words:g} words")
    if "similarity" not in captions[0]:
        return
    similarity = np.array([each["similarity"] for each in captions])
    quarter = is_false[similarity.argsort()][: len(captions) // 4]
    auc = (similarity[is_false][:, None] < similarity[~is_false]).mean()
    print(f"  least similar first: {quarter.sum()} false among the first {len(quarter)}, AUC {auc:.2f}")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path, nargs="?")
    clips = read_list("false_captions")
    if videos := parser.parse_args().videos:
        torch.set_num_threads(1)
        caption_again(videos, clips)
    for side in SIDES:
        report(side, [clip[side] for clip in clips])
    changes = [bool(clip["after"]["false"]) - bool(clip["before"]["false"]) for clip in clips]
    print(f"{changes.count(-1)} became true, {changes.count(1)} became false")


if __name__ == "__main__":
    main()
