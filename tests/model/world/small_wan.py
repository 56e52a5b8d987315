"""A Wan that is small enough to learn the rendered world on a CPU, in five frames of 16x16.

Its transformer is untrained. Its autoencoder is fitted here, since a random one reconstructs nothing.
"""

from pathlib import Path
from unittest import mock

import numpy as np
import torch

from model.training.step.optimizers import Muon
from model.world.corpus import COLORS, SUBJECTS, Shot
from tests.benchmarks.studies.rendered_clips import resized

SIDE_PX, STRIDE = 16, 3
_CHANNELS, _TEXT_WIDTH = 16, 32
_FITTED_SHOTS, _FITTING_STEPS, _FITTING_BATCH, _FITTING_RATE = 600, 700, 8, 8e-3
_LATENT_NOISE = 0.1  # of the latents' deviation: the decoder must forgive a sample's errors
_TEXT_GAIN = 30.0
"""An untrained attention averages over 512 tokens, of which a caption fills six. Larger ones are learned sooner."""


def write_small_wan(
    folder: Path, words: list[str], *, reads_image: bool = False, fitting_steps: int = _FITTING_STEPS
) -> Path:
    """Each of `words` is one token. `reads_image`: in further channels, as the models of 14 B do."""
    from diffusers import UniPCMultistepScheduler, WanImageToVideoPipeline, WanPipeline, WanTransformer3DModel
    from transformers import T5Tokenizer, UMT5Config, UMT5EncoderModel

    torch.manual_seed(0)
    pieces = ["<pad>", "</s>", "<unk>", *(f"\u2581{word}" for word in words)]
    tokenizer = T5Tokenizer(vocab=[(piece, -1.0) for piece in pieces], extra_ids=0)
    sizes = {"d_model": _TEXT_WIDTH, "d_kv": 8, "d_ff": 16, "num_layers": 1, "num_heads": 2}
    text = UMT5EncoderModel(UMT5Config(vocab_size=len(pieces), **sizes))
    torch.nn.init.constant_(text.encoder.final_layer_norm.weight, _TEXT_GAIN)
    transformer = WanTransformer3DModel(
        patch_size=(1, 1, 1), num_attention_heads=2, attention_head_dim=32, out_channels=_CHANNELS,
        in_channels=2 * _CHANNELS + 4 if reads_image else _CHANNELS,
        text_dim=_TEXT_WIDTH, freq_dim=32, ffn_dim=256, num_layers=3, rope_max_seq_len=32,
    )  # fmt: skip
    scheduler = UniPCMultistepScheduler(prediction_type="flow_prediction", use_flow_sigmas=True, flow_shift=3.0)
    kind = WanImageToVideoPipeline if reads_image else WanPipeline
    kind(tokenizer, text, fitted_autoencoder(fitting_steps), scheduler, transformer=transformer).save_pretrained(folder)
    return folder


def fitted_autoencoder(steps: int):
    """It is built like that of Wan 2.2, with one level less. Like a published one, it has seen every color."""
    from diffusers import AutoencoderKLWan

    autoencoder = AutoencoderKLWan(
        base_dim=16, z_dim=_CHANNELS, dim_mult=[1, 2, 2], num_res_blocks=1, temperal_downsample=[True, True],
        is_residual=True, in_channels=12, out_channels=12, patch_size=2, scale_factor_spatial=8,
    )  # fmt: skip
    for name, parameter in autoencoder.named_parameters():
        if ".conv2." in name or ".proj." in name:  # each residual block begins as the identity
            torch.nn.init.zeros_(parameter)
    random = np.random.default_rng(0)
    shots = np.stack([_shot_of_any_color(random) for _ in range(_FITTED_SHOTS)])
    videos = torch.from_numpy(shots).permute(0, 4, 1, 2, 3) / 127.5 - 1
    optimizer = Muon(autoencoder.parameters(), lr=_FITTING_RATE, betas=(0.9, 0.99), weight_decay=0.0)
    schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.0, steps)
    for _ in range(steps):
        batch = videos[random.integers(len(videos), size=_FITTING_BATCH)]
        latents = autoencoder.encode(batch).latent_dist.mean
        noise = _LATENT_NOISE * latents.std(dim=(0, 2, 3, 4), keepdim=True) * torch.randn_like(latents)
        optimizer.zero_grad()
        (autoencoder.decode(latents + noise).sample - batch).square().mean().backward()
        optimizer.step()
        schedule.step()
    with torch.no_grad():
        deviation, mean = torch.std_mean(autoencoder.encode(videos).latent_dist.mean, dim=(0, 2, 3, 4))
    autoencoder.register_to_config(latents_mean=mean.tolist(), latents_std=deviation.tolist())
    return autoencoder


def _shot_of_any_color(random: np.random.Generator) -> np.ndarray:
    subject = SUBJECTS[random.integers(len(SUBJECTS))]
    color = random.permutation([random.uniform(200, 255), random.uniform(30, 255), random.uniform(30, 70)])
    with mock.patch.dict(COLORS, {subject.color: tuple(color)}):
        return resized(Shot.random(random, subject).frames()[::STRIDE], SIDE_PX)
