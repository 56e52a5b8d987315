"""How many captions of `--profile small` hold a false statement, and how well `similarity` finds them.

    python -m tests.benchmarks.false_captions [VIDEOS]

false_captions.json lists 60 clips of real web videos by address, hash and time span. Each has the merged caption of
`smolvlm2_500m` (`before`) and of `smolvlm2_500m_cautious` (`after`), what is false in it, and its `similarity`. The
captions were model-labelled from the first, middle and last frame. The settings were chosen on 32 other videos.

With VIDEOS, a folder of these videos, the clips are captioned again (20 CPU minutes), and captions that differ from the
labelled ones are printed. 8-bit arithmetic depends on the CPU, so some may.
"""

from pathlib import Path
from typing import Any

import numpy as np

from curation.scorers.captions.captioners import Captioners
from curation.scoring.scorer import KEY_FRAMES, ClipInput
from curation.video.clip_frames import reduced
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from curation.weights.registry import choose, load
from tests.benchmarks.harness import find_listed, new_parser, read_list

MODELS = {"before": "smolvlm2_500m", "after": "smolvlm2_500m_cautious"}


def caption_again(folder: Path, clips: list[dict[str, Any]]) -> None:
    paths = {clip["sha256"]: path for path, clip in find_listed(clips, folder).items()}
    for side, name in MODELS.items():
        roles = {f"caption_{kind}": {"implementation": name} for kind in ("spatial", "temporal")}
        choices = choose("small", roles)
        captioners = Captioners(
            **{role.removeprefix("caption_"): load(choices[role]) for role in (*roles, "caption_merge")}
        )
        for clip in (clip for clip in clips if clip["sha256"] in paths):
            info = probe(paths[clip["sha256"]])
            first, end = np.searchsorted(info.times_s, clip["span_s"])
            decoded = FilmFrames(info).full(info.pts[[first, (first + end - 1) // 2, end - 1]].tolist())
            frames = np.stack([reduced(image, KEY_FRAMES.short_side) for _, image in decoded])
            (row,) = captioners.captioned([ClipInput(frames, np.zeros(len(frames)), b"", {})])
            if row["caption_merged"] != clip[side]["caption"]:
                print(f"{side}, {clip['source']}: {row['caption_merged']}")


def report(side: str, captions: list[dict[str, Any]]) -> None:
    is_false = np.array([bool(each["false"]) for each in captions])
    similarity = np.array([each["similarity"] for each in captions])
    words = np.median([len(each["caption"].split()) for each in captions])
    quarter = is_false[similarity.argsort()][: len(captions) // 4]
    auc = (similarity[is_false][:, None] < similarity[~is_false]).mean()
    print(f"{side}: {is_false.sum()} of {len(captions)} false, median {words:g} words")
    print(f"  least similar first: {quarter.sum()} false among the first {len(quarter)}, AUC {auc:.2f}")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path, nargs="?")
    clips = read_list("false_captions")
    if videos := parser.parse_args().videos:
        caption_again(videos, clips)
    for side in MODELS:
        report(side, [clip[side] for clip in clips])
    changes = [bool(clip["after"]["false"]) - bool(clip["before"]["false"]) for clip in clips]
    print(f"{changes.count(-1)} became true, {changes.count(1)} became false")


if __name__ == "__main__":
    main()
