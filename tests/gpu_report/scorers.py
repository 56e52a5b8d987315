"""Clips a second of each model of the profile `paper`, and how far its results are from the CPU's.

    python -m tests.gpu_report.scorers work

The frames are decoded beforehand. Random weights cost what trained ones do, but for two models: VideoBLIP never ends a
caption early, and the merging model's answers are refused, so each is written a second time with beams.

The difference is relative, on one clip. A captioner's is that of what its language model is given, and the merging
model's that of its likelihood of the captions.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import av
import numpy as np
import torch

from curation.precision import fast_autocast
from curation.scorers.embedding.clip_embeddings import preprocess
from curation.scorers.motion.coarse_flow import CoarseMotion
from curation.scorers.motion.farneback_torch import CoarseMotionOnDevice
from curation.weights import registry
from tests.benchmarks.harness import print_table
from tests.gpu_report import inputs
from tests.gpu_report.bench import DEVICE, ON_GPU, enter_work_folder, peak_gib, seconds
from tests.media import film

CLIPS = 64 if ON_GPU else 1
_SIZE = {"width": 800, "height": 450} if ON_GPU else {"width": 160, "height": 90}
_CAPTIONS = ("a dog sits on the grass", "a dog runs after a ball")


class Use(NamedTuple):
    """What a stage asks of a model for so many clips, and the numbers that are compared between devices."""

    run: Callable[[Any, int], object]
    numbers: Callable[[Any], Any] | None = None


def uses() -> dict[str, Use]:
    """The clip has 5 s, and so 11 frames at 2 fps."""
    with av.open(film("bigbuckbunny.mp4")) as video:
        sampled = [frame for frame in video.decode(video=0) if frame.time % 0.5 < 1 / 25][: None if ON_GPU else 2]
    frames = np.stack([frame.to_ndarray(format="rgb24", **_SIZE) for frame in sampled])
    times_s = np.array([frame.time for frame in sampled])
    keys = [frames[0], frames[len(frames) // 2], frames[-1]]

    def seen_by_coca(model: Any) -> torch.Tensor:
        image = preprocess(keys[1], model._size_px, model._mean, model._std, model._device)
        with fast_autocast(model._device):
            return model._model._encode_image(image)[1]

    return {
        "coarse": Use(lambda model, clips: [each["score"] for each in model.measure([(frames, times_s)] * clips)]),
        "flow": Use(lambda model, clips: [each.score for each in model.score_many([(frames, times_s)] * clips)]),
        "text": Use(lambda model, clips: [model.ratio(keys) for _ in range(clips)]),
        "similarity": Use(lambda model, clips: model.embed_images(keys * clips)),
        "caption_spatial": Use(lambda model, clips: model.caption([keys[1]] * clips), seen_by_coca),
        "caption_temporal": Use(
            lambda model, clips: model.caption([list(frames)] * clips),
            lambda model: model._language_inputs(model._pixels([keys])),
        ),
        "caption_merge": Use(
            lambda model, clips: model.merge([_CAPTIONS] * clips), lambda model: model.surprise(_CAPTIONS)
        ),
    }


def numbers_of(use: Use, model: Any) -> np.ndarray:
    with torch.inference_mode():
        found = use.numbers(model) if use.numbers else use.run(model, 1)
    return np.asarray(found.float().cpu() if isinstance(found, torch.Tensor) else found, np.float64)


def coarse_motion(device: str) -> CoarseMotion:
    return CoarseMotion() if device == "cpu" else CoarseMotionOnDevice(device)


def measure(use: Use, name: str, load: Callable[..., Any]) -> list[str]:
    model = load(device=DEVICE.type)
    use.run(model, CLIPS)  # the first run plans the kernels
    peak_gib()
    clips_per_s = CLIPS / seconds(lambda: use.run(model, CLIPS))
    memory_gib, found = peak_gib(), numbers_of(use, model)
    expected = numbers_of(use, load(device="cpu")) if ON_GPU else found
    if not np.isfinite(found).all():
        raise SystemExit(f"{name} gives {found}")
    difference = np.linalg.norm(found - expected) / max(np.linalg.norm(expected), 1e-2)
    return [name, f"{clips_per_s:.3g}", f"{memory_gib:.1f}", f"{difference:.2%}"]


def main() -> None:
    enter_work_folder(__doc__)
    choices = registry.choose("paper", inputs.paper_roles())
    models = {role: (each.implementation.name, partial(registry.load, each)) for role, each in choices.items()}
    models["coarse"] = CoarseMotion.name, coarse_motion
    rows = (measure(use, *models[role]) for role, use in uses().items())
    print_table(("model", "clips a second", "GiB", "from the CPU's"), rows)


if __name__ == "__main__":
    main()
