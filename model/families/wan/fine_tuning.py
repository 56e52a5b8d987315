"""How Wan is usually fine-tuned, and how the result is used."""

import json
import math
import shlex
from dataclasses import replace
from pathlib import Path

from curation.dataset.trigger_word import with_trigger
from model.families.wan.directory import (
    FRAMES_PER_LATENT,
    LARGE,
    is_wan,
    not_covered,
    published_like,
    size_multiple_of,
    usual_shape,
)
from model.families.wan.published import PUBLISHED
from model.families.wan.single_file import refuse_single_file
from model.tasks.lora_files import DIFFUSERS_FILE
from model.training.family import FineTuning
from model.training.run_file.config import EXPERTS, LoraConfig, StageConfig

_SOURCE = "DiffSynth-Studio's examples for Wan (examples/wanvideo/model_training), and for sampling Wan's own code"
_SHIFT = 5.0
_SHORTER_LARGE = replace(LARGE, frames=49, height=480, width=832)  # as in those examples


def fine_tuning(start: str) -> FineTuning | None:
    """See `Family.fine_tuning`. Raises ModelDirectoryError for a Wan model that is not covered."""
    folder, on_the_hub = Path(start), {each.repository: each for each in PUBLISHED}
    refuse_single_file(folder)
    if is_wan(folder):
        published = published_like(folder)
        shape, multiple = usual_shape(folder), size_multiple_of(folder)
    elif folder.exists() or not start.startswith("Wan-AI/"):
        return None
    elif start in on_the_hub:
        published = on_the_hub[start]
        shape, multiple = published.shape, published.size_multiple
    else:
        raise not_covered(start, f"none of {', '.join(on_the_hub)}")
    if shape == LARGE:
        shape = _SHORTER_LARGE
    stage = StageConfig(
        name="lora", task=published.tasks[0], frames=shape.frames, height=shape.height, width=shape.width,
        learning_rate=1e-4, warmup_steps=0, ema_decay=0.0, p_mean=round(math.log(_SHIFT), 2), p_std=1.0,
        drop_context=0.0, lora=LoraConfig(rank=32, alpha=32.0),
    )  # fmt: skip
    sampler = published.sampler
    saving = {"validation_guidance": sampler.guidance, "validation_shift": sampler.shift}
    if sampler.low_noise_guidance is not None:
        saving["validation_low_noise_guidance"] = sampler.low_noise_guidance
    return FineTuning(
        stage, 1e-5, _SOURCE, multiple, frame_step=FRAMES_PER_LATENT, fps=shape.fps, other_tasks=published.tasks[1:],
        experts=EXPERTS if published.has_experts else (), saving=saving,
    )  # fmt: skip


def usage(stage: StageConfig) -> str:
    """See `Family.usage`."""
    model, options, python = "RESULT", ["--model RESULT"], []
    if stage.lora is not None:
        model, options = "BASE", ["--model BASE"]
        for folder, into in _lora_folders(stage):
            options.append(f"--lora {folder}")
            python.append(f'pipeline.load_lora_weights("{folder}", weight_name="{DIFFUSERS_FILE}"{into})')
    prompt = with_trigger("...", stage.trigger_word)
    pipeline, helpers, given = "WanPipeline", "export_to_video", json.dumps(prompt, ensure_ascii=False)
    if stage.task == "image_to_video":
        pipeline, helpers = "WanImageToVideoPipeline", "export_to_video, load_image"
        given = f'load_image("photo.jpg"), {given}'
        options.append("--image photo.jpg")
    size = f"num_frames={stage.frames}, height={stage.height}, width={stage.width}"
    task = stage.task.replace("_", "-")
    lines = [
        "```sh",
        " ".join(["clipmill sample", task, *options, f"--dtype bfloat16 --prompt {shlex.quote(prompt)} -o video.mp4"]),
        "```",
        "",
        "```python",
        "import torch",
        f"from diffusers import AutoencoderKLWan, {pipeline}",
        f"from diffusers.utils import {helpers}",
        "",
        f'vae = AutoencoderKLWan.from_pretrained("{model}", subfolder="vae")',
        f'pipeline = {pipeline}.from_pretrained("{model}", vae=vae, torch_dtype=torch.bfloat16)',
        *python,
        f'frames = pipeline.to("cuda")({given}, {size}).frames[0]',
        f'export_to_video(frames, "video.mp4", fps={round(sum(stage.fps) / 2)})  # needs imageio-ffmpeg',
        "```",
    ]
    if stage.expert is not None:
        expert = stage.expert.replace("_", "-")
        lines += [
            "",
            f"This is the LoRA of the {expert} expert. OTHER is that of the other one, if you have trained it.",
        ]
        lines += [f"For ComfyUI, copy `{DIFFUSERS_FILE}` to `models/loras/NAME_{stage.expert}.safetensors`."]
        lines += [f"Load it into the {expert} model."]
    elif stage.lora is not None:
        lines += ["", f"For ComfyUI, copy `{DIFFUSERS_FILE}` into `models/loras`."]
    return "\n".join(lines)


def _lora_folders(stage: StageConfig) -> list[tuple[str, str]]:
    """Return each LoRA's placeholder, and the further argument with which diffusers loads it."""
    if stage.expert is None:
        return [("RESULT", "")]
    high, low = ("RESULT", "OTHER") if stage.expert == "high_noise" else ("OTHER", "RESULT")
    return [(high, ""), (low, ", load_into_transformer_2=True")]
