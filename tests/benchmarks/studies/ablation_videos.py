"""Generates and measures the videos of `ablation_footage`."""

from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from model.conditioning.conditioning import Conditioning
from model.conditioning.motion import DEFAULT
from model.diffusion.loss import DiffusionLoss
from model.diffusion.noise import CONDITIONING_AUGMENTATION, LogNormal
from model.evaluation.trial import find_flaws
from model.tasks.image_to_video import augment, conditioning
from model.tasks.video_model import VideoModel
from model.video_io import from_bytes, write_video
from tests.benchmarks.studies.ablation_sets import FRAMES, HEIGHT, MOTION, RATE_FPS, WIDTH, Clip
from tests.model.conditioning.videos import encode_video

CONTINUED, FREE = "continued", "free"
"""Videos from a held-out first frame, and from noise alone."""
NOISE = LogNormal(p_mean=0.5, p_std=1.6)

Measures = dict[str, Any]
"""Of one video: the fields of `Flaws`, `jump` and `dark_borders`."""

_BATCH = 8
_SAMPLING_STEPS = 12
_SIGMA_MIN, _SIGMA_MAX = 0.03, 80.0  # training hardly draws a sigma outside of these
_AUGMENTATION = CONDITIONING_AUGMENTATION.quantile(0.5)
_BORDER_PX = 2
_DARK, _CONTRAST = 30, 30  # grey levels


def windows(clips: Sequence[Clip], count: int, seed: int) -> np.ndarray:
    """(count, FRAMES, H, W, 3): a window of each clip in turn. A seed begins where the one before it ended."""
    draws = np.random.default_rng(seed)
    found = []
    for place in range(seed * count, (seed + 1) * count):
        frames = clips[place % len(clips)].frames
        start = draws.integers(len(frames) - FRAMES + 1)
        found.append(frames[start : start + FRAMES])
    return np.stack(found)


def measure(videos: Sequence[np.ndarray] | np.ndarray, folder: Path) -> list[Measures]:
    """Stores each video (T, H, W, 3) in the folder, and measures it."""
    folder.mkdir(parents=True, exist_ok=True)
    found = []
    for place, video in enumerate(videos):
        path = write_video(from_bytes(video), folder / f"{place:03d}.mp4", fps=RATE_FPS)
        grey = video.mean(axis=-1)
        jump = float(np.abs(np.diff(grey, axis=0)).mean(axis=(1, 2)).max())
        found.append(asdict(find_flaws(path, RATE_FPS)) | {"jump": jump, "dark_borders": _has_dark_borders(grey)})
    return found


@torch.no_grad()
def generate(model: VideoModel, held_out: np.ndarray, kind: str, seed: int) -> Tensor:
    """(N, T, 3, H, W): one video for each held-out window, without guidance. The noise depends on the seed alone."""
    guider = model.description.default_guider(1.0, 1.0)
    options = model.options(steps=_SAMPLING_STEPS, guider=guider, sigma_min=_SIGMA_MIN, sigma_max=_SIGMA_MAX)
    generator = torch.Generator().manual_seed(seed)
    videos = []
    for batch in _signed(held_out).split(_BATCH):
        given = _first_frame(model, batch, generator)
        given = given.null() if kind == FREE else given
        latents = model.sample_latents(given, len(batch), FRAMES, (WIDTH, HEIGHT), options, generator=generator)
        videos.append(model.decode(latents, options))
    return torch.cat(videos)


@torch.no_grad()
def held_out_loss(model: VideoModel, held_out: np.ndarray, seed: int) -> float:
    """The training loss on the windows, given their first frames, at evenly spread quantiles of the noise level."""
    generator = torch.Generator().manual_seed(seed)
    sigmas = torch.tensor([NOISE.quantile((place + 0.5) / len(held_out)) for place in range(len(held_out))])
    losses = []
    for batch, sigma in zip(_signed(held_out).split(_BATCH), sigmas.split(_BATCH), strict=True):
        latents = encode_video(model.autoencoder, batch)
        noise = torch.randn(latents.shape, generator=generator)
        losses.append(DiffusionLoss()(model.denoiser, latents, noise, sigma, _first_frame(model, batch, generator)))
    return float(torch.cat(losses).mean())


def _first_frame(model: VideoModel, videos: Tensor, generator: torch.Generator) -> Conditioning:
    """Without the image token, as in training."""
    first = videos[:, 0]
    latent = model.autoencoder.encode(augment(first, _AUGMENTATION, torch.randn(first.shape, generator=generator)))
    token = torch.zeros(len(first), model.unet.config.cross_attention_dim)
    bucket = (model.description.motion or DEFAULT).bucket(MOTION)
    return conditioning(token, latent, FRAMES, fps=RATE_FPS, motion_bucket=bucket, augmentation=_AUGMENTATION)


def _signed(videos: np.ndarray) -> Tensor:
    return torch.stack([from_bytes(video) for video in videos])


def _has_dark_borders(grey: np.ndarray) -> bool:
    """Two opposite dark edges around a brighter middle: bars whose seam may be too soft for the scorer."""
    mean = grey.mean(axis=0)
    for rows in (mean, mean.T):
        edges = max(rows[:_BORDER_PX].mean(), rows[-_BORDER_PX:].mean())
        middle = rows[len(rows) // 4 : -(len(rows) // 4)].mean()
        if edges < _DARK and middle > edges + _CONTRAST:
            return True
    return False
