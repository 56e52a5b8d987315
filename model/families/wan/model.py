"""The parts of a Wan model: reading them, writing them, and sampling through diffusers' pipeline."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError
from torch import Tensor

from curation.plural import plural
from curation.weights.compat import ensure_torchvision
from curation.weights.unfilled import Unfilled
from model.errors import ModelDirectoryError, SamplingError
from model.families.json_files import read_json
from model.families.wan.autoencoder import WanAutoencoder
from model.families.wan.directory import INDEX, ClipShape, check_covered, size_multiple, why_not_frames
from model.families.wan.lora import merge_lora
from model.families.wan.prompts import Prompts

STEPS, GUIDANCE = 50, 5.0
"""The defaults of diffusers' pipeline."""
_SCHEDULERS = ("UniPCMultistepScheduler", "FlowMatchEulerDiscreteScheduler")


@dataclass
class WanModel:
    """The transformer with its frozen networks."""

    transformer: Any
    autoencoder: WanAutoencoder
    prompts: Prompts
    scheduler: Any
    expand_timesteps: bool
    """Whether the pipeline gives each token its own time. In text-to-video these are all the same."""

    @classmethod
    def load(cls, folder: Path, dtype: torch.dtype = torch.float32) -> WanModel:
        """Read a directory in diffusers' layout, on the CPU. It runs no code of the directory, and reads no pickles.

        Args:
            dtype: of the transformer.

        Raises:
            ModelDirectoryError: it is incomplete, or not one of the models that are covered.
        """
        check_covered(folder)
        ensure_torchvision()
        import diffusers
        from transformers import AutoTokenizer, UMT5EncoderModel

        kind = read_json(folder / "scheduler/scheduler_config.json").get("_class_name")
        if kind not in _SCHEDULERS:
            raise ModelDirectoryError(f"{folder / 'scheduler'} is a {kind}; known: {', '.join(_SCHEDULERS)}")
        with _reading(folder / "tokenizer") as part:
            tokenizer = AutoTokenizer.from_pretrained(part, trust_remote_code=False)
        return cls(
            transformer=_network(diffusers.WanTransformer3DModel, folder / "transformer", torch_dtype=dtype),
            autoencoder=WanAutoencoder(_network(diffusers.AutoencoderKLWan, folder / "vae", torch_dtype=torch.float32)),
            prompts=Prompts(tokenizer, _network(UMT5EncoderModel, folder / "text_encoder", dtype="auto")),
            scheduler=getattr(diffusers, kind).from_pretrained(folder / "scheduler"),
            expand_timesteps=bool(read_json(folder / INDEX).get("expand_timesteps")),
        )

    @classmethod
    def without_weights(cls, folder: Path) -> WanModel:
        """Build the networks of a directory on the meta device, to count them. Raises ModelDirectoryError."""
        check_covered(folder)
        ensure_torchvision()
        from diffusers import AutoencoderKLWan, WanTransformer3DModel
        from transformers import UMT5Config, UMT5EncoderModel

        with torch.device("meta"), Unfilled():
            transformer = WanTransformer3DModel.from_config(read_json(folder / "transformer/config.json"))
            autoencoder = AutoencoderKLWan.from_config(read_json(folder / "vae/config.json"))
            encoder = UMT5EncoderModel(UMT5Config.from_dict(read_json(folder / "text_encoder/config.json")))
        return cls(transformer, WanAutoencoder(autoencoder), Prompts(None, encoder), None, False)

    def prepare_for_sampling(self, device: torch.device, loras: Sequence[tuple[str, float]] = ()) -> None:
        """Bring the networks to the device, and add LoRAs at their scales. Raises LoraError."""
        self.transformer.requires_grad_(False).to(device)
        self.autoencoder.to(device)
        for path, scale in loras:
            merge_lora(self.transformer, Path(path), scale)

    @property
    def size_multiple(self) -> int:
        """Height and width in pixels must be multiples of this."""
        return size_multiple(self.autoencoder.model.config, self.transformer.config)

    def with_weights(self, weights: dict[str, Tensor]) -> WanModel:
        """Return the model with a new, plain transformer that uses these tensors."""
        from diffusers import WanTransformer3DModel

        with torch.device("meta"):
            transformer = WanTransformer3DModel.from_config(self.transformer.config)
        transformer.rope = self.transformer.rope  # its tables are not among the weights
        transformer.load_state_dict(weights, assign=True)
        return replace(self, transformer=transformer)

    def save(self, folder: Path) -> None:
        """Write a directory that `WanPipeline.from_pretrained` reads."""
        with _without_progress_bars():
            self._pipeline(self.prompts.tokenizer, self.prompts.encoder).save_pretrained(folder)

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
    ) -> Tensor:
        """Return frames (T, 3, H, W) on [-1, 1]. The transformer and the autoencoder must be on the device.

        Raises:
            SamplingError: the model cannot make this shape, or the memory does not suffice.
        """
        if problem := why_not_frames(shape.frames):
            raise SamplingError(f"{shape.frames} frames: {problem}")
        if shape.height % self.size_multiple or shape.width % self.size_multiple:
            raise SamplingError(f"{shape.width}x{shape.height}: both must be multiples of {self.size_multiple}")

        def after_step(_pipeline: Any, step: int, _time: Tensor, tensors: dict[str, Tensor]) -> dict[str, Tensor]:
            on_step(step, tensors["latents"])
            return {}

        pipeline = self._pipeline(None, None)
        pipeline.set_progress_bar_config(disable=True)
        try:
            wanted, unwanted = self.prompts([prompt, negative_prompt], device, text_dtype).split(1)
            frames = pipeline(
                prompt_embeds=wanted, negative_prompt_embeds=unwanted, num_frames=shape.frames, height=shape.height,
                width=shape.width, num_inference_steps=steps, guidance_scale=guidance, output_type="pt",
                generator=torch.Generator().manual_seed(seed), callback_on_step_end=after_step,
            ).frames[0]  # fmt: skip
        except torch.OutOfMemoryError as error:
            raise SamplingError("out of memory; use bfloat16, a smaller size or fewer frames") from error
        if not frames.isfinite().all():
            raise SamplingError("the frames are not finite; use bfloat16 or float32, or a lower guidance")
        return frames.float().cpu() * 2 - 1

    def _pipeline(self, tokenizer: Any, text_encoder: Any) -> Any:
        from diffusers import WanPipeline

        return WanPipeline(
            tokenizer, text_encoder, self.autoencoder.model, self.scheduler.from_config(self.scheduler.config),
            self.transformer, expand_timesteps=self.expand_timesteps,
        )  # fmt: skip


def dtype_of(precision: str) -> torch.dtype:
    """Return the dtype of a run file's `bf16` or `fp32`."""
    return torch.bfloat16 if precision == "bf16" else torch.float32


def _network(kind: Any, folder: Path, **options: Any) -> Any:
    """Both libraries only warn of weights that a file lacks, and use random ones."""
    with _reading(folder):
        network, report = kind.from_pretrained(folder, use_safetensors=True, output_loading_info=True, **options)
    if missing := sorted(report["missing_keys"]):
        weights = plural(len(missing), "weight")
        raise ModelDirectoryError(f"{folder} lacks {weights}, first {missing[0]}; download it again")
    if hasattr(network, "register_to_config"):  # diffusers would write this path into a model that gets published
        network.register_to_config(_name_or_path="")
    return network


@contextmanager
def _reading(folder: Path) -> Iterator[Path]:
    if not folder.is_dir():  # the libraries would take it for a name on the hub
        raise ModelDirectoryError(f"{folder} is missing; download the whole model")
    try:
        with _without_progress_bars():
            yield folder
    except (OSError, ValueError, SafetensorError) as error:
        raise ModelDirectoryError(f"{folder} cannot be read: {error}") from error


@contextmanager
def _without_progress_bars() -> Iterator[None]:
    """Each rank would draw its own."""
    from diffusers.utils import logging as of_diffusers
    from transformers.utils import logging as of_transformers

    showing = [library for library in (of_diffusers, of_transformers) if library.is_progress_bar_enabled()]
    for library in showing:
        library.disable_progress_bar()
    try:
        yield
    finally:
        for library in showing:
            library.enable_progress_bar()
