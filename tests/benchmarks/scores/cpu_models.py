"""The CPU path of CLIP against plain float32: CPU time and agreement, on one thread.

    python -m tests.benchmarks.scores.cpu_models FOLDER [--part tuning] [--clips 60] [--profile small]

A clip is the first labelled one of a video of clean_videos.json, up to 6.5 s. Both sides take turns on the same clips.
Decoding and loading are left out.
Aesthetics need LAION's head.
To see a CPU without AVX-512, set ONEDNN_MAX_CPU_ISA, FBGEMM_ENABLE_INSTRUCTIONS and MKL_ENABLE_INSTRUCTIONS to AVX2,
and ATEN_CPU_CAPABILITY to avx2.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from scipy.stats import spearmanr

from curation.video.probe import probe
from curation.weights.registry import choose, is_present, load
from tests.benchmarks.clean_clips.clean_labels import find_videos
from tests.benchmarks.harness import new_parser, timed
from tests.curation.inspected import small_frames

TEXTS = (
    "a person talks to the camera",
    "A car drives down a city street at night while the camera follows it.",
    "A group of people play a ball game on a green field. They run from left to right, and one of them falls.",
    "an animal in the wild",
    "A close-up of hands that prepare food on a wooden table in a bright kitchen.",
    "An animated character walks through a colourful landscape.",
)


def sampled(path: str, span_s: Sequence[float], short_side_px: int, count: int) -> np.ndarray:
    """`count` frames from the first to the last."""
    info = probe(Path(path))
    times = (info.pts - info.pts[0]) * float(info.time_base)
    first, last = span_s[0] + 0.05, min(span_s[1] - 0.05, span_s[0] + 6.5)
    wanted = np.linspace(first, last, count)
    nearest = np.abs(times[:, None] - wanted).argmin(0)
    return small_frames(info, nearest, short_side_px)


def compared(name: str, items: Sequence[Any], *sides: Callable[[Any], Any], step: int = 8) -> list[np.ndarray]:
    """The results of the old and the new side, whose times are printed."""
    results, cpu_s = ([], []), [0.0, 0.0]
    for start in range(0, len(items), step):
        for side, run in enumerate(sides):
            with timed() as cost:
                results[side].extend(run(items[start : start + step]))
            cpu_s[side] += cost.cpu_s
    old, new = (1000 * each / len(items) for each in cpu_s)
    print(f"{name}: {old:.0f} and {new:.0f} ms of CPU time each, {old / new:.2f} times ({len(items)})", flush=True)
    return [np.array(each) for each in results]


def agreement(name: str, old: np.ndarray, new: np.ndarray) -> None:
    old, new = old.ravel(), new.ravel()
    print(
        f"  {name}: rank correlation {spearmanr(old, new)[0]:.4f}, mean {old.mean():.3f}, "
        f"mean change {(new - old).mean():+.4f}, largest {np.abs(new - old).max():.4f}"
    )


def clip(spans: dict[str, Any], profile: str) -> None:
    frames, choices = [frame for each in spans.items() for frame in sampled(*each, 480, 3)], choose(profile)
    old, new = load(choices["similarity"], int8=False), load(choices["similarity"])

    def padded(texts: Sequence[str]) -> np.ndarray:
        return old._model.encode_text(old._loaded[1](texts), normalize=True).numpy()

    images = compared("CLIP, frames", frames, old.embed_images, new.embed_images, step=24)
    texts = compared("CLIP, texts", TEXTS * 4, padded, new.embed_texts, step=24)
    cosines = (images[0] * images[1]).sum(1)
    print(f"  cosine of old and new embedding: mean {cosines.mean():.4f}, least {cosines.min():.4f}")
    similarities = [each[: len(TEXTS)] @ seen.T for each, seen in zip(texts, images, strict=True)]
    agreement("similarity to each text", *similarities)
    print(f"  for the worst text alone: {min(spearmanr(*each)[0] for each in zip(*similarities, strict=True)):.4f}")
    if is_present(choices["aesthetic"].weights[0]):
        agreement("aesthetic", *map(load(choices["aesthetic"]).score, images))


if __name__ == "__main__":
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--part", default="test")
    parser.add_argument("--clips", type=int, default=60)
    parser.add_argument("--profile", default="small")
    asked = parser.parse_args()
    torch.set_num_threads(1)
    labelled = [(path, each) for path, each in find_videos(asked.folder, asked.part, "half").items() if each["clips"]]
    with torch.inference_mode():
        clip({path: each["clips"][0]["span_s"] for path, each in labelled[: asked.clips]}, asked.profile)
