"""`clipmill sample TASK --model DIR`: videos from a model, on the command line.

One subcommand per task; what they share is in `sample_options.py` (options) and `sample_run.py` (the run itself).
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import torch
from torch import Tensor

from curation.fetch.location import on_disk
from curation.fetch.path_option import LocalPath
from curation.lists.files import ListError
from curation.lists.reader import NoColumn
from curation.lists.reader import read_list as read_rows
from curation.plural import agreeing, plural
from model.commands import sample_options as option
from model.commands.sample_options import DTYPES, SharedOptions, TaskCommand, shared, task_option
from model.commands.sample_run import RANDOM_WARNING, Run, clear_errors
from model.commands.sample_wan import WanRun
from model.commands.work_share import work_share
from model.families.wan.directory import is_wan, published_like
from model.families.wan.lora import wan_lora_file
from model.families.wan.single_file import convert_file, is_wan_file, merge_loras, refuse_single_file
from model.tasks.camera_lora import merge_into
from model.tasks.description import FILE, TASKS, ModelDescription
from model.tasks.lora_files import write_for_comfyui
from model.tasks.video_model import VideoModel
from model.video_io import VideoFileError, check_writable, film_frames, probe_film, read_image

if TYPE_CHECKING:
    from model.training.tools.trained_models import Sampled


class _Group(click.Group):
    """Commands whose errors are one line each."""

    def invoke(self, ctx: click.Context) -> Any:
        with clear_errors():
            return super().invoke(ctx)


@click.group(cls=_Group, context_settings={"help_option_names": ["-h", "--help"]})
def sample() -> None:
    """Sample videos from a model directory.

    \b
    Try it without any model; the weights are random, so is the result:
      clipmill sample init image-to-video tiny --tiny
      clipmill sample image-to-video --model tiny --image photo.jpg --preview
    \b
    With the published Stable Video Diffusion (14 or 25 frames), on a GPU:
      clipmill sample image-to-video --model stable-video-diffusion-img2vid \\
          --image photo.jpg -o video.mp4
    """


@sample.command("text-to-video", cls=TaskCommand)
@task_option("--prompt", required=True, help="What the video shows. A LoRA's trigger word is added.")
@task_option("--temporal-prompt", help="What the temporal layers read instead, e.g. a camera motion.")
@option.negative_prompt
@option.frames
@shared
def text_to_video(
    shared: SharedOptions,
    prompt: str,
    temporal_prompt: str | None,
    negative_prompt: str | None,
    frames: int | None,
) -> None:
    """A video from a prompt.

    \b
      clipmill sample text-to-video --model DIR --prompt "a dog on a beach" \\
          --temporal-prompt "zooming in" -o dog.mp4
    """
    from model.tasks.text_to_video import TextToVideo

    prompt = shared.with_trigger(prompt)
    if is_wan(shared.model):
        WanRun(shared, frames).write_prompt(prompt, shared.seed, negative_prompt)
        return
    run = Run(shared, "text_to_video", frames)
    task = TextToVideo(run.model)
    run.write(
        lambda progress: task(
            prompt,
            temporal_prompt=temporal_prompt,
            negative_prompt=negative_prompt,
            frames=frames,
            width=run.size[0],
            height=run.size[1],
            fps=run.fps,
            **run.arguments,
            progress=progress,
        )[0]
    )


@sample.command("image-to-video", cls=TaskCommand)
@option.first_image
@task_option("--prompt", help="For Wan: what happens in the video.")
@option.negative_prompt
@option.augmentation
@option.frames
@shared
def image_to_video(
    shared: SharedOptions, image: Path, prompt: str | None = None, negative_prompt: str | None = None, **given: Any
) -> None:
    """A video that starts from an image.

    \b
      clipmill sample image-to-video --model DIR --image photo.jpg --seed 7 -o video.mp4
    Less memory, slower: --offload --two-pass --decode-chunk 1
    """
    from model.tasks.image_to_video import ImageToVideo

    if is_wan(shared.model):
        prompt = shared.with_trigger(prompt or "")
        WanRun(shared, given["frames"], "image-to-video").write_prompt(prompt, shared.seed, negative_prompt, image)
        return
    if prompt is not None or negative_prompt is not None:
        raise click.UsageError(f"{shared.model} reads no text; --prompt and --negative-prompt are for Wan")
    run = Run(shared, "image_to_video", given["frames"], inputs=[image])
    task, picture = ImageToVideo(run.model), run.read_image(image)
    run.write(lambda progress: task(picture, **given, fps=run.fps, **run.arguments, progress=progress)[0])


@sample.command("orbit", cls=TaskCommand)
@option.object_image
@task_option(
    "--elevation", type=option.Finite(-90, 90), default=0.0, show_default=True, help="Camera elevation in degrees."
)
@option.augmentation
@option.frames
@shared
def orbit(shared: SharedOptions, image: Path, **given: Any) -> None:
    """Views from all around an object, from one image.

    \b
      clipmill sample orbit --model DIR --image chair.png --elevation 10 -o views
    """
    from model.tasks.image_to_video import Orbit

    run = Run(shared, "orbit", given["frames"], inputs=[image])
    task, picture = Orbit(run.model), run.read_image(image)
    run.write(lambda progress: task(picture, **given, **run.arguments, progress=progress)[0])  # --fps: of the file only


@sample.command("interpolation", cls=TaskCommand)
@task_option(
    "--video",
    type=LocalPath(path_type=Path, exists=True, dir_okay=False),
    help="A clip: new frames go between all of its frames.",
)
@option.end_images
@task_option("--max-frames", type=click.IntRange(2), help="Use only the clip's first frames.")
@option.augmentation
@shared
def interpolation(
    shared: SharedOptions,
    video: Path | None,
    image: tuple[Path, ...],
    max_frames: int | None,
    augmentation: float | None,
) -> None:
    """New frames between two images, or a clip at four times its frame rate.

    \b
      clipmill sample interpolation --model DIR --image start.png --image end.png -o between
      clipmill sample interpolation --model DIR --video clip.mp4 -o four-times-the-rate.mp4
    """
    from model.tasks.interpolation import Interpolation

    if (video is None) == (len(image) != 2) or (video is not None and image):
        raise click.UsageError("give --video CLIP, or --image START --image END")
    run = Run(shared, "interpolation", inputs=[*image, *([] if video is None else [video])])
    task, times = Interpolation(run.model), run.frames - 1
    clip: Iterable[Tensor]
    if video is not None:
        film = probe_film(video, max_frames=max_frames)
        for first in film_frames(video, max_frames=1):
            run.warn_of_crop(video, (first.shape[-1], first.shape[-2]))
        clip, given = film_frames(video, size=run.size, max_frames=max_frames), film.frames
        run.fps = shared.fps or film.fps * times
        check_writable(run.output, (given - 1) * times + 1, run.size)
    else:
        clip, given = torch.cat([run.read_image(path) for path in image]), 2
    run.write(
        lambda progress: task.upsample(
            clip, fps=run.fps / times, augmentation=augmentation, **run.arguments, progress=progress
        ),
        videos=given - 1,
    )


@sample.command("many", cls=TaskCommand)
@click.argument("listed", metavar="LIST", type=LocalPath(path_type=Path, exists=True, dir_okay=False))
@option.negative_prompt
@option.augmentation
@option.frames
@shared
def many(
    shared: SharedOptions, listed: Path, augmentation: float | None, frames: int | None,
    negative_prompt: str | None = None,
) -> None:  # fmt: skip
    """A video for each row of a list, into the folder --output (default: samples): what `clipmill evaluate` compares.

    \b
    The list is a table (.csv .xlsx .jsonl ...):
      name,prompt                    for a text-to-video model
      name,image                     for an image-to-video model; paths from the list's folder
      name,image,prompt              for Wan from images
    Row k, counted from 0, has the seed --seed + k, or that of its column `seed`.
    \b
      clipmill sample many prompts.csv --model DIR -o samples
    Existing videos are skipped. RANK and WORLD_SIZE split the rows among processes:
      for k in 0 1; do RANK=$k WORLD_SIZE=2 clipmill sample many ... --device cuda:$k & done
    """
    from model.tasks.image_to_video import ImageToVideo
    from model.tasks.text_to_video import TextToVideo

    described = (shared.model / FILE).exists()  # else VideoModel takes it for a published one
    kind = ModelDescription.load(shared.model).task if described else "image_to_video"
    also = None
    if is_wan(shared.model):
        tasks = published_like(shared.model).tasks
        kind = tasks[0]
        if "image_to_video" in tasks:
            also = "image" if kind == "text_to_video" else "prompt"
    elif negative_prompt is not None and kind != "text_to_video":
        raise click.UsageError(f"{shared.model} reads no text, so it takes no --negative-prompt")
    if kind not in ("text_to_video", "image_to_video"):
        raise click.UsageError(f"{shared.model}: {kind.replace('_', '-')} models are not sampled from a list")
    column = "prompt" if kind == "text_to_video" else "image"
    rows = read_list(listed, column=column, seed=shared.seed, also=also)
    if kind == "text_to_video" and augmentation is not None:
        raise click.UsageError("--augmentation applies only to image-conditioned models")
    folder = shared.output or Path("samples")
    rank, world_size = work_share()
    mine = [replace(row, prompt=shared.with_trigger(row.prompt)) for row in rows[rank::world_size]]
    left, failed = [row for row in mine if not (folder / f"{row.name}.mp4").exists()], 0
    if left and is_wan(shared.model):
        prompts = [row.prompt for row in left]
        of_wan = WanRun(replace(shared, output=folder / f"{left[0].name}.mp4"), frames, prompts=prompts)
        for row in left:
            of_wan.output = folder / f"{row.name}.mp4"
            if row.image is None or _can_be_read(row.image):
                of_wan.write_prompt(row.prompt, row.seed, negative_prompt, row.image)
            else:
                failed += 1
    elif left:
        run = Run(replace(shared, output=folder / f"{left[0].name}.mp4"), kind, frames)
        given = {"frames": frames, "fps": run.fps}
        for row in left:
            run.output, options = folder / f"{row.name}.mp4", replace(run.options, seed=row.seed)
            settled = given | run.arguments | {"options": options}
            if row.image is not None:
                if not _can_be_read(row.image):
                    failed += 1
                    continue
                of_image, picture = ImageToVideo(run.model), run.read_image(row.image)
                run.write(partial(_start_from, of_image, picture, settled | {"augmentation": augmentation}))
            else:
                of_text = {"width": run.size[0], "height": run.size[1], "negative_prompt": negative_prompt}
                run.write(partial(_start_from, TextToVideo(run.model), row.prompt, settled | of_text))
    videos, kept = plural(len(left) - failed, "video"), len(mine) - len(left)
    click.echo(f"{folder}: {videos} sampled, {kept} {agreeing(kept, 'were')} there already")
    if failed:
        raise click.ClickException(f"{plural(failed, 'image')} cannot be read")


def _can_be_read(image: Path) -> bool:
    """An image that cannot be read costs only its row."""
    try:
        read_image(image, (1, 1))
    except VideoFileError as error:
        click.secho(f"left out: {error}", fg="red", err=True)
        return False
    return True


def _start_from(task: Any, start: Any, settled: dict[str, Any], progress: Any) -> Tensor:
    frames: Tensor = task(start, **settled, progress=progress)[0]
    return frames


@sample.command("init")
@click.argument("task", type=click.Choice([name.replace("_", "-") for name in TASKS]))
@click.argument("directory", type=LocalPath(path_type=Path))
@click.option("--tiny", is_flag=True, required=True, help="About a million parameters (the only size).")
@click.option("--autoencoder", type=click.Choice(["haar", "kl"]), default="haar", show_default=True)
@click.option("--frames", type=click.IntRange(2), help="Clip length. [the task's]")
@click.option("--seed", type=int, default=0, show_default=True)
def init(task: str, directory: Path, tiny: bool, autoencoder: str, frames: int | None, seed: int) -> None:
    """Make a tiny model with RANDOM WEIGHTS, to see that everything runs."""
    from model.tasks.random_model import tiny_random_model

    model = tiny_random_model(task.replace("-", "_"), autoencoder=autoencoder, frames=frames, seed=seed)  # type: ignore[arg-type]
    model.save(directory)
    click.secho(RANDOM_WARNING, fg="yellow", err=True)
    click.echo(
        f"{directory}: {task}, {plural(model.description.frames, 'frame')} of {model.description.width} x "
        f"{model.description.height}, {sum(p.numel() for p in model.unet.parameters()):,} parameters"
    )


@sample.command("convert")
@click.argument("source", type=option._ModelPath(path_type=Path))
@click.argument("target", type=LocalPath(path_type=Path))
@click.option("--dtype", type=click.Choice(list(DTYPES)), help="[float32; for a LoRA into Wan, as the model is stored]")
@click.option("--allow-pickle", is_flag=True, help="Also read .ckpt and .bin weights, which can run code.")
@click.option("--lora", is_flag=True, help="SOURCE is a LoRA: write it as ComfyUI reads it.")
@click.option(
    "--base", type=option._ModelPath(path_type=Path), help="The model of a LoRA, or of Wan's transformer as one file."
)
def convert(
    source: Path, target: Path, dtype: str | None, allow_pickle: bool, lora: bool, base: Path | None = None
) -> None:
    """Write a model in another layout: a directory, or a generative-models file where TARGET ends in .safetensors.

    A run's LoRA, or one with --base, is merged into its model.

    \b
      clipmill sample convert svd_xt.safetensors svd-xt
      clipmill sample convert svd-xt svd_xt.safetensors
      clipmill sample convert runs/lora merged
      clipmill sample convert --lora run/03-camera-horizontal/lora horizontal.safetensors
      clipmill sample convert wan_merge.safetensors mine --base Wan2.1-T2V-14B --dtype bfloat16
    """
    asked, dtype = DTYPES.get(dtype or ""), dtype or "float32"
    if base is not None and is_wan_file(source):
        convert_file(source, base, target, DTYPES[dtype])
        click.echo(f"{target}: written")
        return
    refuse_single_file(source)
    if lora and (file := wan_lora_file(source)):
        raise click.UsageError(f"{file} is a LoRA of Wan, and needs no conversion; copy it into ComfyUI's models/loras")
    if lora:
        if target.suffix != ".safetensors":
            raise click.BadParameter(f"{target}: ComfyUI looks for files that end in .safetensors", param_hint="TARGET")
        write_for_comfyui(source, target, dtype=DTYPES[dtype])
        click.echo(f"{target}: written, for ComfyUI's folder models/loras")
        return
    with option.trained(base or source, [(str(source), 1.0)] if base else []) as found:
        _write_merged(found, target, asked, allow_pickle=allow_pickle)
    click.echo(f"{target}: written" + (f", with {plural(len(found.loras), 'LoRA')} merged" if found.loras else ""))


def _write_merged(found: Sampled, target: Path, dtype: torch.dtype | None, *, allow_pickle: bool) -> None:
    from model.training.tools.trained_models import record_of

    if not is_wan(found.model):
        model = VideoModel.load(found.model, dtype=dtype or torch.float32, allow_pickle=allow_pickle)
        merge_into(model.unet, found.loras)
        model.save(target)
    elif found.loras and target.suffix != ".safetensors":
        merge_loras(found.model, found.loras, target, dtype)
    elif found.loras:
        raise click.BadParameter(f"{target}: a merged Wan model is a folder", param_hint="TARGET")
    else:
        raise click.UsageError(
            f"{found.model} is a Wan model, and only SVD's are converted; diffusers reads it as it is"
        )
    sources = [*(Path(path) for path, _ in found.loras), found.model]
    if target.is_dir() and (record := next(filter(None, map(record_of, sources)), None)):
        replace(record, expert=None, settings={}).write(target, is_lora=False)


# ----------------------------------------------------------------------------------------------------------------------
# The list of `clipmill sample many`: one video per row, checked as a whole before a model is loaded.

_NAME = re.compile(r"[\w][\w .,()-]{0,127}")
_MOST_BYTES = 200  # of the 255 of most file systems; suffixes and the unfinished file's name need some


@dataclass(frozen=True)
class Wanted:
    """One row: the video's name, what it is made of, and its seed."""

    name: str
    prompt: str
    image: Path | None
    seed: int


def read_list(path: Path, *, column: str, seed: int, also: str | None = None) -> list[Wanted]:
    """The rows of a list with the columns `name`, `column` (`prompt` or `image`) and, where it has one, `seed`.

    Args:
        seed: of the first row, where there is no column for it; the next row has the next one.
        also: the other of the two columns, if the model takes that too.

    Raises:
        click.UsageError: not such a list (`curation.lists.reader`), a name twice or that can be no file name, an image
            that is not there. Images are named from the list's own folder.
    """

    def wrong(line: int, text: str) -> click.UsageError:
        return click.UsageError(f"{path}, line {line}: {text}")

    found: dict[str, Wanted] = {}
    try:
        with open(path, "rb") as file:
            tables = read_rows(file, str(path), ["name", column], optional=["seed", *filter(None, [also])])
            rows = [row for table in tables for row in table.to_pylist()]
    except OSError as error:
        raise click.UsageError(f"{path}: {error.strerror}") from error
    except NoColumn as error:
        raise click.UsageError(f"{error}; this model wants name,{column}") from error
    except ListError as error:
        raise click.UsageError(str(error)) from error
    for number, row in enumerate(rows):
        line, name, content = row["line"], row["name"] or "", row[column] or ""
        if not _NAME.fullmatch(name):
            raise wrong(line, f"{name!r} is not a valid file name: letters, digits, spaces and - _ . , ( )")
        if len(name.encode()) > _MOST_BYTES:
            raise wrong(line, f"the name {name} is too long for a file")
        if name in found:
            raise wrong(line, f"the name {name} is there already")
        cells = {column: content} | ({also: row[also] or ""} if also else {})
        image = Path(on_disk(str(path.parent / Path(cells["image"]).expanduser()))) if cells.get("image") else None
        if not content or (image is not None and not image.is_file()):
            raise wrong(line, f"no {column}" if not content else f"{image}: no such file")
        given = row["seed"]
        if given and not re.fullmatch(r"\d{1,18}", given):
            raise wrong(line, f"the seed {given!r} is not an integer")
        found[name] = Wanted(name, cells.get("prompt", ""), image, int(given) if given else seed + number)
    if not found:
        raise click.UsageError(f"{path}: holds no rows")
    return list(found.values())
