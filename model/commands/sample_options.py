"""The options of `clipmill sample`: each is declared once here, whatever number of tasks has it.

`TaskCommand` shows them under headings, with the examples of its docstring left as they are written.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import torch

from curation import gpu as _gpu
from curation.fetch.path_option import LocalPath
from model._device import UnusableGpu
from model.families.wan.single_file import refuse_single_file
from model.tasks.description import GUIDERS, how_to_download

if TYPE_CHECKING:
    from model.training.tools.trained_models import Sampled

DTYPES = {"float32": torch.float32, "bfloat16": torch.bfloat16, "float16": torch.float16}
Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


@dataclass(frozen=True)
class SharedOptions:
    """The options every task has, as click delivers them."""

    model: Path
    output: Path | None
    size: tuple[int, int] | None
    fps: float | None
    steps: int | None
    sampler: str
    seed: int
    guidance: float | None
    min_guidance: float | None
    guider: str | None
    motion_bucket: float
    motion_score: float | None
    lora: tuple[tuple[str, float], ...]
    device: str | None
    dtype: str | None
    allow_pickle: bool
    two_pass: bool
    decode_chunk: int
    offload: bool
    preview: bool
    contact_sheet: bool
    shift: float | None = None
    low_noise_guidance: float | None = None
    with_trigger: Callable[[str], str] = str
    """Not an option: it gives a prompt the trigger words of the model and its LoRAs."""


class Size(click.ParamType):
    """WIDTHxHEIGHT in pixels, as (width, height)."""

    name = "WxH"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[int, int]:
        """Refuse what is not two whole numbers above 0."""
        width, _, height = str(value).lower().partition("x")
        if not (width.isdecimal() and height.isdecimal() and int(width) and int(height)):
            self.fail(f"{value!r}: width x height in pixels, like 1024x576", param, ctx)
        return int(width), int(height)


class Lora(click.ParamType):
    """DIR or DIR:SCALE, as (directory, scale)."""

    name = "DIR[:SCALE]"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, float]:
        """A directory of that very name wins over a scale."""
        value = LocalPath().convert(str(value), param, ctx)
        directory, separator, scale = str(value).rpartition(":")
        if not separator or Path(str(value)).exists():
            return str(value), 1.0
        try:
            number = float(scale)
        except ValueError:
            return str(value), 1.0
        if not math.isfinite(number):
            self.fail(f"{value!r}: the scale {scale} is not a finite number", param, ctx)
        return directory, number


class _ModelPath(LocalPath):
    """A model that exists on this machine."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = super().convert(value, param, ctx)
        if not path.exists():
            self.fail(f"{value} does not exist. {how_to_download(str(value))}", param, ctx)
        return path


class Finite(click.FloatRange):
    """A number within bounds; click's own lets NaN and infinity pass."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Refuse NaN and infinity too."""
        number = float(super().convert(value, param, ctx))
        if not math.isfinite(number):
            self.fail(f"{value} is not a finite number", param, ctx)
        return number

    def _describe_range(self) -> str:
        """Without bounds, click's help would say `x<=None`."""
        return "" if self.min is None and self.max is None else super()._describe_range()


class Device(click.ParamType):
    """A device of PyTorch's that this machine has."""

    name = "device"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Refuse unknown and absent devices."""
        try:
            device = torch.device(str(value))
            if device.type == "cuda" and (problem := _gpu.device_problem(device.index or 0)):
                raise UnusableGpu(f"--device {value}: {problem.removesuffix(_gpu._USE_CPU)}or pass --device cpu")
            torch.empty(0, device=device)
        except (RuntimeError, AssertionError) as error:  # what PyTorch raises depends on how it was built
            self.fail(f"{value!r} cannot be used here ({str(error).splitlines()[0]})", param, ctx)
        return str(value)


class Option(click.Option):
    """An option under a heading of the help."""

    def __init__(self, *args: Any, heading: str = "The task", **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.heading = heading


class TaskCommand(click.Command):
    """A command whose help shows its options under headings."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The task's own options first, `--help` last."""
        headings: dict[str, list[tuple[str, str]]] = {}
        for parameter in self.get_params(ctx):
            record = parameter.get_help_record(ctx)
            if record is not None:
                headings.setdefault(getattr(parameter, "heading", "Other"), []).append(record)
        for heading, records in headings.items():
            with formatter.section(heading):
                formatter.write_dl(records)


def _option(heading: str, *names: str, **settings: Any) -> Decorator:
    return click.option(*names, cls=Option, heading=heading, **settings)


def _image(help_text: str, **settings: Any) -> Decorator:
    kind = LocalPath(path_type=Path, exists=True, dir_okay=False)
    return _option("The task", "--image", type=kind, help=help_text, **settings)


# ---- of some tasks -----------------------------------------------------------------------------------------------

first_image = _image("The image the video starts from. It is scaled to cover --size and cropped.", required=True)
object_image = _image("The object, seen from azimuth 0.", required=True)
end_images = _image("Give it twice: first and last frame.", multiple=True)
frames = _option(
    "The task",
    *("--frames", "frames"),
    type=click.IntRange(2),
    help="Frames of the video; other numbers than the model was trained for look worse. [the model's]",
)
negative_prompt = _option("The task", "--negative-prompt", help="Guide away from this text. [for Wan, its own]")
augmentation = _option(
    "The task",
    "--augmentation",
    type=Finite(0),
    help="Noise added to the input image: more lets the video depart from it. [the model's, 0.02]",
)


def task_option(*names: str, **settings: Any) -> Decorator:
    """An option that one task alone has."""
    return _option("The task", *names, **settings)


# ---- of every task -----------------------------------------------------------------------------------------------

_SHARED = [
    _option(
        "Model and result",
        "--model",
        type=_ModelPath(path_type=Path),
        required=True,
        help="Model directory, a generative-models file like svd.safetensors, or a run, a stage or a saved step.",
    ),
    _option(
        "Model and result",
        *("-o", "--output"),
        type=LocalPath(path_type=Path),
        help="A file .mp4 or .gif, or a folder for PNGs. [TASK.mp4, or TASK-2.mp4 if that exists]",
    ),
    _option("Model and result", "--size", type=Size(), metavar="WxH", help="Pixels, like 1024x576. [the model's]"),
    _option("Model and result", "--fps", type=Finite(1, 1000), help="Frame rate, also a conditioning. [the model's]"),
    _option(
        "Model and result",
        "--preview",
        is_flag=True,
        help="Keep OUTPUT.preview.png up to date while sampling: a row per step, a few frames across.",
    ),
    _option(
        "Model and result", "--contact-sheet", is_flag=True, help="Also write OUTPUT.sheet.png, all frames in one."
    ),
    _option("Sampling", "--steps", type=click.IntRange(1), help="Number of denoising steps. [the model's]"),
    _option(
        "Sampling",
        "--sampler",
        type=click.Choice(["euler", "heun"]),
        default="euler",
        show_default=True,
        help="heun: two evaluations a step, more exact.",
    ),
    _option(
        "Sampling",
        "--seed",
        type=click.IntRange(0, 2**63 - 1),
        default=23,
        show_default=True,
        help="The same seed gives the same file, bit for bit, on the same device.",
    ),
    _option(
        "Sampling",
        "--guidance",
        type=Finite(),
        help="How closely to follow the condition; the largest over the frames. [the model's]",
    ),
    _option(
        "Sampling",
        "--low-noise-guidance",
        type=Finite(),
        help="The same for the second expert of Wan 2.2 A14B. [--guidance, or the model's]",
    ),
    _option(
        "Sampling",
        "--shift",
        type=Finite(0, min_open=True),
        help="For Wan: more spends more of the steps at high noise. [the model's]",
    ),
    _option("Sampling", "--min-guidance", type=Finite(), help="The same for the first frame. [the model's]"),
    _option(
        "Sampling",
        "--guider",
        type=click.Choice(GUIDERS),
        help="How guidance runs over the frames: constant; linear from --min-guidance to --guidance; or triangle, up "
        "and back. [the model's]",
    ),
    _option(
        "Motion",
        "--motion-bucket",
        type=Finite(0, 255),
        default=127,
        show_default=True,
        help="0 hardly moves, 255 moves most.",
    ),
    _option(
        "Motion",
        "--motion-score",
        type=Finite(),
        help="A dataset motion score instead of a bucket, converted by the map stored with the model.",
    ),
    _option(
        "Motion",
        "--lora",
        type=Lora(),
        multiple=True,
        metavar="DIR[:SCALE]",
        help="A LoRA, at this scale [1]; give several and they add up. Negative scales reverse.",
    ),
    _option(
        "Device and memory",
        "--device",
        type=Device(),
        metavar="NAME",
        help="cpu, cuda, cuda:1 ... [cuda where there is one]",
    ),
    _option(
        "Device and memory",
        "--dtype",
        type=click.Choice(list(DTYPES)),
        help="Of the weights and the arithmetic. [16 bits on a GPU, float32 on a CPU]",
    ),
    _option(
        "Device and memory", "--two-pass", is_flag=True, help="Guidance in two passes: half the network's activations."
    ),
    _option(
        "Device and memory",
        "--decode-chunk",
        type=click.IntRange(1),
        default=14,
        show_default=True,
        help="Frames decoded at a time: fewer need less memory.",
    ),
    _option("Device and memory", "--offload", is_flag=True, help="Keep idle parts of the model on the CPU."),
    _option(
        "Device and memory",
        "--allow-pickle",
        is_flag=True,
        help="Also read .ckpt and .bin weights. They can run code: only from sources you trust.",
    ),
]


def shared(function: Callable[..., None]) -> Callable[..., None]:
    """Give a command the options that every task has, packed into its first argument."""
    names = [field.name for field in fields(SharedOptions) if field.name != "with_trigger"]

    def command(**values: Any) -> None:
        given = SharedOptions(**{name: values.pop(name) for name in names})
        with trained(given.model, given.lora) as found:
            function(replace(given, model=found.model, lora=tuple(found.loras), with_trigger=found.prompt), **values)

    command.__name__, command.__doc__ = function.__name__, function.__doc__
    command.__click_params__ = getattr(function, "__click_params__", [])  # type: ignore[attr-defined]
    for option in reversed(_SHARED):
        option(command)
    return command


@contextmanager
def trained(model: Path, loras: Sequence[tuple[str, float]]) -> Iterator[Sampled]:
    """Provide a model with its LoRAs in place of a run or a checkpoint."""
    from model.training.launch.failures import OWN_ERRORS
    from model.training.tools.trained_models import trained_with_loras

    refuse_single_file(model)
    with ExitStack() as stack:
        try:
            found = stack.enter_context(trained_with_loras(model, loras))
        except OWN_ERRORS as error:
            raise click.ClickException(str(error)) from error
        yield found
