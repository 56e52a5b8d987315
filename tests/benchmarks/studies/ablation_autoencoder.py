"""The small KL autoencoder of `ablation_footage`.

A UNet that trains for minutes cannot denoise Haar latents, which do not compress: its videos stay noise.
"""

from pathlib import Path
from typing import Any

import numpy as np
import torch

from model._autoencoder import Autoencoder
from model.video_io import from_bytes, to_bytes

_CHANNELS = (16, 32, 48)  # three levels: latents have a quarter of the height and width
_LATENT_CHANNELS = 4
_BATCH, _LEARNING_RATE = 8, 3e-3
_KL_WEIGHT = 1e-4  # low, because a wide posterior is flicker in the training videos
_SCALE_FRAMES = 256


def train_autoencoder(frames: np.ndarray, steps: int, folder: Path) -> None:
    """Trains on frames (N, H, W, 3) uint8, and writes a folder that `model.autoencoder` can name."""
    torch.manual_seed(0)
    network = _network()
    optimizer = torch.optim.AdamW(network.parameters(), betas=(0.9, 0.99), fused=True)
    schedule = torch.optim.lr_scheduler.OneCycleLR(
        optimizer, _LEARNING_RATE, steps, pct_start=0.1, cycle_momentum=False
    )
    draws = np.random.default_rng(0)
    for step in range(1, steps + 1):
        batch = from_bytes(frames[draws.integers(len(frames), size=_BATCH)])
        posterior = network.encode(batch).latent_dist
        error = (network.decode(posterior.sample()).sample - batch).square().mean()
        optimizer.zero_grad()
        (error + _KL_WEIGHT * posterior.kl().mean() / posterior.mean[0].numel()).backward()
        torch.nn.utils.clip_grad_norm_(network.parameters(), 1.0)
        optimizer.step()
        schedule.step()
        if step % max(1, steps // 10) == 0:
            print(f"autoencoder: step {step} of {steps}, mean squared error {error.item():.4f}", flush=True)
    with torch.no_grad():
        latents = network.encode(from_bytes(frames[draws.integers(len(frames), size=_SCALE_FRAMES)])).latent_dist.mean
    network.register_to_config(scaling_factor=1 / float(latents.std()))
    network.save_pretrained(folder.with_suffix(".partial"))
    folder.with_suffix(".partial").rename(folder)


def reconstruct(autoencoder: Autoencoder, frames: np.ndarray) -> np.ndarray:
    """Frames (T, H, W, 3) uint8, encoded and decoded."""
    return to_bytes(autoencoder.decode(autoencoder.encode(from_bytes(frames))))


def _network() -> Any:
    from diffusers import AutoencoderKL

    return AutoencoderKL(
        down_block_types=("DownEncoderBlock2D",) * len(_CHANNELS),
        up_block_types=("UpDecoderBlock2D",) * len(_CHANNELS),
        block_out_channels=_CHANNELS,
        latent_channels=_LATENT_CHANNELS,
        norm_num_groups=1,  # more groups would remove a frame's mean colour
        mid_block_add_attention=False,
    )
