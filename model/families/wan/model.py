"""The parts of a Wan model: reading them, writing them, and sampling through diffusers' pipelines."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from torch import Tensor
from torch.utils.hooks import RemovableHandle

from curation.weights.unfilled import Unfilled
from model._device import available_memory
from model.errors import SamplingError
from model.families.json_files import read_json
from model.families.wan import _files
from model.families.wan._first_frame import ImageEncoder
from model.families.wan.autoencoder import WanAutoencoder
from model.families.wan.directory import (
    FRAMES_PER_LATENT,
    INDEX,
    boundary_of,
    check_covered,
    size_multiple,
    why_not_frames,
)
from model.families.wan.lora import attach_lora
from model.families.wan.prompts import Prompts
from model.families.wan.published import ClipShape, Published, built_like
from model.tasks.lora_files import LoraError
from model.training.run_file.config import Expert, Task
from model.training.step.adapters import Adapters
from model.video_io import to_bytes

STEPS, GUIDANCE = 50, 5.0
"""The defaults of diffusers' pipeline. The commands take those of the model's makers, from published.py."""


@dataclass(frozen=True)
class Experts:
    """The two transformers of Wan 2.2 A14B. The other one than `transformer` is read only to sample."""

    folder: Path
    boundary: float
    """The time from which the high-noise expert works."""
    loaded: Expert
    other: Any = None

    @property
    def others_name(self) -> Expert:
        """Return which expert `other` is."""
        return "low_noise" if self.loaded == "high_noise" else "high_noise"

    @property
    def sigma_range(self) -> tuple[float, float]:
        """Return the noise levels at which the loaded expert works."""
        sigma = self.boundary / (1 - self.boundary)
        return (sigma, math.inf) if self.loaded == "high_noise" else (0.0, sigma)


@dataclass
class WanModel:
    """The transformer with its frozen networks."""

    transformer: Any
    autoencoder: WanAutoencoder
    prompts: Prompts
    scheduler: Any
    expand_timesteps: bool
    """Whether the pipeline gives each token its own time, as for 5 B. In text-to-video these are all the same."""
    image_encoder: ImageEncoder | None = None
    experts: Experts | None = None
    _lora_hooks: list[RemovableHandle] = field(default_factory=list, init=False)

    @classmethod
    def load(cls, folder: Path, dtype: torch.dtype | None = torch.float32, expert: Expert = "high_noise") -> WanModel:
        """Read a directory in diffusers' layout, on the CPU. It runs no code of the directory, and reads no pickles.

        Args:
            dtype: of the transformer; None leaves it as its files have it.
            expert: which transformer to read, if there are two.

        Raises:
            ModelDirectoryError: it is incomplete, or not one of the models that are covered.
        """
        check_covered(folder)
        scheduler, tokenizer = _files.read_scheduler(folder / "scheduler"), _files.read_tokenizer(folder / "tokenizer")
        experts = _experts(folder, expert)
        name = _files.TRANSFORMERS[expert if experts else "high_noise"]
        transformer = _files.read_transformer(folder / name, dtype)
        text_encoder = folder.absolute() / "text_encoder"
        return cls(
            transformer=transformer,
            autoencoder=WanAutoencoder(_files.read_autoencoder(folder / "vae")),
            prompts=Prompts(tokenizer, _files.read_text_encoder(text_encoder), text_encoder),
            scheduler=scheduler,
            expand_timesteps=bool(read_json(folder / INDEX).get("expand_timesteps")),
            image_encoder=_files.read_image_encoder(folder) if transformer.config.image_dim else None,
            experts=experts,
        )

    @classmethod
    def without_weights(cls, folder: Path, expert: Expert = "high_noise") -> WanModel:
        """Build the networks of a directory on the meta device, to count them. Raises ModelDirectoryError."""
        check_covered(folder)
        from diffusers import AutoencoderKLWan, WanTransformer3DModel
        from transformers import CLIPVisionConfig, CLIPVisionModel, UMT5Config, UMT5EncoderModel

        image_encoder = None
        with torch.device("meta"), Unfilled():
            transformer = WanTransformer3DModel.from_config(read_json(folder / "transformer/config.json"))
            autoencoder = AutoencoderKLWan.from_config(read_json(folder / "vae/config.json"))
            encoder = UMT5EncoderModel(UMT5Config.from_dict(read_json(folder / "text_encoder/config.json")))
            if transformer.config.image_dim:
                vision = CLIPVisionConfig.from_dict(read_json(folder / "image_encoder/config.json"))
                image_encoder = ImageEncoder(None, CLIPVisionModel(vision))
        is_ti2v, experts = bool(read_json(folder / INDEX).get("expand_timesteps")), _experts(folder, expert)
        prompts = Prompts(None, encoder)
        return cls(transformer, WanAutoencoder(autoencoder), prompts, None, is_ti2v, image_encoder, experts)

    @property
    def size_multiple(self) -> int:
        """Height and width in pixels must be multiples of this."""
        return size_multiple(self.autoencoder.model.config, self.transformer.config)

    @property
    def published(self) -> Published:
        """Return the published model that it is built like."""
        return built_like(self.transformer.config, is_ti2v=self.expand_timesteps, has_experts=self.experts is not None)

    @property
    def tasks(self) -> tuple[Task, ...]:
        """Return what it can make a video from."""
        return self.published.tasks

    @property
    def has_condition_channels(self) -> bool:
        """Return whether the transformer reads the first frame in channels beside the noisy latents."""
        return bool(self.transformer.config.in_channels != self.transformer.config.out_channels)

    def move_encoders(self, device: torch.device) -> None:
        """Bring the autoencoder and the image encoder to the device."""
        self.autoencoder.to(device)
        if self.image_encoder is not None:
            self.image_encoder.model.to(device)

    def prepare_for_sampling(self, device: torch.device, *, offload: bool = False, working_bytes: int = 0) -> None:
        """Bring the networks to the device. A transformer that leaves less than `working_bytes` free is offloaded.

        Args:
            offload: leave the transformers on the host in any case, and bring each layer over when it runs.
        """
        self.move_encoders(device)
        dtype = self.transformer.dtype
        _place(self.transformer, device, offload=offload, working_bytes=working_bytes)
        if self.experts is not None:
            self.load_other_expert(device, dtype, offload=offload, working_bytes=working_bytes)

    def load_other_expert(
        self, device: torch.device, dtype: torch.dtype, *, offload: bool, working_bytes: int = 0
    ) -> None:
        """Read the second transformer, and make it ready to sample."""
        assert self.experts is not None
        other = _files.read_transformer(self.experts.folder / _files.TRANSFORMERS[self.experts.others_name], dtype)
        _place(other, device, offload=offload, working_bytes=working_bytes)
        self.experts = replace(self.experts, other=other)

    def use_loras(self, loras: Sequence[tuple[Adapters, float]]) -> None:
        """Sample with these LoRAs at their scales, in place of the earlier ones. Raises ValueError."""
        while self._lora_hooks:
            self._lora_hooks.pop().remove()
        for adapters, scale in loras:
            is_others = self.experts is not None and adapters.is_for(self.experts.others_name)
            transformer = self.experts.other if self.experts and is_others else self.transformer
            if problem := adapters.why_not_for(transformer):
                raise LoraError(problem)
            self._lora_hooks += attach_lora(transformer, adapters, scale)

    def with_weights(self, weights: dict[str, Tensor]) -> WanModel:
        """Return the model with a new, plain transformer that uses these tensors."""
        from diffusers import WanTransformer3DModel

        with torch.device("meta"):
            transformer = WanTransformer3DModel.from_config(self.transformer.config)
        transformer.rope = self.transformer.rope  # its tables are not among the weights
        transformer.load_state_dict(weights, assign=True)
        return replace(self, transformer=transformer)

    def save(self, folder: Path) -> None:
        """Write a directory that diffusers' pipeline for this model reads."""
        kind = self._pipeline_class(self.tasks[0])
        parts = self._parts(self.tasks[0], None)
        with _files.without_progress_bars():
            kind(tokenizer=self.prompts.tokenizer, text_encoder=self.prompts.encoder, **parts).save_pretrained(folder)

    def sample(
        self,
        prompt: str,
        shape: ClipShape,
        *,
        device: torch.device,
        text_dtype: torch.dtype,
        seed: int,
        negative_prompt: str = "",
        steps: int = STEPS,
        guidance: float = GUIDANCE,
        on_step: Callable[[int, Tensor], None] = lambda step, latents: None,
        image: Tensor | None = None,
        shift: float | None = None,
        low_noise_guidance: float | None = None,
    ) -> Tensor:
        """Return frames (T, 3, H, W) on [-1, 1]. The networks must be ready, as after `prepare_for_sampling`.

        Args:
            image: the first frame, (1, 3, H, W) on [-1, 1].
            shift: of the time steps; by default that of the model's scheduler.

        Raises:
            SamplingError: the model cannot make this video, or the memory does not suffice.
        """
        task: Task = "text_to_video" if image is None else "image_to_video"
        self._check_can_make(task, shape)

        def after_step(_pipeline: Any, step: int, _time: Tensor, tensors: dict[str, Tensor]) -> dict[str, Tensor]:
            on_step(step, tensors["latents"])
            return {}

        given: dict[str, Any] = {"num_frames": shape.frames, "height": shape.height, "width": shape.width}
        given |= {"num_inference_steps": steps, "guidance_scale": guidance, "callback_on_step_end": after_step}
        if image is not None:
            given["image"] = Image.fromarray(to_bytes(image)[0])
        if self.experts is not None:
            given["guidance_scale_2"] = low_noise_guidance
        pipeline = self._sampling_pipeline(task, shift, device)
        try:
            wanted, unwanted = self.prompts([prompt, negative_prompt], device, text_dtype).split(1)
            latents = pipeline(
                prompt_embeds=wanted, negative_prompt_embeds=unwanted, output_type="latent",
                generator=torch.Generator().manual_seed(seed), **given,
            ).frames[0]  # fmt: skip
            frames = self.autoencoder.decode(self.autoencoder.unscaled(latents.transpose(0, 1).float()))
        except torch.OutOfMemoryError as error:
            raise SamplingError("out of memory; use --offload, a smaller size or fewer frames") from error
        if not frames.isfinite().all():
            raise SamplingError("the frames are not finite; use bfloat16 or float32, or a lower guidance")
        return frames

    def _check_can_make(self, task: Task, shape: ClipShape) -> None:
        if task not in self.tasks:
            needs = "needs an image" if task == "text_to_video" else "takes no image"
            raise SamplingError(f"this Wan model {needs}: it is for {self.tasks[0].replace('_', '-')}")
        if problem := why_not_frames(shape.frames):
            raise SamplingError(f"{shape.frames} frames: {problem}")
        if shape.height % self.size_multiple or shape.width % self.size_multiple:
            raise SamplingError(f"{shape.width}x{shape.height}: both must be multiples of {self.size_multiple}")
        if problem := self.why_too_large(shape.frames, max(shape.height, shape.width)):
            raise SamplingError(problem)

    def why_too_large(self, frames: int, side_px: int) -> str | None:
        """Return the limits of the rotary embedding, if a clip of this length and longer side is beyond them."""
        config = self.transformer.config
        most_frames = FRAMES_PER_LATENT * (config.rope_max_seq_len - 1) + 1
        most_pixels = config.rope_max_seq_len * config.patch_size[-1] * self.autoencoder.factor
        if frames > most_frames or side_px > most_pixels:
            return f"this model has positions for {most_frames} frames, and sides of {most_pixels} pixels"
        return None

    def _sampling_pipeline(self, task: Task, shift: float | None, device: torch.device) -> Any:
        kind = self._pipeline_class(task)
        # diffusers takes the device from the weights, which an offloaded transformer does not have.
        on_device = type(kind.__name__, (kind,), {"_execution_device": device})
        pipeline = on_device(tokenizer=None, text_encoder=None, **self._parts(task, shift))
        pipeline.set_progress_bar_config(disable=True)
        return pipeline

    @staticmethod
    def _pipeline_class(task: Task) -> Any:
        from diffusers import WanImageToVideoPipeline, WanPipeline

        return WanPipeline if task == "text_to_video" else WanImageToVideoPipeline

    def _parts(self, task: Task, shift: float | None) -> dict[str, Any]:
        """Return the arguments of the task's pipeline, but for the text encoder and its tokenizer."""
        scheduling = dict(self.scheduler.config)
        if shift is not None:
            scheduling["flow_shift" if "flow_shift" in scheduling else "shift"] = shift
            scheduling.pop("_use_default_values", None)  # `from_config` ignores the keys that this lists
        parts = {"vae": self.autoencoder.model, "scheduler": self.scheduler.from_config(scheduling)}
        parts |= {"transformer": self.transformer, "expand_timesteps": self.expand_timesteps}
        if self.experts is not None:
            assert self.experts.other is not None
            parts[_files.TRANSFORMERS[self.experts.loaded]] = self.transformer
            parts[_files.TRANSFORMERS[self.experts.others_name]] = self.experts.other
            parts["boundary_ratio"] = self.experts.boundary
        if task == "image_to_video" and self.image_encoder is not None:
            parts |= {"image_processor": self.image_encoder.processor, "image_encoder": self.image_encoder.model}
        return parts


def _experts(folder: Path, loaded: Expert) -> Experts | None:
    boundary = boundary_of(folder)
    return None if boundary is None else Experts(folder.absolute(), boundary, loaded)


def _place(transformer: Any, device: torch.device, *, offload: bool, working_bytes: int) -> None:
    from accelerate import cpu_offload

    transformer.requires_grad_(False)
    if device.type != "cpu" and not offload:
        torch.cuda.empty_cache()  # the text encoder has been there
        offload = sum(p.nbytes for p in transformer.parameters()) + working_bytes > available_memory(device, 1)
    if offload:
        cpu_offload(transformer, device)
    else:
        transformer.to(device)
