"""The validation video of each task."""

from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from model.data.sample import TrainingSample, signed
from model.tasks.image_to_video import ImageToVideo
from model.tasks.interpolation import Interpolation
from model.tasks.orbit import Orbit
from model.tasks.sampling import SamplingOptions, explain_out_of_memory, sample_latents
from model.tasks.text_to_video import TextToVideo, conditioning_side
from model.tasks.video_model import VideoModel
from model.training.run_file.config import StageConfig


def sample_like(model: VideoModel, stage: StageConfig, sample: TrainingSample, options: SamplingOptions) -> Tensor:
    """A video (T, 3, H, W) on [-1, 1] from what a stage's task is given of a clip: its first frame, its caption, ...

    A stage of single images gets one image, twice, as a video file needs two frames.
    """
    common: dict[str, Any] = {"fps": sample.fps, "motion_bucket": bucket_like(model, sample), "options": options}
    first, last = _ends(sample)
    if stage.task == "text_to_video":
        height, width = first.shape[-2:]
        if stage.frames == 1:
            return _image_like(model, sample.caption, (height, width), options).expand(2, -1, -1, -1)
        return TextToVideo(model)([sample.caption], width=width, height=height, frames=stage.frames, **common)[0]
    if stage.task == "interpolation":
        return Interpolation(model)(first, last, frames=stage.frames, **common)[0]
    if stage.task == "orbit":
        return Orbit(model)(first, elevation=sample.elevation_deg, frames=stage.frames, options=options)[0]
    return ImageToVideo(model)(first, frames=stage.frames, **common)[0]


def bucket_like(model: VideoModel, sample: TrainingSample) -> Any:
    """Return the motion bucket of a clip's validation video."""
    motion = model.description.motion
    return motion.bucket(sample.motion) if motion is not None and np.isfinite(sample.motion) else 127


def _image_like(model: VideoModel, caption: str, size: tuple[int, int], options: SamplingOptions) -> Tensor:
    """An image (1, 3, H, W) as a stage of single images trains it: without the temporal layers, and without motion."""
    denoiser: Any = partial(model.denoiser.forward, image_only=True)
    shape = (1, 1, model.autoencoder.channels, *(side // model.autoencoder.factor for side in size))
    with explain_out_of_memory(options, dtype=model.dtype), torch.no_grad():
        conditioning = conditioning_side(model, [caption], None, 1.0, 0.0, options)
        latents = sample_latents(denoiser, conditioning, shape, options, device=model.device)
    return model.decode(latents, options)[0]


def _ends(sample: TrainingSample) -> tuple[Tensor, Tensor]:
    if sample.frames is not None:
        pair = sample.frames[[0, -1]]
    else:
        assert sample.ends is not None
        pair = sample.ends
    both = signed(torch.from_numpy(pair))
    return both[:1], both[1:]
