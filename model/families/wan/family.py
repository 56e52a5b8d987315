"""Wan as the engine sees it.

The loss is that of flow matching (Wan 2025, arXiv 2503.20314):

    x_t = (1 - t) x0 + t n,      E || u(x_t, t, caption) - (n - x0) ||^2

The engine's noise level is sigma = t / (1 - t). Its log-normal distribution makes t logit-normal, and a time shift
of s is `p_mean` = ln s.
"""

import json
import math
import os
import re
import shlex
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from curation.dataset.trigger_word import model_text
from model.data.buckets import Bucket
from model.data.order import Streams
from model.data.sample import TrainingSample, signed
from model.diffusion.loss import mean_outside
from model.families.wan._first_frame import condition_latents, times_by_token
from model.families.wan.costs import WanCosts, forward_flops, network_json
from model.families.wan.directory import (
    FRAMES_PER_LATENT,
    INDEX,
    LARGE,
    check_complete,
    is_wan,
    not_covered,
    published_like,
    size_multiple_of,
    usual_shape,
    why_not_frames,
)
from model.families.wan.encode import WanBatch, WanEncoder
from model.families.wan.lora import LAYERS, add_lora, read_adapters, write_lora
from model.families.wan.model import WanModel
from model.families.wan.prompts import TOKENS
from model.families.wan.published import PUBLISHED, ClipShape
from model.families.wan.single_file import refuse_single_file
from model.tasks.lora_files import DIFFUSERS_FILE
from model.training._output import local_copy
from model.training.family import VALIDATION_SEED, Family, FineTuning
from model.training.run_file.config import EXPERTS, ComputeConfig, LoraConfig, SavingConfig, StageConfig, TrainConfig
from model.training.run_file.config_file import ConfigError, bad_choice
from model.training.stage_data.caption_cache import most_texts
from model.training.stage_data.samples import StageData
from model.training.step.adapters import Adapters
from model.training.step.costs import sizes_of
from model.training.step.encoding import dtype_of
from model.training.step.sharding import Blocks
from model.training.tools.trained_models import other_experts_lora

_TIMESTEPS = 1000  # the transformer reads t times this
_NOT_IN_FP8 = ("patch_embedding", "condition_embedder", "norm", "proj_out", "lora_")
"""diffusers' own exceptions for Wan, and the adapters."""


class Wan(Family):
    """Wan's transformer with its frozen networks."""

    resamples = True

    def __init__(self, model: WanModel) -> None:
        super().__init__(model.transformer.train())
        self._model, self.autoencoder, self.size_multiple = model, model.autoencoder, model.size_multiple
        self.cached_text_encoder, self._captions = model.prompts, 0
        self.expert_sigmas = model.experts.sigma_range if model.experts else None
        self.architecture, self.negative_prompt = model.published.architecture, model.published.sampler.negative_prompt
        self.network.register_forward_pre_hook(_cast_inputs, with_kwargs=True)

    @classmethod
    def start(cls, config: TrainConfig, stage: StageConfig, previous: Wan | WanModel | None) -> Wan:
        for key in ("autoencoder", "text_encoder", "image_encoder"):
            if getattr(config.model, key) != "from start":
                raise ConfigError(f"model.{key}: Wan takes all of its parts from model.start; leave this key out")
        if previous is None:
            refuse_single_file(Path(config.model.start))
            # The engine converts frozen weights to bfloat16 itself, so the checks before a run copy none.
            dtype = None if stage.lora is not None and config.compute.precision == "bf16" else torch.float32
            return cls(WanModel.load(Path(config.model.start), dtype, stage.expert or "high_noise"))
        model = previous.model if isinstance(previous, Wan) else previous
        return cls(model.with_weights(model.transformer.state_dict()))

    @classmethod
    def load(cls, folder: Path) -> WanModel:
        return WanModel.load(folder)

    @classmethod
    def fine_tuning(cls, start: str) -> FineTuning | None:
        return fine_tuning(start)

    @property
    def model(self) -> WanModel:
        return self._model

    def blocks(self, stage: StageConfig) -> Blocks:
        return Blocks.each_alone(self.network.blocks, is_random=False)

    def add_lora(self, lora: LoraConfig) -> None:
        add_lora(self.network, lora)

    @classmethod
    def read_lora(cls, path: Path) -> Adapters:
        return read_adapters(path)

    def store_in_fp8(self, compute: torch.dtype) -> None:
        from diffusers.hooks import apply_layerwise_casting

        apply_layerwise_casting(self.network, torch.float8_e4m3fn, compute, skip_modules_pattern=_NOT_IN_FP8)

    def check(self, stages: Sequence[StageConfig]) -> None:
        for stage in stages:
            if stage.task not in self.model.tasks:
                tasks = " or ".join(self.model.tasks).replace("_", "-")
                advice = f"; write `task: {self.model.tasks[0]}`"
                raise bad_choice("task", f"stage {stage.name}: task", f"this Wan model trains only {tasks}", advice)
            self._check_expert(stage)
            self._check_size(stage, stage.width, stage.height)
            for length in stage.lengths:
                if problem := why_not_frames(length) or self.model.why_too_large(length, 0):
                    key = "frames" if length == stage.frames else "frame_buckets"
                    raise bad_choice("frames", f"stage {stage.name}: {key}", f"{length}; {problem}")
            if stage.learned_c_in is not None:
                raise ConfigError(f"stage {stage.name}: learned_c_in is for SVD; leave this key out")
            if stage.lora is not None and stage.lora.all_layers:
                raise ConfigError(f"stage {stage.name}: lora.all_layers is for SVD; leave this key out")
        super().check(stages)

    def _check_size(self, stage: StageConfig, width: int, height: int) -> None:
        if problem := self.model.why_too_large(1, max(width, height)):
            raise bad_choice("size", f"stage {stage.name}: size", f"{width}x{height}; {problem}")

    def _check_expert(self, stage: StageConfig) -> None:
        if self.model.experts is None:
            if stage.expert is not None:
                raise ConfigError(f"stage {stage.name}: expert: this model has one transformer; leave this key out")
        elif stage.expert is None:
            raise ConfigError(
                f"stage {stage.name}: this model has two experts, and a stage trains one. Write a stage with "
                "`expert: high_noise` and one with `expert: low_noise`, as `clipmill train recipe --from` does"
            )
        elif stage.lora is None:
            raise ConfigError(
                f"stage {stage.name}: an expert trains only as a LoRA; add `lora: {{rank: 32, alpha: 32}}`"
            )

    def costs(self, stage: StageConfig, buckets: Sequence[Bucket] = ()) -> WanCosts:
        for shape in buckets:
            self._check_size(stage, shape.width, shape.height)
        sizes = sizes_of(self.network, self.blocks(stage))
        if stage.lora is None:
            trained = sum(p.numel() for name, p in self.network.named_parameters() if self.is_trained(stage, name))
        else:
            layers = [layer for name, layer in self.network.named_modules() if re.fullmatch(LAYERS, name)]
            trained = stage.lora.rank * sum(layer.in_features + layer.out_features for layer in layers)
        return WanCosts(stage, buckets, sizes, trained / sizes.parameters, self.model, self._captions)

    @classmethod
    def costs_of_folder(cls, start: Path, stage: StageConfig, buckets: Sequence[Bucket]) -> WanCosts | None:
        if not is_wan(start):
            return None
        family = cls(WanModel.without_weights(start, stage.expert or "high_noise"))
        family.check([stage])
        return family.costs(stage, buckets)

    @classmethod
    def without_weights(cls, config: TrainConfig, stage: StageConfig) -> Wan:
        refuse_single_file(start := Path(config.model.start))
        model = WanModel.without_weights(start, stage.expert or "high_noise")
        check_complete(start)
        return cls(model)

    def batch_flops(self, batch: WanBatch, trained_share: float) -> float:
        return (2 + trained_share) * len(batch.x0) * forward_flops(network_json(self.network), batch.x0.shape[1:])

    def settings(self) -> dict[str, Any]:
        config = json.loads(network_json(self.network))
        # Each as a key of its own, so that one which a later diffusers adds does not stop a run from resuming.
        return {f"network.{key}": value for key, value in config.items()}

    def adapt_to(self, data: StageData) -> None:
        self._captions = most_texts(data)

    def reads_captions(self, stage: StageConfig) -> bool:
        return True

    def condition_latents(self, frames: Tensor) -> Tensor | None:
        if not self.model.has_condition_channels:
            return None
        return condition_latents(self.autoencoder, frames[0], len(frames))

    def encoder(self, stage: StageConfig, streams: Streams, device: torch.device, compute: ComputeConfig) -> WanEncoder:
        return WanEncoder(self.model, stage, streams, device, compute.frozen_precision)

    def losses(self, batch: WanBatch) -> Tensor:
        time = batch.sigma / (1 + batch.sigma)
        noisy = torch.lerp(batch.x0, batch.noise, time.view(-1, 1, 1, 1, 1))
        if batch.is_first_clean:
            noisy[:, 0] = batch.x0[:, 0]
            time = times_by_token(time, noisy, self.network.config.patch_size)
        if batch.condition is not None:
            noisy = torch.cat([noisy, batch.condition], dim=2)
        velocity = self.network(
            hidden_states=noisy.transpose(1, 2), timestep=_TIMESTEPS * time, encoder_hidden_states=batch.context,
            encoder_hidden_states_image=batch.image_tokens, return_dict=False,
        )[0]  # fmt: skip
        return mean_outside(batch.mask, (velocity.transpose(1, 2).float() - (batch.noise - batch.x0)) ** 2)

    def sample(self, stage: StageConfig, sample: TrainingSample, config: TrainConfig, device: torch.device) -> Tensor:
        pixels = sample.frames if sample.frames is not None else sample.ends
        assert pixels is not None
        saving, shape = config.saving, ClipShape(stage.frames, pixels.shape[1], pixels.shape[2], sample.fps)
        settings = self.model.published.sampler_for(shape).overridden(
            steps=saving.validation_steps, **_sampler_keys(saving)
        )
        image = signed(torch.from_numpy(pixels[:1])) if stage.task == "image_to_video" else None
        self._load_other_expert(stage, config, device)
        frames = self.model.sample(
            sample.caption, shape, image=image, device=device, text_dtype=dtype_of(config.compute.frozen_precision),
            seed=VALIDATION_SEED, on_step=lambda step, latents: self.note_progress(), **asdict(settings),
        )  # fmt: skip
        return frames.expand(max(2, len(frames)), -1, -1, -1)  # a video file needs two

    def sample_options(self, stage: StageConfig, sample: TrainingSample, config: TrainConfig) -> list[str]:
        options = [f"--{key.replace('_', '-')}={value}" for key, value in _sampler_keys(config.saving).items()]
        if lora := other_experts_lora(config, stage, or_start=True):
            options.append(f"--lora={os.path.abspath(str(lora))}")
        return options

    def _load_other_expert(self, stage: StageConfig, config: TrainConfig, device: torch.device) -> None:
        """It is read once for the stage, stays on the host, and has the run's newest LoRA for it."""
        experts = self.model.experts
        if experts is None or experts.other is not None:
            return
        loras = []
        if (lora := other_experts_lora(config, stage, or_start=True)) is not None:
            with local_copy(lora) as path:
                loras.append((replace(read_adapters(path), expert=experts.others_name), 1.0))
        self.model.load_other_expert(device, dtype_of(config.compute.precision), offload=True)
        self.model.use_loras(loras)

    def reconstruct(self, sample: TrainingSample, encoder: WanEncoder, chunk: int) -> Tensor:
        """Only the first five frames, since a CPU is slow at full size."""
        if sample.frames is not None:
            sample = encoder.as_latents(replace(sample, frames=sample.frames[: 1 + FRAMES_PER_LATENT], mask=None))
        return self.model.autoencoder.decode(torch.from_numpy(sample.mean)[:2])

    @property
    def caption_tokens(self) -> int:
        return TOKENS

    def split_caption(self, caption: str, tokens: int) -> tuple[str, str]:
        return self.model.prompts.split(caption)

    def export(self, stage: StageConfig, weights: dict[str, Tensor], folder: Path) -> None:
        if stage.lora is None:
            self.model.with_weights(weights).save(folder)
        else:
            write_lora(weights, stage.lora, folder, stage.expert)
        ClipShape(stage.frames, stage.height, stage.width, sum(stage.fps) / 2).save(folder)

    def usage(self, stage: StageConfig) -> str:
        return usage(stage)

    @classmethod
    def loaded_first(cls, stage: StageConfig) -> str:
        return INDEX if stage.lora is None else DIFFUSERS_FILE


def _sampler_keys(saving: SavingConfig) -> dict[str, Any]:
    """Return the fields of `SamplerSettings` that the run file sets for its validation videos."""
    names = ("guidance", "low_noise_guidance", "shift", "negative_prompt")
    return {name: value for name in names if (value := getattr(saving, f"validation_{name}")) is not None}


def _cast_inputs(network: Any, args: tuple[Any, ...], named: dict[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Only inside a pass do sharded weights have the dtype that they compute in. The time stays in float32."""
    dtype = network.patch_embedding.weight.dtype
    names = ("hidden_states", "encoder_hidden_states", "encoder_hidden_states_image")
    return args, named | {name: named[name].to(dtype) for name in names if named.get(name) is not None}


# ----------------------------------------------------------------------------------------------------------------------
# How Wan is usually fine-tuned, and how the result is used.

_SOURCE = "DiffSynth-Studio's examples for Wan (examples/wanvideo/model_training), and for sampling Wan's own code"
_SHIFT = 5.0
_OF_WAN_2_2: dict[str, Any] = {"frames": 49, "height": 480, "width": 832}  # as in those examples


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
    if shape == published.shape and (shape == LARGE or published.has_experts):
        shape = replace(shape, **_OF_WAN_2_2)
    stage = StageConfig(
        name="lora", task=published.tasks[0], frames=shape.frames, height=shape.height, width=shape.width,
        learning_rate=1e-4, warmup_steps=0, ema_decay=0.0, p_mean=round(math.log(_SHIFT), 2), p_std=1.0,
        drop_context=0.0, lora=LoraConfig(rank=32, alpha=32.0),
    )  # fmt: skip
    sampler = published.sampler
    saving = {"validation_guidance": sampler.guidance}
    if published.tasks != ("image_to_video",) or published.has_experts:  # else the shift follows the size
        saving["validation_shift"] = sampler.shift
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
    prompt = model_text("...", stage.trigger_word)
    pipeline, helpers, given = "WanPipeline", "export_to_video", json.dumps(prompt, ensure_ascii=False)
    if stage.task == "image_to_video":
        pipeline, helpers = "WanImageToVideoPipeline", "export_to_video, load_image"
        given = f'load_image("photo.jpg"), {given}'
        options.append("--image photo.jpg")
    size = f"num_frames={stage.frames}, height={stage.height}, width={stage.width}"
    task = stage.task.replace("_", "-")
    lines = [
        "```sh",
        " ".join(["clipmill sample", task, *options, f"--prompt {shlex.quote(prompt)} -o video.mp4"]),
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
