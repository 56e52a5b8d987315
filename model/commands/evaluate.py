"""`clipmill evaluate`: measure sampled videos."""

import json
import logging
import shlex
import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any

import click
import numpy as np

from curation.fetch.path_option import LocalPath
from curation.plural import agreeing, plural
from model.errors import EvaluationError

# ----------------------------------------------------------------------------------------------------------------------
# `clipmill evaluate study`: make a study of human preference, show its page, count its votes.


@click.group("study")
def study() -> None:
    """Which of two videos people prefer, and the models' Elo ratings from that.

    \b
      clipmill evaluate study make ours=samples/a theirs=samples/b -o study --prompts prompts.csv
      clipmill evaluate study serve study          # prints the address for the raters
      clipmill evaluate study score study
    """


@study.command("make")
@click.argument("models", nargs=-1, required=True, metavar="NAME=FOLDER...")
@click.option("-o", "--output", required=True, type=LocalPath(path_type=Path), help="Folder to write.")
@click.option("--prompts", type=LocalPath(path_type=Path), help="List with the columns name and prompt.")
@click.option("--votes", type=click.IntRange(min=1), default=3, show_default=True, help="Raters per task.")
@click.option("--seed", default=0, show_default=True, help="Seed for the order of tasks.")
def make_command(models: tuple[str, ...], output: Path, prompts: Path | None, votes: int, seed: int) -> None:
    """Pair up the models on every video of the same name. With --prompts raters see the prompt, and are asked which
    video follows it better. Videos are copied under anonymous names."""
    from model.data.shards import DataError
    from model.evaluation.study_make import make_study

    places = dict(each.partition("=")[::2] for each in models)
    if len(places) < len(models) or not all(places) or not all(places.values()):
        raise click.BadParameter("each must be NAME=FOLDER, with different names", param_hint="NAME=FOLDER")
    try:
        made = make_study(places, output, prompts=prompts, votes=votes, seed=seed)
    except (EvaluationError, DataError, OSError) as error:
        raise click.ClickException(str(error)) from error
    click.echo(
        f"{output}: {plural(len(made.tasks), 'task')} with {plural(votes, 'rater')} each, "
        f"{plural(len(made.checks), 'attention check')}. "
        f"Next: clipmill evaluate study serve {shlex.quote(str(output))}"
    )


@study.command("serve")
@click.argument("folder", type=LocalPath(path_type=Path))
@click.option("--host", default="127.0.0.1", show_default=True, help="0.0.0.0 allows remote access.")
@click.option("--port", type=click.IntRange(1, 65535), default=8090, show_default=True)
@click.option("--secret", help="Secret part of the URL; default: the one in FOLDER/secret.")
def serve_command(folder: Path, host: str, port: int, secret: str | None) -> None:
    """Show the page to raters until Ctrl-C. Whoever has its address may vote; a rater's name may be given with it, as
    ?rater=NAME. Votes are appended to FOLDER/votes.jsonl, and the same command resumes the study."""
    import uvicorn

    from model.evaluation.study import read_study
    from model.evaluation.study_server import make_app, new_secret

    try:
        found = read_study(folder)
        kept = folder / "secret"
        if secret is None and not kept.exists():
            kept.write_text(new_secret())
        secret = kept.read_text().strip() if secret is None else secret
        app = make_app(found, secret)
    except (EvaluationError, OSError) as error:
        raise click.ClickException(str(error)) from error
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listening = socket.create_server((host, port), family=family)
    except OSError as error:
        why = str(error.strerror).partition(" (while")[0]  # Python adds the address, which stands there already
        raise click.ClickException(f"{host}, port {port}: {why}; choose another --port") from error
    everywhere = host in ("0.0.0.0", "::")
    name = socket.gethostname() if everywhere else f"[{host}]" if ":" in host else host
    click.echo(f"for the raters: http://{name}:{port}/{secret}/")
    with suppress(KeyboardInterrupt):
        uvicorn.Server(uvicorn.Config(app, log_level="warning")).run(sockets=[listening])


@study.command("score")
@click.argument("folder", type=LocalPath(path_type=Path))
@click.option("--json", "as_json", is_flag=True, help="Print the results as JSON.")
def score_command(folder: Path, as_json: bool) -> None:
    """The models' Elo ratings (start 1000, K = 1, mean of 1000 orders of the votes) with 95 % intervals."""
    from model.evaluation.study import read_study, read_votes, score

    try:
        found = read_study(folder)
        result = score(found, read_votes(found))
    except (EvaluationError, OSError) as error:
        raise click.ClickException(str(error)) from error
    if as_json:
        said = asdict(result)
        said["wins"] = {
            question: [{"winner": a, "loser": b, "votes": n} for (a, b), n in pairs.items()]
            for question, pairs in result.wins.items()
        }
        click.echo(json.dumps(said, indent=1))
        return
    width = max(map(len, found.models))
    for question, rated in result.ratings.items():
        click.echo(found.questions[question])
        for model, each in sorted(rated.items(), key=lambda pair: -pair[1].elo):
            votes = each.wins + each.losses
            share = f"preferred in {100 * each.wins / votes:.0f} % of {plural(votes, 'vote')}" if votes else "no votes"
            click.echo(f"  {model:<{width}}  Elo {each.elo:7.1f}  [{each.low:.1f}, {each.high:.1f}]  {share}")
    ignored = len(result.inattentive)
    click.echo(
        f"{result.tasks_done} of {plural(result.tasks, 'task')} are done, by {plural(result.raters, 'rater')}"
        + (f"; {ignored} {agreeing(ignored, 'are')} not counted, who preferred a mosaic" if ignored else "")
    )


# ----------------------------------------------------------------------------------------------------------------------


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def evaluate() -> None:
    """Measure sampled videos: against real ones, against references, and by people.

    \b
    How far 2,048 samples are from real clips, 14 frames each at 7 fps:
      clipmill evaluate fvd demo-out/shards/default samples/ --frames 14 --fps 7
    Similarity of samples to the videos of the same names (PSNR; LPIPS, CLIP-S):
      clipmill evaluate likeness references/ samples/
    \b
    Which of two models has the lower loss on held-out clips:
      clipmill evaluate loss MODEL OTHER --shards dataset/shards/NAME
    Which of two models people prefer:
      clipmill evaluate study --help
    """


evaluate.add_command(study)


@dataclass
class _Set:
    """What is said of the videos that were measured."""

    sizes: set[str] = field(default_factory=set)
    rates: list[float] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)

    @property
    def rate(self) -> float | None:
        return float(np.median(self.rates)) if self.rates else None


def _device(ctx: click.Context, param: click.Parameter, value: str | None) -> str | None:
    from model.commands.sample_options import Device  # here, because it imports torch

    return value and Device().convert(value, param, ctx)


@evaluate.command("fvd")
@click.argument("real")
@click.argument("sampled")
@click.option(
    "--frames", type=click.IntRange(min=10), default=16, show_default=True, help="First frames of each video."
)
@click.option(
    "--fps",
    type=click.FloatRange(0, 1000, min_open=True),
    help="Sampling rate, at most that of the videos; default: every frame.",
)
@click.option(
    "--fit",
    type=click.Choice(["squash", "crop"]),
    default="squash",
    show_default=True,
    help="How frames become squares: `squash` is the published distance; `crop` keeps the aspect ratio.",
)
@click.option("--max", "most", type=click.IntRange(min=2), help="Use at most this many videos of each set.")
@click.option("--batch", type=click.IntRange(min=1), default=8, show_default=True, help="Videos per batch.")
@click.option("--device", callback=_device, help="Default: cuda where there is one.")
@click.option("--json", "as_json", is_flag=True, help="Print the results as JSON.")
def fvd_command(
    real: str, sampled: str, frames: int, fps: float | None, fit: Any, most: int | None, batch: int,
    device: str | None, as_json: bool,
) -> None:  # fmt: skip
    """The Fréchet video distance between the videos of REAL and SAMPLED: folders, files, or shards.

    Lower is better. It falls with the number of videos, so compare numbers of the same --max, --frames, --fps and
    --fit only; publications use 2,048 videos or more.
    """
    from model._device import default_device
    from model.data.shards import DataError
    from model.evaluation.fvd import WEIGHTS, frechet_distance, gather, load_i3d
    from model.evaluation.videos import Video, find_videos, first_frames

    with _explained():
        network = load_i3d(device or str(default_device()))
        sets = [find_videos([place]) for place in (real, sampled)]
        about = [_Set(), _Set()]

        def read(videos: Sequence[Video], found: _Set) -> Iterator[np.ndarray]:
            for video in _watched(videos, most):
                try:
                    taken = first_frames(video, frames, fps)
                except (EvaluationError, DataError, OSError) as error:
                    found.left_out.append(str(error))
                    continue
                found.sizes.add(f"{taken.pixels.shape[2]}x{taken.pixels.shape[1]}")
                found.rates += [taken.fps] if taken.fps else []  # PNGs have none
                yield taken.pixels

        moments = []
        for place, videos, found in zip((real, sampled), sets, about, strict=True):
            gathered = gather(islice(read(videos, found), most), network, fit=fit, batch=batch)
            if gathered.count < 2:  # said before the other set is measured, which may take hours
                why = f": {found.left_out[0]}" if found.left_out else ""
                usable = plural(gathered.count, "usable video")
                raise EvaluationError(f"{place}: {usable}; a distribution needs 2{why}")
            moments.append(gathered)
        distance = frechet_distance(*moments)
    counts = [each.count for each in moments]
    result = {
        "fvd": distance, "fit": fit, "frames": frames, "fps": fps, "weights_sha256": WEIGHTS.sha256,
        "videos": {"real": counts[0], "sampled": counts[1]},
        "rates_fps": {"real": about[0].rate, "sampled": about[1].rate},
        "sizes": {"real": sorted(about[0].sizes), "sampled": sorted(about[1].sizes)},
        "left_out": {"real": about[0].left_out, "sampled": about[1].left_out},
    }  # fmt: skip
    _warn(counts, about, fps)
    if as_json:
        click.echo(json.dumps(result, indent=1))
        return
    rate = f"{fps:g} fps" if fps else "every frame"
    click.echo(f"FVD {distance:.2f}")
    click.echo(f"  {counts[0]:,} real and {counts[1]:,} sampled videos, {plural(frames, 'frame')} ({rate}), {fit}")
    click.echo(f"  I3D of Kinetics-400, weights {WEIGHTS.sha256[:8]}")


def _warn(counts: Sequence[int], about: Sequence[_Set], fps: float | None) -> None:
    for name, found in zip(("real", "sampled"), about, strict=True):
        if found.left_out:
            videos, were = plural(len(found.left_out), f"{name} video"), agreeing(len(found.left_out), "were")
            click.echo(f"warning: {videos} {were} left out: {found.left_out[0]}", err=True)
    if counts[0] != counts[1]:
        click.echo("warning: the distance depends on the number of videos, which differs; see --max", err=True)
    if min(counts) < 2048:
        click.echo("warning: with fewer than 2,048 videos the distance is larger than those published", err=True)
    one, other = (each.rate for each in about)
    if fps is None and one and other and max(one, other) > 1.1 * min(one, other):
        click.echo(f"warning: {one:.3g} fps are compared with {other:.3g} fps; see --fps", err=True)


@evaluate.command("likeness")
@click.argument("reference")
@click.argument("sampled")
@click.option("--frames", type=click.IntRange(min=1), help="First frames of each video; default: all.")
@click.option("--lpips", type=LocalPath(path_type=Path), help="torchvision's AlexNet, a file: adds LPIPS.")
@click.option("--clip", type=LocalPath(path_type=Path), help="A model directory with an image encoder: adds CLIP-S.")
@click.option("--device", callback=_device, help="Device for LPIPS and CLIP-S. Default: cuda where there is one.")
@click.option("--json", "as_json", is_flag=True, help="Print the results as JSON.")
def likeness_command(
    reference: str,
    sampled: str,
    frames: int | None,
    lpips: Path | None,
    clip: Path | None,
    device: str | None,
    as_json: bool,
) -> None:
    """Similarity of the videos of SAMPLED to those of the same names in REFERENCE: PSNR in dB, and if asked for LPIPS
    and CLIP-S.

    Means over videos of the means over frames. Sizes and numbers of frames must agree. Equal frames have an infinite
    PSNR, `null` in JSON.
    """
    from model._device import default_device
    from model.evaluation.likeness import Metric, load_clip, load_lpips, psnr
    from model.evaluation.videos import by_name, find_videos, first_frames

    with _explained():
        metrics: dict[str, Metric] = {"psnr_db": psnr}
        if lpips is not None:
            metrics["lpips"] = load_lpips(lpips, device or str(default_device()))
        if clip is not None:
            metrics["clip_s"] = load_clip(clip, device or str(default_device()))
        references, videos = (by_name(find_videos([place])) for place in (reference, sampled))
        alone = [each.where for name, each in videos.items() if name not in references]
        if alone:
            have = agreeing(len(alone), "have")
            raise EvaluationError(f"{alone[0]}: {reference} has no video of that name ({len(alone)} {have} none)")
        found: dict[str, dict[str, float]] = {}
        for name, video in _watched([*videos.items()]):
            one, other = (first_frames(each, frames).pixels for each in (references[name], video))
            if one.shape != other.shape:
                raise EvaluationError(
                    f"{video.where}: {_shape(other)} cannot be compared with {_shape(one)}; frames of both must agree"
                )
            found[name] = {key: float(np.mean(metric(one, other))) for key, metric in metrics.items()}
    means = {name: float(np.mean([each[name] for each in found.values()])) for name in metrics}
    if as_json:
        said = {"means": _finite(means), "videos": {name: _finite(each) for name, each in found.items()}}
        click.echo(json.dumps(said, indent=1))
        return
    units = {"psnr_db": "PSNR {:.2f} dB", "lpips": "LPIPS {:.4f}", "clip_s": "CLIP-S {:.4f}"}
    worst = min(found, key=lambda name: found[name]["psnr_db"])
    click.echo(", ".join(units[name].format(mean) for name, mean in means.items()))
    measured = plural(len(found), "video")
    click.echo(f"  over {measured}; the lowest PSNR is that of {worst}, {found[worst]['psnr_db']:.2f} dB")


@evaluate.command("loss")
@click.argument("models", nargs=-1, required=True, type=LocalPath(), metavar="MODEL...")
@click.option("--shards", multiple=True, required=True, help="Of an export with a split, its held-out clips are taken.")
@click.option(
    "--decision", "only", metavar="FILE", help="Take its clips of the shards: DATASET/decisions/NAME.parquet."
)
@click.option("--clips", type=click.IntRange(min=1), default=256, show_default=True, help="At most so many.")
@click.option("--frames", type=click.IntRange(min=1), help="Default: the first model's.")
@click.option("--height", type=click.IntRange(min=1), help="Default: the first model's.")
@click.option("--width", type=click.IntRange(min=1), help="Default: the first model's.")
@click.option("--aspect-buckets", is_flag=True, help="Take clips in the nearest shape of the same area.")
@click.option("--p-mean", type=click.FloatRange(-10, 10), default=0.0, show_default=True, help="Mean of ln sigma.")
@click.option("--p-std", type=click.FloatRange(0, 5), default=1.4, show_default=True, help="Its standard deviation.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with the loss of every clip.")
def loss_command(
    models: tuple[str, ...], shards: tuple[str, ...], clips: int, as_json: bool, only: str | None = None, **stage: Any
) -> None:
    """The held-out loss of each MODEL on the same clips and noise, with 95 % intervals over videos.

    A MODEL is a folder of SVD or Wan, a run or a checkpoint. Each one after the first is also compared with it,
    clip by clip.
    """
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    from model.data.subset import DECISION_FILE
    from model.evaluation.held_out_loss import held_out_losses
    from model.training.run_file.config import DataConfig
    from model.training.run_file.data_sources import redirected_data
    from model.training.stage_data.updates import update_shards

    if only and not DECISION_FILE.fullmatch(only):
        raise click.BadParameter("name a file like DATASET/decisions/NAME.parquet", param_hint="--decision")
    with _explained():
        update_shards(shards)
        shards = redirected_data(DataConfig(shards=shards, only=only or "")).shards
        given = {key: value for key, value in stage.items() if value is not None}
        found = held_out_losses(models, shards, clips=clips, settings=given)
    if as_json:
        click.echo(json.dumps(found, indent=1))
        return
    shape = f"{plural(found['frames'], 'frame')} of {found['width']}x{found['height']}"
    measured = f"{plural(len(found['keys']), 'clip')} of {plural(found['videos'], 'video')}"
    click.echo(f"{measured}, {shape}, out of {found['usable']}")
    for each in found["models"]:
        click.echo(f"{each['model']}: loss {each['loss']:.4f} {_interval(each['interval'])}")
        click.echo("  " + ", ".join(f"{band} {loss:.4f}" for band, loss in each["bands"].items()))
        if "difference" in each:
            click.echo(f"  against the first: {each['difference']:+.4f} {_interval(each['difference_interval'])}")


def _interval(ends: list[float] | None) -> str:
    return "(one video gives no interval)" if ends is None else f"({ends[0]:.4f} to {ends[1]:.4f})"


def _finite(numbers: dict[str, float]) -> dict[str, float | None]:
    return {name: each if np.isfinite(each) else None for name, each in numbers.items()}


def _shape(frames: np.ndarray) -> str:
    return f"{plural(len(frames), 'frame')} of {frames.shape[2]}x{frames.shape[1]}"


@contextmanager
def _explained() -> Iterator[None]:
    """What a person can mend is one line."""
    from model.data.shards import DataError
    from model.errors import CheckpointError, ModelDirectoryError
    from model.tasks.lora_files import LoraError

    try:
        yield
    except (EvaluationError, DataError, ModelDirectoryError, CheckpointError, LoraError, OSError) as error:
        raise click.ClickException(str(error)) from error


def _watched(things: Sequence[Any], most: int | None = None) -> Iterator[Any]:
    """Videos, of which `most` are needed, with a progress bar on terminals."""
    from rich.console import Console
    from rich.progress import track

    console, total = Console(stderr=True), min(most or len(things), len(things))
    yield from track(
        things, plural(total, "video"), total=total, console=console, disable=not sys.stderr.isatty(), transient=True
    )
