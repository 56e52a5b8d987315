"""Wan as the engine sees it.

The loss is that of flow matching (Wan 2025, arXiv 2503.20314):

    x_t = (1 - t) x0 + t n,      E || u(x_t, t, caption) - (n - x0) ||^2

The engine's noise level is sigma = t / (1 - t). Its log-normal distribution makes t logit-normal, and a time shift
of s is `p_mean` = ln s.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from model.data.buckets import Bucket
from model.data.randomness import Streams
from model.data.sample import TrainingSample
from model.diffusion.loss import mean_outside
from model.families.wan.costs import WanCosts, forward_flops, network_json
from model.families.wan.directory import FRAMES_PER_LATENT, INDEX, ClipShape, is_wan, why_not_frames
from model.families.wan.encode import WanBatch, WanEncoder
from model.families.wan.fine_tuning import fine_tuning, usage
from model.families.wan.lora import LAYERS, add_lora, write_lora
from model.families.wan.model import WanModel, dtype_of
from model.tasks.lora_files import DIFFUSERS_FILE
from model.training.family import Family, FineTuning
from model.training.run_file.config import ComputeConfig, LoraConfig, StageConfig, TrainConfig
from model.training.run_file.config_file import ConfigError
from model.training.step.costs import sizes_of
from model.training.step.sharding import Blocks

_TIMESTEPS = 1000  # the transformer reads t times this
_VALIDATION_SEED = 7


class Wan(Family):
    """Wan's transformer with its frozen networks."""

    resamples = True

    def __init__(self, model: WanModel) -> None:
        super().__init__(model.transformer.train())
        self._model, self.autoencoder, self.size_multiple = model, model.autoencoder, model.size_multiple
        self.network.register_forward_pre_hook(_cast_inputs, with_kwargs=True)

    @classmethod
    def start(cls, config: TrainConfig, stage: StageConfig, previous: Wan | WanModel | None) -> Wan:
        for key in ("autoencoder", "text_encoder", "image_encoder"):
            if getattr(config.model, key) != "from start":
                raise ConfigError(f"model.{key}: Wan takes all of its parts from model.start; leave this key out")
        if previous is None:  # under a LoRA, the weights are only ever read in the compute precision
            dtype = torch.float32 if stage.lora is None else dtype_of(config.compute.precision)
            return cls(WanModel.load(Path(config.model.start), dtype))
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

    def check(self, stages: Sequence[StageConfig]) -> None:
        for stage in stages:
            if stage.task != "text_to_video":
                raise ConfigError(f"stage {stage.name}: task: {stage.task}; Wan trains only `task: text_to_video`")
            if problem := why_not_frames(stage.frames):
                raise ConfigError(f"stage {stage.name}: frames: {stage.frames}; {problem}")
            for length in stage.frame_buckets:
                if problem := why_not_frames(length):
                    raise ConfigError(f"stage {stage.name}: frame_buckets: {length}; {problem}")
            if stage.learned_c_in is not None:
                raise ConfigError(f"stage {stage.name}: learned_c_in is for SVD; leave this key out")
            if stage.lora is not None and stage.lora.all_layers:
                raise ConfigError(f"stage {stage.name}: lora.all_layers is for SVD; leave this key out")
        super().check(stages)

    def costs(self, stage: StageConfig, buckets: Sequence[Bucket] = ()) -> WanCosts:
        sizes = sizes_of(self.network, self.blocks(stage))
        if stage.lora is None:
            trained = sum(p.numel() for name, p in self.network.named_parameters() if self.is_trained(stage, name))
        else:
            layers = [layer for name, layer in self.network.named_modules() if re.fullmatch(LAYERS, name)]
            trained = stage.lora.rank * sum(layer.in_features + layer.out_features for layer in layers)
        return WanCosts(stage, buckets, sizes, trained / sizes.parameters, self.model)

    @classmethod
    def costs_of_folder(cls, start: Path, stage: StageConfig, buckets: Sequence[Bucket]) -> WanCosts | None:
        if not is_wan(start):
            return None
        family = cls(WanModel.without_weights(start))
        family.check([stage])
        return family.costs(stage, buckets)

    def batch_flops(self, batch: WanBatch, trained_share: float) -> float:
        return (2 + trained_share) * len(batch.x0) * forward_flops(network_json(self.network), batch.x0.shape[1:])

    def settings(self) -> dict[str, Any]:
        config = json.loads(network_json(self.network))
        # Each as a key of its own, so that one which a later diffusers adds does not stop a run from resuming.
        return {f"network.{key}": value for key, value in config.items()}

    def encoder(self, stage: StageConfig, streams: Streams, device: torch.device, compute: ComputeConfig) -> WanEncoder:
        return WanEncoder(self.model, stage, streams, device, compute.frozen_precision)

    def losses(self, batch: WanBatch) -> Tensor:
        time = batch.sigma / (1 + batch.sigma)
        noisy = torch.lerp(batch.x0, batch.noise, time.view(-1, 1, 1, 1, 1))
        velocity = self.network(
            hidden_states=noisy.transpose(1, 2), timestep=_TIMESTEPS * time, encoder_hidden_states=batch.context,
            return_dict=False,
        )[0]  # fmt: skip
        return mean_outside(batch.mask, (velocity.transpose(1, 2).float() - (batch.noise - batch.x0)) ** 2)

    def sample(self, stage: StageConfig, sample: TrainingSample, config: TrainConfig, device: torch.device) -> Tensor:
        pixels = sample.frames if sample.frames is not None else sample.ends
        assert pixels is not None
        frames = self.model.sample(
            sample.caption, ClipShape(stage.frames, pixels.shape[1], pixels.shape[2], sample.fps), device=device,
            text_dtype=dtype_of(config.compute.frozen_precision), seed=_VALIDATION_SEED,
            steps=config.saving.validation_steps,
        )  # fmt: skip
        return frames.expand(max(2, len(frames)), -1, -1, -1)  # a video file needs two

    def reconstruct(self, sample: TrainingSample, encoder: WanEncoder, chunk: int) -> Tensor:
        """Only the first five frames, since a CPU is slow at full size."""
        if sample.frames is not None:
            sample = encoder.as_latents(replace(sample, frames=sample.frames[: 1 + FRAMES_PER_LATENT], mask=None))
        return self.model.autoencoder.decode(torch.from_numpy(sample.mean)[:2])

    def export(self, stage: StageConfig, weights: dict[str, Tensor], folder: Path) -> None:
        if stage.lora is None:
            self.model.with_weights(weights).save(folder)
        else:
            write_lora(weights, stage.lora, folder)
        ClipShape(stage.frames, stage.height, stage.width, sum(stage.fps) / 2).save(folder)

    def usage(self, stage: StageConfig) -> str:
        return usage(stage)

    @classmethod
    def loaded_first(cls, stage: StageConfig) -> str:
        return INDEX if stage.lora is None else DIFFUSERS_FILE


def _cast_inputs(network: Any, args: tuple[Any, ...], named: dict[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Only inside a pass do sharded weights have the dtype that they compute in. The time stays in float32."""
    dtype = network.patch_embedding.weight.dtype
    return args, named | {name: named[name].to(dtype) for name in ("hidden_states", "encoder_hidden_states")}
