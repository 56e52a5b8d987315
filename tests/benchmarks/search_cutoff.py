"""The cut-off of a text search: how many of the clips above it show what was asked for, and how many of those it finds.

    python -m tests.benchmarks.search_cutoff FOLDER [--part test] [--model conse]

FOLDER holds the videos of `clean_videos.json`. Of each, the first two seconds of its first clip count, by three frames.
`search_cutoff.json` has 25 queries per part with the videos that match them (model-labelled from one frame each); five
of them match none. The cut-offs were chosen on the part `tuning`.
"""

from pathlib import Path

import numpy as np
import torch

from curation.scorers.duplicates.groups import clip_vectors
from curation.weights.registry import choose, load
from pipelines.catalog._cutoff import cutoff
from tests.benchmarks.clean_labels import find_videos
from tests.benchmarks.harness import new_parser, read_list
from tests.benchmarks.search import frames


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--part", default="test", choices=("tuning", "test"))
    parser.add_argument("--model", default="clip_vit_b32_openai")
    args = parser.parse_args()
    torch.set_num_threads(1)
    model = load(choose("off", {"similarity": {"implementation": args.model}})["similarity"])
    vectors = {}
    for path, video in find_videos(args.folder, args.part, "half").items():
        if video["clips"]:
            start, end = video["clips"][0]["span_s"]
            end = min(end, start + 2)
            shown = frames(Path(path), [start + 0.2, (start + end) / 2, end - 0.2])
            vectors[video["sha256"][:6]] = clip_vectors(model.embed_images(shown)[None])[0]
    queries = read_list("search_cutoff")[args.part]
    similarity = model.embed_texts(list(queries)) @ np.stack(list(vectors.values())).T
    true = np.array([[name in matching for name in vectors] for matching in queries.values()])
    least = np.array([[cutoff(model.name, row.max(), text=True, example=False, negative=False)] for row in similarity])
    print(f"{model.name}: {len(vectors)} clips, {len(queries)} queries, {true.sum()} true matches")
    for name, kept in (("first 20", np.argsort(np.argsort(-similarity)) < 20), ("cut-off", similarity >= least)):
        right, absent = (kept & true).sum(), kept[~true.any(axis=1)].sum()
        print(
            f"{name:9} precision {right / kept.sum():.2f}  recall {right / true.sum():.2f}  for absent things {absent}"
        )


if __name__ == "__main__":
    main()
