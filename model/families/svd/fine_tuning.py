"""How SVD is usually fine-tuned, and how the result is used."""

import math
import shlex
from dataclasses import replace
from pathlib import Path

from model.families.json_files import read_json
from model.tasks.description import FILE, ModelDescription, published_image_to_video
from model.training.family import FineTuning
from model.training.run_file.config import LoraConfig, StageConfig
from model.training.run_file.presets import preset

_SOURCE = "the paper (Stable Video Diffusion, Appendix D), and for a LoRA the examples of LyCORIS"
_LORA, _LORA_LEARNING_RATE = LoraConfig(rank=32, alpha=32.0, all_layers=True), 2e-4
"""The paper's LoRAs learn only motion. Those of LyCORIS are for Stable Diffusion, whose UNet is SVD's spatial half."""
_ON_THE_HUB = {
    "stabilityai/stable-video-diffusion-img2vid": 14,
    "stabilityai/stable-video-diffusion-img2vid-xt": 25,
    "stabilityai/stable-video-diffusion-img2vid-xt-1-1": 25,
}
"""With their frames."""
_DOWNLOAD = ("--include", "*/*.json", "--include", "*/*model.safetensors")  # they hold each weight three times
_PRESETS = {
    "text_to_video": "text-to-video-576", "image_to_video": "image-to-video-576", "interpolation": "interpolation",
    "orbit": "multi-view",
}  # fmt: skip
_LARGEST_SIZE_MULTIPLE = 64


def fine_tuning(start: str) -> FineTuning | None:
    """See `Family.fine_tuning`."""
    about = _description(start)
    if about is None:
        return None
    full = preset(_PRESETS[about.task])
    stage = replace(
        full, name="lora", frames=about.frames, height=about.height, width=about.width,
        learning_rate=_LORA_LEARNING_RATE, lora=_LORA,
    )  # fmt: skip
    multiple = math.gcd(about.height, about.width, _LARGEST_SIZE_MULTIPLE)  # the model's own needs its weights
    return FineTuning(stage, full.learning_rate, _SOURCE, multiple, download=_DOWNLOAD)


def _description(start: str) -> ModelDescription | None:
    path = Path(start)
    if (path / FILE).is_file():
        return ModelDescription.load(path)
    if (path / "unet/config.json").is_file():
        network = read_json(path / "unet/config.json")
        is_video = network.get("_class_name") == "UNetSpatioTemporalConditionModel"
        return published_image_to_video(network.get("num_frames", 25)) if is_video else None
    if not path.exists() and start in _ON_THE_HUB:
        return published_image_to_video(_ON_THE_HUB[start])
    return None


def usage(stage: StageConfig) -> str:
    """See `Family.usage`."""
    model = ["--model", "RESULT"] if stage.lora is None else ["--model", "BASE", "--lora", "RESULT"]
    given = {"text_to_video": ["--prompt", "..."], "interpolation": ["--video", "clip.mp4"]}
    command = ["clipmill", "sample", stage.task.replace("_", "-"), *model]
    lines = [shlex.join([*command, *given.get(stage.task, ["--image", "photo.jpg"]), "-o", "video.mp4"])]
    if stage.lora is not None:
        lines.append(
            "clipmill sample convert --lora RESULT ComfyUI/models/loras/mine.safetensors  # of the published size"
        )
    return "\n".join(["```sh", *lines, "```"])
