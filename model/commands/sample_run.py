"""One run of `clipmill sample`: load the model, settle the options, sample with a progress bar, write the video."""

import itertools
import sys
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
import torch
from torch import Tensor

from curation.plural import plural
from curation.precision import fast_dtype
from model._device import available_memory, default_device
from model.commands.sample_options import DTYPES, SharedOptions
from model.data.selection import MOSTLY_KEPT
from model.errors import SamplingError
from model.families.wan.directory import is_wan
from model.network.activation_memory import sampling_at_least
from model.tasks.camera_lora import merge_into
from model.tasks.sampling import Progress, SamplingOptions
from model.tasks.video_model import VideoModel
from model.video_io import (
    GIF_FPS,
    check_writable,
    contact_sheet,
    format_of,
    image_size,
    read_image,
    write_image,
    write_video,
)

# ----------------------------------------------------------------------------------------------------------------------
# A picture of sampling while it runs: what the video looks like after some of the steps.

ROWS = 6
COLUMNS = 4


class StepSheet:
    """Decodes a few frames of the denoised estimate at a few steps and keeps one PNG: steps downwards, frames across.

    It costs ROWS x COLUMNS decoded frames a video; the last row is the estimate of the last step, that is, the result.
    Where several videos are sampled one after the other, it shows the one at work.
    """

    def __init__(self, model: VideoModel, path: Path, options: SamplingOptions) -> None:
        self.model, self.path, self.options = model, path, options
        self.steps: list[int] = []
        self._rows: list[Tensor] = []

    def add(self, step: int, steps: int, denoised: Tensor) -> None:
        """Take a look if it is time: `denoised` (B, T, C, h, w) after `step` of `steps`; the first video is shown."""
        wanted = {max(1, round(steps * (i + 1) / ROWS)) for i in range(ROWS)}
        if step not in wanted:
            return
        if self.steps and step <= self.steps[-1]:  # the next video begins
            self.steps, self._rows = [], []
        frames = denoised.shape[1]
        columns = torch.linspace(0, frames - 1, min(COLUMNS, frames)).round().long()
        # Shown at once and frame by frame: neighbours in the strip are not neighbours in time.
        shown = [self.model.decode(denoised[:1, i : i + 1], self.options)[0] for i in columns.tolist()]
        self._rows.append(torch.cat(shown))
        self.steps.append(step)
        write_image(contact_sheet(torch.cat(self._rows), columns=len(columns)), self.path)


# ----------------------------------------------------------------------------------------------------------------------

RANDOM_WARNING = (
    "RANDOM WEIGHTS: this model was never trained. What it writes shows that everything runs, nothing else."
)


class Writer:
    """The part of a run that is the same for every model.

    Attributes:
        size: (width, height) in pixels.
    """

    shared: SharedOptions
    output: Path
    size: tuple[int, int]
    fps: float
    steps: int

    def write(self, sample_frames: Callable[[Progress], Iterable[Tensor]], *, videos: int = 1) -> None:
        """Sample with a progress bar (and a preview), and write the video.

        Args:
            sample_frames: given a progress callback, the frames (3, H, W): all, or one by one as they are sampled.
            videos: how many it samples one after the other.
        """
        if format_of(self.output) == "gif" and self.fps > GIF_FPS:
            click.secho(
                f"warning: a gif shows at most {GIF_FPS} frames a second: it plays slower", fg="yellow", err=True
            )
        shared = self.shared
        sheet = self._step_sheet()
        written = 0
        shown: list[Tensor] = []  # a contact sheet needs all frames at once

        def pass_on(frames: Iterable[Tensor]) -> Iterator[Tensor]:
            nonlocal written
            for frame in frames:
                written += 1
                if shared.contact_sheet:
                    shown.append(frame)
                yield frame

        with _progress(videos * self.steps) as advance:

            def progress(step: int, steps: int, denoised: Tensor) -> None:
                advance()
                if sheet is not None:
                    sheet.add(step, steps, denoised)

            frames = sample_frames(progress)
            if shared.output is None and self.output.exists():  # another command has ended meanwhile
                self.output = unused_name(self.output.stem.rstrip("-0123456789"))
            path = write_video(pass_on(frames), self.output, fps=self.fps)
        click.echo(f"{path}: {plural(written, 'frame')} of {self.size[0]} x {self.size[1]} at {self.fps:g} fps")
        if sheet is not None:
            click.echo(f"{sheet.path}: the video after {', '.join(map(str, sheet.steps))} steps")
        if shared.contact_sheet:
            click.echo(f"{write_image(contact_sheet(torch.stack(shown)), self._beside('sheet.png'))}: all frames")

    def _beside(self, suffix: str) -> Path:
        return self.output.with_name(f"{self.output.stem}.{suffix}")

    def _step_sheet(self) -> StepSheet | None:
        return None


class Run(Writer):
    """What the commands share. Whatever can be refused without the model is refused before it is loaded.

    Args:
        inputs: the files that the task reads; the output must be none of them.

    Attributes:
        model, frames, fps: settled from the options and the model's own description.
        size: (width, height) in pixels.
        arguments: what every task object is called with.
    """

    def __init__(
        self, shared: SharedOptions, task: str, frames: int | None = None, *, inputs: Sequence[Path] = ()
    ) -> None:
        self.shared = shared
        self.output = shared.output or unused_name(task.replace("_", "-"))
        format_of(self.output)
        refuse_to_replace(self.output, inputs)
        if is_wan(shared.model):
            raise click.UsageError(
                f"{shared.model} is a Wan model, which `clipmill sample text-to-video` or `image-to-video` samples"
            )
        for flag, value in {"--shift": shared.shift, "--low-noise-guidance": shared.low_noise_guidance}.items():
            if value is not None:
                raise click.UsageError(f"{flag} is for Wan, and {shared.model} is not a Wan model")
        device = shared.device or default_device()
        self.model = VideoModel.load(
            shared.model,
            device=device,
            dtype=DTYPES[shared.dtype] if shared.dtype else fast_dtype(device),
            offload=shared.offload,
            allow_pickle=shared.allow_pickle,
        )
        description = self.model.description
        if description.random_weights:
            click.secho(RANDOM_WARNING, fg="yellow", err=True)
        self.model.require(task)
        self.frames = frames or description.frames
        self.size = shared.size or (description.width, description.height)
        self.fps = shared.fps or description.fps
        check_writable(self.output, self.frames, self.size)
        self._check_memory()
        self.options = self._options()
        self.steps = self.options.steps
        self.arguments: dict[str, Any] = {"motion_bucket": self._motion_bucket(), "options": self.options}
        merge_into(self.model.unet, shared.lora)  # no adapter costs anything during the steps
        self.model.unet.prepare_for_sampling()

    def read_image(self, path: Path) -> Tensor:
        """An image at the run's size, (1, 3, H, W)."""
        self.warn_of_crop(path, image_size(path))
        return read_image(path, self.size)

    def warn_of_crop(self, path: Path, size: tuple[int, int]) -> None:
        """Warn if most of an image of this width and height does not fit the run's aspect ratio."""
        (width, height), multiple = self.size, self.model.size_multiple
        ratio = size[0] / size[1] / (width / height)
        if (kept := min(ratio, 1 / ratio)) < MOSTLY_KEPT:
            sides = (width * ratio**0.5, height / ratio**0.5)
            fitting = "x".join(str(max(1, round(side / multiple)) * multiple) for side in sides)
            warnings.warn(
                f"{path}: only the central {kept:.0%} fits into {width}x{height}. Crop it yourself, or give "
                f"--size {fitting}, which the model may not be trained for",
                stacklevel=2,
            )

    def _step_sheet(self) -> StepSheet | None:
        return StepSheet(self.model, self._beside("preview.png"), self.options) if self.shared.preview else None

    def _check_memory(self) -> None:
        """Refuse a size that cannot fit whatever the options: the frames in memory, the network where it runs."""
        (width, height), model = self.size, self.model
        factor = model.autoencoder.factor
        frames = self.frames * 3 * height * width * 4
        network = sampling_at_least(
            model.unet.config,
            frames=self.frames,
            height=height // factor,
            width=width // factor,
            element_size=model.dtype.itemsize,
        )
        for device, needed in ((torch.device("cpu"), frames), (torch.device(model.device), network)):
            free = available_memory(device, 1)
            if needed > free:
                raise click.UsageError(
                    f"{plural(self.frames, 'frame')} of {width} x {height} cannot fit: "
                    f"at least {needed / 2**30:.1f} GiB are "
                    f"needed, {free / 2**30:.1f} GiB are available on {device}; give a smaller --size"
                )

    def _motion_bucket(self) -> float:
        if self.shared.motion_score is None:
            return self.shared.motion_bucket
        motion = self.model.description.motion
        if motion is None:
            raise click.UsageError(
                "--motion-score: this model does not say how its motion buckets were computed "
                "(the published ones never did); use --motion-bucket"
            )
        return float(motion.bucket(self.shared.motion_score))

    def _options(self) -> SamplingOptions:
        shared, description = self.shared, self.model.description
        changes: dict[str, Any] = {
            "sampler": shared.sampler,
            "seed": shared.seed,
            "two_pass": shared.two_pass,
            "decode_chunk": shared.decode_chunk,
            "offload": shared.offload,
            "guider": replace(description, guider=shared.guider or description.guider).default_guider(
                shared.min_guidance, shared.guidance
            ),
        }
        if shared.steps:
            changes["steps"] = shared.steps
        return self.model.options(**changes)


def unused_name(task: str) -> Path:
    """Return the default output, with a number if an earlier video has its name."""
    names = (Path(f"{task}.mp4" if number == 1 else f"{task}-{number}.mp4") for number in itertools.count(1))
    return next(name for name in names if not name.exists())


def refuse_to_replace(output: Path, inputs: Sequence[Path]) -> None:
    """Raise click.UsageError if the output is one of the files that are read."""
    if output.exists() and any(output.samefile(path) for path in inputs):
        raise click.UsageError(f"{output} is read: it would be replaced by the result; give another --output")


@contextmanager
def _progress(total: int) -> Iterator[Callable[[], None]]:
    """A progress bar on stderr, on terminals only."""
    from rich.console import Console
    from rich.progress import (
        BarColumn,
        MofNCompleteColumn,
        Progress,
        TextColumn,
        TimeElapsedColumn,
        TimeRemainingColumn,
    )

    columns = (TextColumn("sampling"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(), TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), disable=not sys.stderr.isatty()) as bar:
        job = bar.add_task("sampling", total=total)
        yield lambda: bar.advance(job)


@contextmanager
def clear_errors() -> Iterator[None]:
    """Our errors become one line; warnings too. Anything else is a bug and keeps its traceback."""

    def show(message: Warning | str, category: type[Warning], *rest: object, **more: object) -> None:
        click.secho(f"warning: {message}", fg="yellow", err=True)

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        warnings.simplefilter("ignore", FutureWarning)
        warnings.showwarning = show  # type: ignore[assignment]
        try:
            yield
        except click.ClickException:
            raise
        except (SamplingError, ValueError, OSError) as error:
            raise click.ClickException(str(error)) from error
