"""How Wan is usually fine-tuned, and how the result is used."""

import math
from dataclasses import replace
from pathlib import Path

from model.families.json_files import read_json
from model.families.wan.directory import (
    FRAMES_PER_LATENT,
    LARGE,
    SMALL,
    check_covered,
    is_wan,
    not_covered,
    size_multiple,
    usual_shape,
)
from model.tasks.lora_files import DIFFUSERS_FILE
from model.training.family import FineTuning
from model.training.run_file.config import LoraConfig, StageConfig

_SOURCE = "DiffSynth-Studio's examples for Wan (examples/wanvideo/model_training)"
_SHIFT = 5.0
_SHORTER_LARGE = replace(LARGE, frames=49, height=480, width=832)  # as in those examples
_ON_THE_HUB = {"Wan-AI/Wan2.1-T2V-1.3B-Diffusers": (SMALL, 16), "Wan-AI/Wan2.2-TI2V-5B-Diffusers": (LARGE, 32)}
"""With their videos, and the number of which their sides are multiples."""


def fine_tuning(start: str) -> FineTuning | None:
    """See `Family.fine_tuning`. Raises ModelDirectoryError for a Wan model that is not covered."""
    folder = Path(start)
    if is_wan(folder):
        check_covered(folder)
        shape = usual_shape(folder)
        multiple = size_multiple(read_json(folder / "vae/config.json"), read_json(folder / "transformer/config.json"))
    elif folder.exists() or not start.startswith("Wan-AI/"):
        return None
    elif start in _ON_THE_HUB:
        shape, multiple = _ON_THE_HUB[start]
    else:
        raise not_covered(start, f"neither {' nor '.join(_ON_THE_HUB)}")
    if shape == LARGE:
        shape = _SHORTER_LARGE
    stage = StageConfig(
        name="lora", task="text_to_video", frames=shape.frames, height=shape.height, width=shape.width,
        learning_rate=1e-4, warmup_steps=0, ema_decay=0.0, p_mean=round(math.log(_SHIFT), 2), p_std=1.0,
        drop_context=0.0, lora=LoraConfig(rank=32, alpha=32.0),
    )  # fmt: skip
    return FineTuning(stage, 1e-5, _SOURCE, multiple, frame_step=FRAMES_PER_LATENT, fps=shape.fps)


def usage(stage: StageConfig) -> str:
    """See `Family.usage`."""
    model, command, python = "RESULT", "--model RESULT", []
    if stage.lora is not None:
        model, command = "BASE", "--model BASE --lora RESULT"
        python = [f'pipeline.load_lora_weights("RESULT", weight_name="{DIFFUSERS_FILE}")']
    size = f"num_frames={stage.frames}, height={stage.height}, width={stage.width}"
    lines = [
        "```sh",
        " ".join(["clipmill sample text-to-video", command, '--dtype bfloat16 --prompt "..." -o video.mp4']),
        "```",
        "",
        "```python",
        "import torch",
        "from diffusers import AutoencoderKLWan, WanPipeline",
        "from diffusers.utils import export_to_video",
        "",
        f'vae = AutoencoderKLWan.from_pretrained("{model}", subfolder="vae")',
        f'pipeline = WanPipeline.from_pretrained("{model}", vae=vae, torch_dtype=torch.bfloat16)',
        *python,
        f'frames = pipeline.to("cuda")("...", {size}).frames[0]',
        f'export_to_video(frames, "video.mp4", fps={round(sum(stage.fps) / 2)})  # needs imageio-ffmpeg',
        "```",
    ]
    if stage.lora is not None:
        lines += ["", f"For ComfyUI, copy `{DIFFUSERS_FILE}` into `models/loras`."]
    return "\n".join(lines)
