"""Wan's real classes at a tiny size, with random weights, in the published layout."""

import string
from pathlib import Path

import torch

from curation.weights.compat import ensure_torchvision
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import parse_config

_RUN = """
output: {output}
data: {{shards: [{shards}], workers: {workers}{data}}}
model: {{family: wan, start: {start}}}
compute: {{{compute}}}
saving: {{every: 1, validate_every: {validate}, validation_clips: 1, validation_steps: 2, held_out_clips: 2}}
stages:
"""
_STAGE = "task: text_to_video, frames: 5, height: 32, width: 32, global_batch: 2, warmup_steps: 1, learning_rate: 0.01"


def write_wan(folder: Path, version: str = "2.1") -> Path:
    """2.2 differs as the published one does: its autoencoder is residual and has patches, and its time is by token."""
    ensure_torchvision()
    from diffusers import AutoencoderKLWan, UniPCMultistepScheduler, WanPipeline, WanTransformer3DModel
    from transformers import T5Tokenizer, UMT5Config, UMT5EncoderModel

    torch.manual_seed(0)
    newer = {"is_residual": True, "in_channels": 12, "out_channels": 12, "patch_size": 2, "scale_factor_spatial": 16}
    autoencoder = AutoencoderKLWan(
        base_dim=4, z_dim=4, dim_mult=[1, 1, 1, 1], num_res_blocks=1, latents_mean=[0.1, -0.2, 0.3, 0.0],
        latents_std=[0.5, 0.7, 0.4, 0.6], **(newer if version == "2.2" else {}),
    )  # fmt: skip
    transformer = WanTransformer3DModel(
        num_attention_heads=2, attention_head_dim=12, in_channels=4, out_channels=4, text_dim=16, freq_dim=16,
        ffn_dim=32, num_layers=2, rope_max_seq_len=32,
    )  # fmt: skip
    pieces = ["<pad>", "</s>", "<unk>", "\u2581", *string.ascii_lowercase, *string.digits]
    tokenizer = T5Tokenizer(vocab=[(piece, -1.0) for piece in pieces], extra_ids=0)
    text = UMT5EncoderModel(UMT5Config(vocab_size=len(pieces), d_model=16, d_kv=8, d_ff=16, num_layers=1, num_heads=2))
    scheduler = UniPCMultistepScheduler(prediction_type="flow_prediction", use_flow_sigmas=True, flow_shift=3.0)
    pipeline = WanPipeline(tokenizer, text, autoencoder, scheduler, transformer, expand_timesteps=version == "2.2")
    pipeline.save_pretrained(folder)
    return folder


def wan_run(
    output: Path, shards: Path, start: Path, *stages: str, compute: str = "precision: fp32", workers: int = 0,
    validate: int = 0, data: str = "",
) -> TrainConfig:  # fmt: skip
    """Stages such as "name: a, steps: 2"."""
    head = _RUN.format(
        output=output, shards=shards, start=start, compute=compute, workers=workers, validate=validate, data=data
    )
    return parse_config(head + "".join(f"  - {{{_STAGE}, {stage}}}\n" for stage in stages))
