"""SVD as the engine sees it. Each method leads to the file that does the work."""

import copy
import json
import math
import shlex
import zlib
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from curation.weights.unfilled import Unfilled
from model.conditioning.latents import decode_video
from model.conditioning.text import context_length_of, split_prompt
from model.data.buckets import Bucket
from model.data.faults import retry
from model.data.order import Streams
from model.data.sample import TrainingSample, signed
from model.diffusion.loss import DiffusionLoss
from model.diffusion.preconditioning import Denoiser
from model.families.json_files import read_json
from model.families.svd.cost import (
    Workload,
    adapted_layers,
    blocks_of,
    is_trained,
    network_of_folder,
    shape_of,
    step_flops,
)
from model.families.svd.encode import EncodedBatch, Encoder, compile_autoencoder, motion_map
from model.families.svd.starting_point import learned_c_in, starting_point, token_width
from model.families.wan.directory import is_wan
from model.families.wan.single_file import refuse_single_file
from model.network.unet import VideoUNet
from model.tasks.camera_lora import add_lora, save_lora
from model.tasks.description import FILE, ModelDescription, published_image_to_video
from model.tasks.description import FILE as DESCRIPTION
from model.tasks.image_to_video import ImageToVideo, Orbit
from model.tasks.interpolation import Interpolation
from model.tasks.lora_files import CONFIG_FILE, LoraError, read_lora
from model.tasks.model_directory import write_files
from model.tasks.sampling import SamplingOptions, explain_out_of_memory, sample_latents
from model.tasks.text_to_video import TextToVideo, conditioning_side
from model.tasks.video_model import VideoModel
from model.training.family import VALIDATION_SEED, Family, FineTuning
from model.training.run_file.config import ComputeConfig, LoraConfig, StageConfig, TrainConfig
from model.training.run_file.config_file import ConfigError
from model.training.run_file.presets import preset
from model.training.run_file.untrusted import BUILT_IN
from model.training.stage_data.samples import StageData
from model.training.step.adapters import Adapter, Adapters
from model.training.step.sharding import Blocks

LOADED_FIRST = {"model": "unet/config.json", "lora": CONFIG_FILE}
"""For each kind of result, a file without which it cannot be loaded."""


class Svd(Family):
    """The video UNet with its frozen networks."""

    needs_motion = True

    def __init__(self, model: VideoModel) -> None:
        super().__init__(model.unet)
        self._model, self.autoencoder, self.size_multiple = model, model.autoencoder, model.size_multiple

    @classmethod
    def start(cls, config: TrainConfig, stage: StageConfig, previous: Svd | VideoModel | None) -> Svd:
        refuse_single_file(Path(config.model.start))
        if previous is None and is_wan(Path(config.model.start)):
            raise ConfigError(f"model.start: {config.model.start} is a Wan model; add `family: wan` beside this key")
        return cls(starting_point(config, stage, previous.model if isinstance(previous, Svd) else previous))

    @classmethod
    def load(cls, folder: Path) -> VideoModel:
        return VideoModel.load(folder)

    @classmethod
    def start_checksum(cls, start: Path) -> int:
        """A stage takes the meaning of its motion buckets from the starting model, each time that it resumes."""
        if not (start / DESCRIPTION).is_file():
            return 0
        description = retry(partial(ModelDescription.load, start), f"reading {start}")
        return zlib.crc32(json.dumps(description.to_json()["motion"]).encode())

    @classmethod
    def fine_tuning(cls, start: str) -> FineTuning | None:
        return fine_tuning(start)

    @property
    def model(self) -> VideoModel:
        return self._model

    @property
    def extras(self) -> list[nn.Module]:
        return [m for m in (self.model.input_scale, self.model.mask_embedding) if m is not None]

    def blocks(self, stage: StageConfig) -> Blocks:
        return blocks_of(self.model.unet, images_only=stage.frames == 1)

    def is_trained(self, stage: StageConfig, name: str) -> bool:
        return is_trained(stage, name)

    def add_lora(self, lora: LoraConfig) -> None:
        _add_lora(self.network, lora)

    @classmethod
    def read_lora(cls, path: Path) -> Adapters:
        strength, weights, file = read_lora(path)
        scale = strength["lora_alpha"] / (math.sqrt(strength["r"]) if strength["use_rslora"] else strength["r"])
        layers = {}
        for layer in {key.rpartition(".lora_")[0] for key in weights}:
            down, up = (weights.get(f"{layer}.lora_{side}.weight") for side in "AB")
            if down is None or up is None:
                raise LoraError(f"{file}: {layer} lacks half of its pair")
            layers[layer] = Adapter(down.float(), scale * up.float())
        return Adapters(file, layers)

    def check(self, stages: Sequence[StageConfig]) -> None:
        model = self.model
        kind = model.input_scale.kind if model.input_scale else None
        for stage in stages:
            token_width(stage, model.text_encoder, model.image_encoder, model.unet.config)
            kind = learned_c_in(stage, kind)
            names = (name for name, _ in model.unet.named_parameters())
            if stage.lora is None and not any(is_trained(stage, name) for name in names):
                where = " outside of the temporal layers, which single images do not train" if stage.frames == 1 else ""
                raise ConfigError(f"stage {stage.name}: no parameter{where} matches trainable {stage.trainable!r}")

    def costs(self, stage: StageConfig, buckets: Sequence[Bucket] = ()) -> Workload:
        return Workload.of(stage, self.model, buckets)

    @classmethod
    def costs_of_folder(cls, start: Path, stage: StageConfig, buckets: Sequence[Bucket]) -> Workload | None:
        return Workload.of_folder(start, stage, buckets)

    @classmethod
    def without_weights(cls, config: TrainConfig, stage: StageConfig) -> Family | None:
        if all(getattr(config.model, key) in names for key, names in BUILT_IN.items()):
            with torch.device("meta"), Unfilled():
                return cls.start(config, stage, None)
        found = network_of_folder(Path(config.model.start)) if config.model.autoencoder == "from start" else None
        return found and _UNetAlone(*found)

    def batch_flops(self, batch: EncodedBatch, trained_share: float) -> float:
        return step_flops(self.model.unet.config, shape_of(batch.x0, batch.conditioning.context), trained_share)

    def settings(self) -> dict[str, Any]:
        return {"network": self.model.unet.config.stored_fields()}

    def adapt_to(self, data: StageData) -> None:
        description = self.model.description
        self.model.description = replace(description, motion=motion_map(data, description.motion))

    def compile_encoders(self, *, is_wanted: bool) -> None:
        compile_autoencoder(self.model, is_wanted=is_wanted)

    def encoder(self, stage: StageConfig, streams: Streams, device: torch.device, compute: ComputeConfig) -> Encoder:
        chunk, precision = compute.encode_chunk, compute.frozen_precision
        return Encoder(self.model, stage, streams, device, chunk=chunk, precision=precision)

    def losses(self, batch: EncodedBatch) -> Tensor:
        return batch_losses(DiffusionLoss(), self.model.denoiser, batch)

    def sample(self, stage: StageConfig, sample: TrainingSample, config: TrainConfig, device: torch.device) -> Tensor:
        model = self.model
        model.device = device
        steps, chunk = config.saving.validation_steps, config.compute.encode_chunk
        return sample_like(model, stage, sample, model.options(steps=steps, seed=VALIDATION_SEED, decode_chunk=chunk))

    def sample_options(self, stage: StageConfig, sample: TrainingSample, config: TrainConfig) -> list[str] | None:
        if stage.task not in ("text_to_video", "image_to_video") or stage.frames == 1:
            return None
        bucket = float(bucket_like(self.model, sample))
        return [f"--motion-bucket={bucket}", f"--decode-chunk={config.compute.encode_chunk}"]

    def reconstruct(self, sample: TrainingSample, encoder: Encoder, chunk: int) -> Tensor:
        """Only `chunk` frames of a clip: at full size, each takes a CPU a minute."""
        if sample.frames is not None:
            sample = encoder.as_latents(replace(sample, frames=sample.frames[:chunk]))
        latents = torch.from_numpy(sample.mean).to(encoder.device) * self.autoencoder.scaling_factor
        return decode_video(self.autoencoder, latents[None], chunk=chunk)[0]

    def conditions(self, sample: TrainingSample, encoder: Encoder) -> str:
        frames = sample.frames if sample.mean is None else sample.mean
        assert frames is not None
        fps, bucket = encoder.micro_conditions([sample], image=len(frames) == 1)
        return f"{float(fps):.3g} fps, motion bucket {float(bucket):.0f}"

    @property
    def caption_tokens(self) -> int:
        return context_length_of(self.model.text_encoder)

    def split_caption(self, caption: str, tokens: int) -> tuple[str, str]:
        return split_prompt(caption, tokens)

    def export(self, stage: StageConfig, weights: dict[str, Tensor], folder: Path) -> None:
        """A model directory in diffusers' layout, or a LoRA in peft's."""
        with torch.device("meta"), Unfilled():
            network = VideoUNet(self.model.unet.config)
        if stage.lora is not None:
            _add_lora(network, stage.lora)
            network.load_state_dict(weights, strict=False, assign=True)
            save_lora(network, folder, name="camera")
        else:
            network.load_state_dict(weights, assign=True)
            write_files(self._parts(network), folder)

    def usage(self, stage: StageConfig) -> str:
        return usage(stage)

    @classmethod
    def loaded_first(cls, stage: StageConfig) -> str:
        return LOADED_FIRST["model" if stage.lora is None else "lora"]

    def _parts(self, network: VideoUNet) -> VideoModel:
        model = self.model
        return VideoModel(
            description=model.description,
            unet=network,
            autoencoder=model.autoencoder,
            image_encoder=model.image_encoder,
            text_encoder=model.text_encoder,
            input_scale=copy.deepcopy(model.input_scale),
            mask_embedding=copy.deepcopy(model.mask_embedding),
        )


class _UNetAlone(Family):
    """What the service can check a run with, since the encoders of a folder are known only by their weights."""

    def __init__(self, unet: VideoUNet, factor: int) -> None:
        super().__init__(unet)
        self.size_multiple = factor * unet.config.size_multiple

    def add_lora(self, lora: LoraConfig) -> None:
        _add_lora(self.network, lora)

    @classmethod
    def read_lora(cls, path: Path) -> Adapters:
        return Svd.read_lora(path)


def _add_lora(network: nn.Module, lora: LoraConfig) -> None:
    add_lora(network, name="camera", rank=lora.rank, alpha=lora.alpha, layers=adapted_layers(lora))


def batch_losses(loss: DiffusionLoss, denoiser: Denoiser, batch: EncodedBatch) -> Tensor:
    """Return the loss of each sample, (B,)."""
    return loss(
        denoiser, batch.x0, batch.noise, batch.sigma, batch.conditioning, image_only=batch.image_only, mask=batch.mask
    )


# ----------------------------------------------------------------------------------------------------------------------
# How SVD is usually fine-tuned, and how the result is used.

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


# ----------------------------------------------------------------------------------------------------------------------
# The validation video of each task.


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
