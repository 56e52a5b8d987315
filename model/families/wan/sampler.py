"""Sample a model directory of Wan with its LoRAs. What is not given is as it was trained, or as its makers have it."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from model.errors import SamplingError
from model.families.wan.directory import published_like, size_multiple_of, usual_shape
from model.families.wan.model import WanModel
from model.families.wan.published import ClipShape, SamplerSettings
from model.video_io import read_image


@dataclass
class WanSampler:
    """It loads the model for the first video, so whatever can be refused without it is refused at once."""

    folder: Path
    loras: Sequence[tuple[str, float]]
    device: torch.device
    dtype: torch.dtype
    offload: bool = False
    frames: int | None = None
    size: tuple[int, int] | None = None
    """(width, height) in pixels."""
    changes: dict[str, Any] = field(default_factory=dict)
    """Fields of `SamplerSettings`. Those that are None keep their defaults."""
    prompts: Sequence[str] = ()
    """Those of later videos, if they are known."""
    _model: WanModel | None = field(default=None, init=False)

    @cached_property
    def settings(self) -> SamplerSettings:
        """Return how each video is sampled. Raises SamplingError."""
        published = published_like(self.folder)
        if self.changes.get("low_noise_guidance") is not None and not published.has_experts:
            raise SamplingError(f"a guidance for low noise needs a model with two experts, and {self.folder} has one")
        return published.sampler.overridden(**self.changes)

    def shape_for(self, image: Path | None) -> ClipShape:
        """Return the video's shape, by default with its image's aspect ratio, as Wan's code has it."""
        tasks = published_like(self.folder).tasks
        if ("text_to_video" if image is None else "image_to_video") not in tasks:
            task = tasks[0].replace("_", "-")
            command = shlex.join(["clipmill", "sample", task])
            takes = "needs an image" if image is None else "takes a prompt and no image"
            raise SamplingError(f"{self.folder} is a Wan model for {task}, which {takes}: see `{command}`")
        shape = usual_shape(self.folder, self.loras)
        if self.size is not None:
            shape = replace(shape, width=self.size[0], height=self.size[1])
        elif image is not None:
            height, width = read_image(image).shape[-2:]
            shape = shape.with_aspect(width / height, size_multiple_of(self.folder))
        return replace(shape, frames=self.frames or shape.frames)

    def __call__(
        self,
        prompt: str,
        image: Path | None,
        seed: int,
        negative_prompt: str | None = None,
        on_step: Callable[[int, Tensor], None] = lambda step, latents: None,
    ) -> Tensor:
        """Return frames (T, 3, H, W) on [-1, 1]. Raises SamplingError, or the error of a file that cannot be read."""
        shape, settings = self.shape_for(image), self.settings.overridden(negative_prompt=negative_prompt)
        first = None if image is None else read_image(image, (shape.width, shape.height))
        if self._model is None:
            self._model = self._load([*self.prompts, prompt, settings.negative_prompt])
        return self._model.sample(
            prompt, shape, image=first, device=self.device, text_dtype=self.dtype, seed=seed, on_step=on_step,
            **asdict(settings),
        )  # fmt: skip

    def _load(self, texts: list[str]) -> WanModel:
        """The texts come first, since the device may have no room for their encoder beside the transformer."""
        model = WanModel.load(self.folder, self.dtype)
        try:
            model.prompts.encode(texts, self.device, self.dtype)
        except torch.OutOfMemoryError as error:
            raise SamplingError("the text encoder does not fit the device; in bfloat16, it takes 11 GB") from error
        model.prepare_for_sampling(self.device, self.loras, offload=self.offload)
        return model
