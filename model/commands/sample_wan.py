"""One run of `clipmill sample` with a model of Wan."""

from collections.abc import Sequence
from pathlib import Path

import click
import torch
from click.core import ParameterSource
from torch import Tensor

from model._device import default_device
from model.commands.sample_options import DTYPES, SharedOptions
from model.commands.sample_run import Writer, refuse_to_replace, unused_name
from model.families.wan.directory import usual_shape
from model.families.wan.sampler import WanSampler
from model.tasks.sampling import Progress
from model.video_io import check_writable, format_of

_OF_SVD = (
    "temporal_prompt", "augmentation", "sampler", "min_guidance", "guider", "motion_bucket", "motion_score", "preview",
    "decode_chunk", "two_pass", "allow_pickle",
)  # fmt: skip


class WanRun(Writer):
    """Whatever can be refused without the model is refused before it is loaded.

    Args:
        prompts: those of all videos, if there are several.
    """

    def __init__(
        self, shared: SharedOptions, frames: int | None, task: str = "text-to-video", prompts: Sequence[str] = ()
    ) -> None:
        context = click.get_current_context()
        for name in _OF_SVD:
            if context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
                raise click.UsageError(f"--{name.replace('_', '-')} is for SVD, and {shared.model} is a Wan model")
        changes = {name: getattr(shared, name) for name in ("steps", "guidance", "low_noise_guidance", "shift")}
        device = torch.device(shared.device or default_device())
        self._sampler = WanSampler(
            shared.model,
            shared.lora,
            device,
            DTYPES.get(shared.dtype or ""),
            shared.offload,
            frames,
            shared.size,
            changes,
            prompts,
        )
        self.shared, self.output = shared, shared.output or unused_name(task)
        usual = usual_shape(shared.model, shared.lora)
        self.steps, self.fps = self._sampler.settings_for(usual).steps, shared.fps or usual.fps
        format_of(self.output)

    def write_prompt(
        self, prompt: str, seed: int, negative_prompt: str | None = None, image: Path | None = None
    ) -> None:
        """Sample one video, and write it to `output`."""
        shape = self._sampler.shape_for(image)
        self.size = (shape.width, shape.height)
        refuse_to_replace(self.output, [] if image is None else [image])
        check_writable(self.output, shape.frames, self.size)

        def frames(progress: Progress) -> Tensor:
            def on_step(step: int, latents: Tensor) -> None:
                progress(step, self.steps, latents)

            return self._sampler(prompt, image, seed, negative_prompt, on_step)

        self.write(frames)
