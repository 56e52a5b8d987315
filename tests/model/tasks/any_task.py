"""Runs the task of a tiny model, whichever it is."""

import torch
from torch import Tensor, nn

from model.tasks import ImageToVideo, Interpolation, Orbit, TextToVideo, VideoModel
from model.tasks.sampling import SamplingOptions

FRAMES = {"text_to_video": 4, "image_to_video": 4, "interpolation": 5, "orbit": 4}
QUICK = {"steps": 2}


def image(seed: int = 0, size: tuple[int, int] = (32, 48)) -> Tensor:
    noise = torch.randn(1, 3, *size, generator=torch.Generator().manual_seed(seed))
    return nn.functional.avg_pool2d(noise, 9, 1, 4).mul(4).clamp(-1, 1)


def run(model: VideoModel, options: SamplingOptions | None = None, **arguments: object) -> Tensor:
    options = options or model.options(**QUICK)
    task = model.description.task
    if task == "text_to_video":
        return TextToVideo(model)(**({"prompts": "a dog", "options": options} | arguments))
    if task == "interpolation":
        return Interpolation(model)(**({"start": image(0), "end": image(1), "options": options} | arguments))
    maker = {"image_to_video": ImageToVideo, "orbit": Orbit}[task]
    return maker(model)(**({"images": image(), "options": options} | arguments))
