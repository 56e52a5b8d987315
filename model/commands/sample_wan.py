"""One run of `clipmill sample` with a model of Wan."""

from pathlib import Path

import click
import torch
from click.core import ParameterSource
from torch import Tensor

from model._device import default_device
from model.commands.sample_options import DTYPES, SharedOptions
from model.commands.sample_run import Writer
from model.families.wan.directory import ClipShape, check_covered, usual_shape
from model.families.wan.model import GUIDANCE, STEPS, WanModel
from model.tasks.sampling import Progress
from model.video_io import check_writable, format_of

_OF_SVD = (
    "temporal_prompt", "augmentation", "sampler", "min_guidance", "guider", "motion_bucket", "motion_score", "preview",
    "decode_chunk", "offload", "two_pass", "allow_pickle",
)  # fmt: skip


class WanRun(Writer):
    """Whatever can be refused without the model is refused before it is loaded."""

    def __init__(self, shared: SharedOptions, frames: int | None) -> None:
        context = click.get_current_context()
        for name in _OF_SVD:
            if context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
                raise click.UsageError(f"--{name.replace('_', '-')} is for SVD, and {shared.model} is a Wan model")
        check_covered(shared.model)
        usual = usual_shape(shared.model, shared.lora)
        self.shared, self.output = shared, shared.output or Path("text-to-video.mp4")
        self.size, self.fps = shared.size or (usual.width, usual.height), shared.fps or usual.fps
        self.steps = shared.steps or STEPS
        self._shape = ClipShape(frames or usual.frames, self.size[1], self.size[0], self.fps)
        format_of(self.output)
        check_writable(self.output, self._shape.frames, self.size)
        self._device = torch.device(shared.device or default_device())
        self._model = WanModel.load(shared.model, DTYPES[shared.dtype])
        self._model.prepare_for_sampling(self._device, shared.lora)

    def write_prompt(self, prompt: str, seed: int, negative_prompt: str | None = None) -> None:
        """Sample one video, and write it to `output`."""
        guidance = GUIDANCE if self.shared.guidance is None else self.shared.guidance

        def frames(progress: Progress) -> Tensor:
            return self._model.sample(
                prompt, self._shape, device=self._device, text_dtype=DTYPES[self.shared.dtype], seed=seed,
                negative_prompt=negative_prompt or "", steps=self.steps, guidance=guidance,
                on_step=lambda step, latents: progress(step, self.steps, latents),
            )  # fmt: skip

        self.write(frames)
