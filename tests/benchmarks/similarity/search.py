"""Finding clips by words: how often a model finds the right one of all, and what it costs.

    python -m tests.benchmarks.similarity.search FOLDER [MODEL ...]

FOLDER holds films that `search_films.json` lists, whatever they are called; it says where each is from. One shot of
each film counts, by three of its frames, as in a dataset. The sentence about it is model-written, after a look at
these. Recall at 1 and at 10: the share of the sentences whose own clip is the first of all, or among the first ten.
"""

from pathlib import Path

import av
import cv2
import numpy as np
import torch

from curation.scorers.duplicates.groups import clip_vectors
from curation.scoring.scorer import KEY_FRAMES
from curation.weights.registry import choose, load
from tests.benchmarks.harness import find_listed, new_parser, read_list, timed

MODELS = ("clip_vit_b32_openai",)


def frames(path: Path, times_s: list[float]) -> list[np.ndarray]:
    """The frames of a film at these times, as they travel with a clip."""
    found = []
    with av.open(str(path)) as container:
        for number, frame in enumerate(container.decode(video=0)):
            shown = frame.time if frame.time is not None else number / 25
            if shown >= times_s[len(found)] - 1e-3:
                scale = min(1.0, KEY_FRAMES.short_side / min(frame.width, frame.height))
                size = round(frame.width * scale), round(frame.height * scale)
                picture = cv2.resize(frame.to_ndarray(format="rgb24"), size, interpolation=cv2.INTER_AREA)
                found.append(picture)
                if len(found) == len(times_s):
                    return found
    raise SystemExit(f"{path} ends before {times_s[-1]} s")


def measure(name: str, clips: list[list[np.ndarray]], sentences: list[str]) -> None:
    """Print a line about a model."""
    model = load(choose("off", {"similarity": {"implementation": name}})["similarity"])
    texts = model.embed_texts(sentences)
    model.embed_images(clips[0])  # the first call of a network sets it up
    with timed() as cost:
        pictures = clip_vectors(np.stack([model.embed_images(clip) for clip in clips]))
    likeness = texts @ pictures.T
    ranks = (likeness > likeness.diagonal()[:, None]).sum(axis=1)
    recalls = "  ".join(f"R@{most} {(ranks < most).mean():.2f}" for most in (1, 10))
    print(f"{name:22}{recalls}   {cost.cpu_s / len(clips):.3f} s of CPU time a clip")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("models", nargs="*", default=MODELS, metavar="MODEL", help="implementations of the similarity")
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    videos = find_listed(read_list("search_films"), arguments.folder)
    clips = [frames(path, video["at_s"]) for path, video in videos.items()]
    for name in arguments.models:
        measure(name, clips, [video["caption"] for video in videos.values()])


if __name__ == "__main__":
    main()
