"""Wan's real classes at a tiny size, with random weights, and with the published layouts, flags and dtypes."""

import json
import string
from pathlib import Path

import torch

from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import parse_config

_RUN = """
output: {output}
data: {{shards: [{shards}], workers: {workers}{data}}}
model: {{family: wan, start: {start}}}
compute: {{{compute}}}
saving: {{every: 1, validate_every: {validate}, validation_clips: 1, validation_steps: 2, held_out_clips: 2,
  {saving}}}
stages:
"""
_STAGE = "frames: 5, height: 32, width: 32, global_batch: 2, warmup_steps: 1, learning_rate: 0.01"
VERSIONS = ("2.1", "2.1-images", "2.2", "A14B", "A14B-images")
"""One for each published architecture. "2.1" stands for 1.3 B and 14 B, and "2.2" for 5 B."""
BOUNDARIES = {"A14B": 0.875, "A14B-images": 0.9}
_CHANNELS, _IMAGE_WIDTH = 4, 8


def write_wan(folder: Path, version: str = "2.1") -> Path:
    """As published, the text encoder of 2.1 is in float32 and that of 2.2 in bfloat16, and neither says it is tied."""
    from diffusers import AutoencoderKLWan, UniPCMultistepScheduler, WanImageToVideoPipeline, WanPipeline
    from transformers import T5Tokenizer, UMT5Config, UMT5EncoderModel

    torch.manual_seed(0)
    newer = {"is_residual": True, "in_channels": 12, "out_channels": 12, "patch_size": 2, "scale_factor_spatial": 16}
    autoencoder = AutoencoderKLWan(
        base_dim=4, z_dim=_CHANNELS, dim_mult=[1, 1, 1, 1], num_res_blocks=1, latents_mean=[0.1, -0.2, 0.3, 0.0],
        latents_std=[0.5, 0.7, 0.4, 0.6], **(newer if version == "2.2" else {}),
    )  # fmt: skip
    parts = {"vae": autoencoder, "transformer": _transformer(version), "expand_timesteps": version == "2.2"}
    pieces = ["<pad>", "</s>", "<unk>", "\u2581", *string.ascii_lowercase, *string.digits]
    parts["tokenizer"] = T5Tokenizer(vocab=[(piece, -1.0) for piece in pieces], extra_ids=0)
    text = UMT5EncoderModel(UMT5Config(vocab_size=len(pieces), d_model=16, d_kv=8, d_ff=16, num_layers=1, num_heads=2))
    parts["text_encoder"] = text if version.startswith("2.1") else text.bfloat16()
    shift = 5.0 if version == "2.2" else 3.0
    parts["scheduler"] = UniPCMultistepScheduler(
        prediction_type="flow_prediction", use_flow_sigmas=True, flow_shift=shift
    )
    if version in BOUNDARIES:
        parts |= {"transformer_2": _transformer(version), "boundary_ratio": BOUNDARIES[version]}
    if version == "2.1-images":
        parts |= clip_parts()
    (WanImageToVideoPipeline if version.endswith("images") else WanPipeline)(**parts).save_pretrained(folder)
    config = folder / "text_encoder/config.json"
    config.write_text(json.dumps(json.loads(config.read_text()) | {"tie_word_embeddings": False}))
    return folder


def clip_parts(width: int = _IMAGE_WIDTH, patch: int = 112) -> dict:
    from transformers import CLIPImageProcessor, CLIPVisionConfig, CLIPVisionModelWithProjection

    sizes = {"hidden_size": width, "intermediate_size": 4 * width, "num_hidden_layers": 2, "num_attention_heads": 2}
    vision = CLIPVisionConfig(**sizes, patch_size=patch, projection_dim=4, hidden_act="gelu")
    processor = CLIPImageProcessor(size={"height": 224, "width": 224}, do_center_crop=False)
    return {"image_encoder": CLIPVisionModelWithProjection(vision), "image_processor": processor}


def _transformer(version: str):
    from diffusers import WanTransformer3DModel

    with_clip = {"image_dim": _IMAGE_WIDTH, "added_kv_proj_dim": 24} if version == "2.1-images" else {}
    return WanTransformer3DModel(
        num_attention_heads=2, attention_head_dim=12, out_channels=_CHANNELS, text_dim=16, freq_dim=16, ffn_dim=32,
        in_channels=2 * _CHANNELS + 4 if version.endswith("images") else _CHANNELS, num_layers=2, rope_max_seq_len=32,
        **with_clip,
    )  # fmt: skip


def wan_run(
    output: Path, shards: Path, start: Path, *stages: str, compute: str = "precision: fp32", workers: int = 0,
    validate: int = 0, data: str = "", saving: str = "", task: str = "text_to_video",
) -> TrainConfig:  # fmt: skip
    """Stages such as "name: a, steps: 2"."""
    head = _RUN.format(
        output=output, shards=shards, start=start, compute=compute, workers=workers, validate=validate, data=data,
        saving=saving,
    )  # fmt: skip
    return parse_config(head + "".join(f"  - {{task: {task}, {_STAGE}, {stage}}}\n" for stage in stages))
