"""How often the checks by CLIP are right about frames of videos that their heads have not seen.

    python -m tests.benchmarks.scores.checks FOLDER

FOLDER holds test videos of the benchmark of clean clips. Each labelled clip gives its middle frame, inside its bars but
with its overlays, and the limits are those of `clean`. A frame has lettering if overlays cover 8 % of its middle.
"""

from collections import Counter
from pathlib import Path

import numpy as np

from curation.rules import presets
from curation.scorers.checks import Checks
from curation.scoring.scorer import ClipInput, Context
from curation.weights.implementations import CHECK_MODEL
from curation.weights.registry import Choice, load
from tests.benchmarks.clean_clips import clean
from tests.benchmarks.clean_clips.clean_labels import find_videos
from tests.benchmarks.harness import new_parser, print_table
from tests.networks.checks.examples import real_examples


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    scorer, rules, counts = Checks(), presets.read("clean")["rules"], Counter[tuple[str, bool, bool]]()
    videos = find_videos(parser.parse_args().folder, "test", lists=clean.LISTS)
    scorer.setup(Context(models={"checks": load(Choice(CHECK_MODEL, CHECK_MODEL.weights))}))
    for path, video in videos.items():
        for example in real_examples(path, video, moments=[0.5]):
            (found,) = scorer.score([ClipInput(np.array([example.image]), np.zeros(1), b"", {})])
            for name, truth in example.truth.items():
                counts[name, truth, bool(np.max(found[name]) > rules[name]["max"])] += 1

    def cell(name: str, truth: bool) -> str:
        return f"{counts[name, truth, True]} of {counts[name, truth, True] + counts[name, truth, False]}"

    rows = [[column.name, cell(column.name, False), cell(column.name, True)] for column in Checks.columns]
    print_table(["above the limit", "without the flaw", "with it"], rows)


if __name__ == "__main__":
    main()
