"""Sample a model directory of Wan with its LoRAs. What is not given is as it was trained, or as its makers have it."""

import gc
import shlex
import warnings
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from curation.precision import fast_dtype
from model.errors import SamplingError
from model.families.wan.costs import sampling_bytes
from model.families.wan.directory import published_like, size_multiple_of, usual_shape
from model.families.wan.lora import read_adapters
from model.families.wan.model import WanModel
from model.families.wan.prompts import TOKENS
from model.families.wan.published import ClipShape, SamplerSettings
from model.training.step.adapters import Adapters
from model.video_io import image_size, read_image


@dataclass
class WanSampler:
    """It loads the model for the first video, so whatever can be refused without it is refused at once.

    `loras` may be exchanged between two videos.
    """

    folder: Path
    loras: Sequence[tuple[str, float]]
    device: torch.device
    dtype: torch.dtype | None = None
    """None: bfloat16 where the device has it."""
    offload: bool = False
    frames: int | None = None
    size: tuple[int, int] | None = None
    """(width, height) in pixels."""
    changes: dict[str, Any] = field(default_factory=dict)
    """Fields of `SamplerSettings`. Those that are None keep their defaults."""
    prompts: Sequence[str] = ()
    """Those of later videos, if they are known."""
    _model: WanModel | None = field(default=None, init=False)
    _loras_in_use: Sequence[tuple[str, float]] = field(default=(), init=False)

    def settings_for(self, shape: ClipShape) -> SamplerSettings:
        """Return how a video is sampled. Raises SamplingError."""
        published = published_like(self.folder)
        if self.changes.get("low_noise_guidance") is not None and not published.has_experts:
            raise SamplingError(f"a guidance for low noise needs a model with two experts, and {self.folder} has one")
        return published.sampler_for(shape).overridden(**self.changes)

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
            width, height = image_size(image)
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
        shape, dtype = self.shape_for(image), self.dtype or fast_dtype(self.device, overflows_float16=True)
        settings = self.settings_for(shape).overridden(negative_prompt=negative_prompt)
        first = None if image is None else read_image(image, (shape.width, shape.height))
        is_changed = tuple(self.loras) != self._loras_in_use
        loras = self._read_loras() if is_changed else []
        if self._model is None:
            self._model = self._load([*self.prompts, prompt, settings.negative_prompt], shape, dtype)
        if is_changed:
            self._model.use_loras(loras)
            self._loras_in_use = tuple(self.loras)
        if self._model.prompts.split(prompt)[1]:
            warnings.warn(
                f"the prompt has more than {TOKENS} tokens, and the model does not read the rest", stacklevel=2
            )
        return self._model.sample(
            prompt, shape, image=first, device=self.device, text_dtype=dtype, seed=seed, on_step=on_step,
            **asdict(settings),
        )  # fmt: skip

    def close(self) -> None:
        """Free the model now. It is part of cycles of references, and Python counts objects and not bytes."""
        if self._model is not None:
            self._model, self._loras_in_use = None, ()
            gc.collect()

    def _read_loras(self) -> list[tuple[Adapters, float]]:
        loras = [(read_adapters(Path(path)), scale) for path, scale in self.loras]
        for adapters, _ in loras if published_like(self.folder).has_experts else ():
            adapters.is_for("high_noise")  # refuses one that does not tell
        return loras

    def _load(self, texts: list[str], shape: ClipShape, dtype: torch.dtype) -> WanModel:
        """The texts come first, since the device may have no room for their encoder beside the transformer."""
        model = WanModel.load(self.folder, dtype)
        try:
            model.prompts.encode(texts, self.device, dtype)
        except torch.OutOfMemoryError as error:
            raise SamplingError("the text encoder does not fit the device; in bfloat16, it takes 11 GB") from error
        working_bytes = 0 if self.device.type == "cpu" else sampling_bytes(model, shape, dtype)
        model.prepare_for_sampling(self.device, offload=self.offload, working_bytes=working_bytes)
        return model
