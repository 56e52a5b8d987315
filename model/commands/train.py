"""`clipmill train`: run, update, template, recipe, validate, preview, render, index, precompute, export.

clipmill train RUN.yaml                                       one process
torchrun --nproc-per-node 8 -m model.commands.train RUN.yaml       one process per GPU
clipmill train RUN.yaml --ray --workers 16                    on a Ray cluster
"""

import json
import logging
import os
import shlex
import sys
from pathlib import Path
from typing import Any

import click

from curation.addresses import why_not_head
from curation.fetch.input_policy import from_environment
from curation.fetch.path_option import LocalPath
from curation.plural import plural
from model.commands.work_share import work_share

INTERRUPTED = 143  # as a process that SIGTERM ended: schedulers start it again


class _RunByDefault(click.Group):
    """`train FILE` is `train run FILE`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args and args[0] not in self.commands and args[0] not in ("-h", "--help"):
            args = ["run", *args]
        return super().parse_args(ctx, args)


class _WorkerRange(click.ParamType):
    """A number of workers, or the least and the most."""

    name = "N|LEAST:MOST"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int | tuple[int, int]:
        least, has_range, most = str(value).partition(":")
        if not least.isdecimal() or int(least) < 1 or (has_range and not most.isdecimal()):
            self.fail(f"{value} is neither a number of at least 1 nor a range such as 32:48", param, ctx)
        if has_range and int(most) < int(least):
            self.fail(f"{value}: give the smaller number first", param, ctx)
        return (int(least), int(most)) if has_range else int(least)


@click.group(cls=_RunByDefault, context_settings={"help_option_names": ["-h", "--help"]})
def train() -> None:
    """Train a latent video diffusion model on exported shards.

    `clipmill train RUN.yaml` runs a configuration, or resumes it from its last checkpoint.
    `clipmill train template video-256 > RUN.yaml` writes one to start from.
    """


@train.command("run")
@click.argument("config", type=LocalPath(dir_okay=False))
@click.option("--ray", "on_ray", is_flag=True, help="Run on a Ray cluster with Ray Train.")
@click.option(
    "--address",
    metavar="HEAD:PORT",
    help="Ray cluster; default: the one in RAY_ADDRESS, else one that runs on this machine, else one started for it.",
)
@click.option(
    "--workers",
    type=_WorkerRange(),
    default="1",
    show_default=True,
    help="Ranks on the Ray cluster: a number, or LEAST:MOST for as many as the cluster has room for.",
)
@click.option(
    "--gpus/--no-gpus", default=None, help="One GPU per rank. Default: yes if the cluster has, or can start, enough."
)
@click.option(
    "--retries",
    type=click.IntRange(min=0),
    default=3,
    show_default=True,
    help="How often a launcher may restart the run from its last checkpoint without making progress.",
)
@click.option("--quiet", is_flag=True, help="Warnings only.")
def run_command(
    config: str,
    on_ray: bool,
    address: str | None,
    workers: int | tuple[int, int],
    gpus: bool | None,
    retries: int,
    quiet: bool,
) -> None:
    """Train every stage of CONFIG, or resume it."""
    if on_ray and (problem := why_not_head(address or os.environ.get("RAY_ADDRESS", ""))):
        raise click.ClickException(problem)
    console = logging.StreamHandler()
    # A store's client announces itself in every decoding process.
    console.addFilter(lambda record: record.name.startswith("clipmill") or record.levelno >= logging.WARNING)
    level = logging.WARNING if quiet else logging.INFO
    logging.basicConfig(level=level, format="%(asctime)s %(message)s", datefmt="%H:%M:%S", handlers=[console])
    is_first_rank = os.environ.get("RANK", "0") == "0"
    if is_first_rank:
        logging.getLogger("clipmill.train").info("starting %s: loading PyTorch", config)
    from model.training.run_file.config_file import from_anywhere, load_config
    from model.training.run_file.untrusted import confined

    def act() -> None:
        loaded = load_config(config)
        if policy := from_environment():  # of the service, whose inputs or their links may have changed since its check
            loaded = confined(from_anywhere(loaded), policy)
        if on_ray:
            from model.training.ray_launch.on_ray import ray_train

            least, most = workers if isinstance(workers, tuple) else (workers, workers)
            ray_train(
                from_anywhere(loaded), workers=least, most_workers=most, gpus=gpus, address=address, retries=retries
            )
            return
        from model.training.launch.signals import StopRequest
        from model.training.run import run

        stop = StopRequest(before_exit=lambda last_words: click.echo(last_words, err=True))
        trained = run(loaded, retries=retries, stop=stop)
        if is_first_rank:
            click.echo(f"done: {trained}")

    if "RANK" not in os.environ or on_ray:
        explained(act)
        return
    from model.training.launch.attempt import exit_rank

    try:
        act()
    except Exception as error:
        exit_rank(error)


@train.command("update")
@click.argument("config", type=LocalPath(dir_okay=False))
def update_command(config: str) -> None:
    """Move the stopped run of CONFIG to the newest versions of its exports, and release the old ones.

    It then resumes at its step, with its weights and its optimizer's state.
    """
    from model.training.run import update_data
    from model.training.run_file.config_file import load_config

    def act() -> None:
        for line in update_data(load_config(config)):
            click.echo(line)
        click.echo(f"to resume on the data as it is now: clipmill train {shlex.quote(config)}")

    explained(act)


@train.command("template")
@click.argument("presets", nargs=-1)
@click.option("--tiny", is_flag=True, help="Small variants for two CPU cores.")
def template_command(presets: tuple[str, ...], tiny: bool) -> None:
    """Print a commented configuration for a chain of PRESETS; without any, list them."""
    from model.training.run_file.config_file import template
    from model.training.run_file.presets import DOCS

    if not presets:
        width = max(map(len, DOCS))
        for name, text in DOCS.items():
            click.echo(f"{name:<{width}}  {text}")
        return
    explained(lambda: click.echo(template(presets, tiny=tiny), nl=False))


@train.command("recipe")
@click.argument("dataset")
@click.option("--tiny", is_flag=True, help="Small variants for two CPU cores.")
@click.option("--mini", is_flag=True, help="Smaller and longer: it learns simple videos, such as `clipmill world`'s.")
@click.option("--images", metavar="DECISION", help="For stage I; default: the job's own.")
@click.option("--videos", metavar="DECISION", help="For stage II; default: one with the paper's filters, else clean.")
@click.option("--finetune", metavar="DECISION", help="For stage III; default: one with the rules of finetune.")
@click.option("--from", "start", metavar="MODEL", help="Fine-tune this model: a folder, a name on the hub, or a run.")
@click.option("--all-weights", is_flag=True, help="With --from: train all weights, not a LoRA.")
@click.option("--photos", metavar="FOLDER", multiple=True, help="With --from: also train on these captioned photos.")
@click.option("--trigger-word", metavar="WORD", help="With --from: goes before every caption and prompt.")
@click.option("--trigger-alone", is_flag=True, help="With --trigger-word: it is the only caption.")
@click.option(
    "--task", type=click.Choice(["text-to-video", "image-to-video"]), help="With --from: for a model that does both."
)
@click.option("--prompt", "prompts", multiple=True, help="With --from: make validation videos of this prompt.")
@click.option(
    "--image",
    "first_frames",
    type=LocalPath(),
    metavar="FILE",
    multiple=True,
    help="With --from: make validation videos of this image.",
)
@click.option(
    "--lora", type=LocalPath(), multiple=True, help="With --from: start from this LoRA, or one for each expert."
)
@click.option(
    "--expert", type=click.Choice(["high-noise", "low-noise"]), help="With --from: train only this one of two experts."
)
def recipe_command(
    dataset: str,
    tiny: bool,
    images: str | None,
    videos: str | None,
    finetune: str | None,
    mini: bool = False,
    start: str | None = None,
    all_weights: bool = False,
    photos: tuple[str, ...] = (),
    trigger_word: str | None = None,
    trigger_alone: bool = False,
    task: str | None = None,
    prompts: tuple[str, ...] = (),
    first_frames: tuple[str, ...] = (),
    lora: tuple[str, ...] = (),
    expert: str | None = None,
) -> None:
    """Print a configuration of the paper's three stages for DATASET, each with the clips of its own decision.

    A decision without shards of its own is read from those of an earlier stage.

    With --from, it fine-tunes Wan or SVD on the decision --finetune (default: the job's), in one stage for each expert.
    What is not given stays as the LoRA to start from was trained.
    DATASET may then be a folder of photos with .txt captions. The exit code is 1 if the stage has no samples yet.

    Frames and sizes are fitted to the clips. What was fitted, what each stage loses, and the commands that make any
    missing export are printed to stderr.
    """
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    if start and (tiny or mini or images or videos):
        raise click.UsageError("--from writes one stage, so it takes none of --tiny, --mini, --images and --videos")
    of_fine_tuning = {"--all-weights": all_weights, "--photos": photos, "--trigger-word": trigger_word, "--task": task}
    of_fine_tuning |= {"--prompt": prompts, "--image": first_frames, "--lora": lora, "--expert": expert}
    for flag, value in of_fine_tuning.items():
        if value and not start:
            raise click.UsageError(f"{flag} goes with --from")
    if trigger_alone and not trigger_word:
        raise click.UsageError("--trigger-alone goes with --trigger-word")
    from model.training.run_file.config_file import parse_config
    from model.training.tools.fine_tune import fine_tune
    from model.training.tools.recipe import recipe
    from model.training.tools.trained_models import protect_starts

    def act() -> None:
        named = {stage: name for stage, name in (("I", images), ("II", videos), ("III", finetune)) if name}
        if start:
            made = fine_tune(
                dataset, start, decision=finetune, all_weights=all_weights, photos=photos or None, task=task,
                prompts=prompts or None, images=first_frames, lora=lora, expert=expert, trigger_word=trigger_word,
                trigger_alone=trigger_alone or None,
            )  # fmt: skip
            config = parse_config(made.text)
            protect_starts(config)
            made.notes.append(f"the run will be written to {config.output}")
        else:
            made = recipe(dataset, named, tiny=tiny, mini=mini)
        click.echo(made.text, nl=False)
        click.echo("\n".join(made.notes), err=True)
        if made.missing:
            click.echo("\n  ".join(["Run these, and then this command again:", *made.missing]), err=True)
        if start and not made.has_samples:
            sys.exit(1)

    explained(act)


@train.command("render")
@click.argument("config", type=LocalPath(dir_okay=False))
def render_command(config: str) -> None:
    """Print CONFIG with every default written out."""
    from model.training.run_file.config_file import load_config, render

    explained(lambda: click.echo(render(load_config(config)), nl=False))


@train.command("validate")
@click.argument("config", type=LocalPath(dir_okay=False))
@click.option("--ranks", type=click.IntRange(min=1), default=1, show_default=True, help="Ranks it will run on.")
@click.option("--nodes", type=click.IntRange(min=1), help="Nodes of these ranks; default: one for every 8 GPUs.")
@click.option("--memory-gib", type=float, help="Memory of each rank's GPU; default: this machine's GPU or CPU.")
@click.option("--cores", type=click.IntRange(min=1), help="For each rank; default: 12 with --memory-gib, else as here.")
@click.option("--quick", is_flag=True, help="Read only the indexes, and decode no clip.")
@click.option("--all", "every_clip", is_flag=True, help="Decode every clip, so that none stops the run later.")
@click.option("--measure", is_flag=True, help="Time a few real steps of each stage, under the run's launcher.")
@click.option("--report", type=LocalPath(dir_okay=False), help="What --measure writes; default: measured.json.")
@click.option("--ray", "on_ray", is_flag=True, help="Measure on a Ray cluster, with --ranks workers.")
@click.option("--address", metavar="HEAD:PORT", help="Of the Ray cluster, as in `train run`.")
@click.option("--gpus/--no-gpus", default=None, help="On Ray, as in `train run`.")
def validate_command(
    config: str,
    ranks: int,
    memory_gib: float | None,
    quick: bool = False,
    every_clip: bool = False,
    nodes: int | None = None,
    cores: int | None = None,
    measure: bool = False,
    report: str | None = None,
    on_ray: bool = False,
    address: str | None = None,
    gpus: bool | None = None,
) -> None:
    """Check CONFIG against the data and the memory, stage by stage, and print each stage's layout.

    A sample of each stage's clips is decoded.

    With --measure, it trains a few steps instead, and keeps nothing. It prints where the time goes, how long the run
    will take, and the setting to change.
    """
    if quick and every_clip:
        raise click.UsageError("give --quick or --all, not both")
    if not measure and (report or on_ray):
        raise click.UsageError("--report and --ray go with --measure")
    if not on_ray and (address or gpus is not None):
        raise click.UsageError("--address and --gpus go with --ray")
    if measure and (memory_gib or nodes or cores or quick or every_clip or (ranks > 1 and not on_ray)):
        raise click.UsageError(
            "--measure takes the hardware that it runs on: start it with torchrun or Slurm, or give --ray and --ranks"
        )
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    if measure:
        _measure(config, Path(report or "measured.json"), ranks if on_ray else None, address, gpus)
        return
    from model.training.run_file.config_file import load_config
    from model.training.tools.validate import validate

    def act() -> None:
        hardware: dict[str, Any] = {"ranks": ranks, "memory_gib": memory_gib, "nodes": nodes, "cores": cores}
        for line in validate(load_config(config), quick=quick, every_clip=every_clip, **hardware):
            click.echo(line)

    explained(act)


def _measure(config: str, path: Path, ray_ranks: int | None, address: str | None, gpus: bool | None) -> None:
    if ray_ranks and (problem := why_not_head(address or os.environ.get("RAY_ADDRESS", ""))):
        raise click.ClickException(problem)
    from model.training.ray_launch.on_ray import measure_on_ray
    from model.training.run_file.config_file import from_anywhere, load_config
    from model.training.tools.bottleneck import report_lines
    from model.training.tools.measure import measure

    def act() -> None:
        loaded = from_anywhere(load_config(config))
        report = measure_on_ray(loaded, ranks=ray_ranks, gpus=gpus, address=address) if ray_ranks else measure(loaded)
        if report is not None:
            click.echo("\n".join(report_lines(report)))
            path.write_text(json.dumps(report, indent=1) + "\n")
            click.echo(f"written: {path}")

    explained(act)


@train.command("preview")
@click.argument("config", type=LocalPath(dir_okay=False))
@click.option("--samples", type=click.IntRange(min=1), default=6, show_default=True, help="Of each stage.")
@click.option(
    "-o", "--output", type=LocalPath(dir_okay=False), default="preview.html", show_default=True, help="Page to write."
)
def preview_command(config: str, samples: int, output: str) -> None:
    """Write a page with the first samples of each stage, as the model gets them."""
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    from model.training.run_file.config_file import load_config
    from model.training.tools.preview import preview

    explained(lambda: click.echo(f"written: {preview(load_config(config), Path(output), samples=samples)}"))


@train.command("index")
@click.argument("shards", nargs=-1, required=True)
@click.option("--summary", is_flag=True, help="Keep the indexes, and only write the summary of each folder.")
def index_command(shards: tuple[str, ...], summary: bool) -> None:
    """Index SHARDS from another tool or an older export, so that training starts without reading them.

    Many shards also get a summary, so that training starts without reading their indexes.
    """
    from curation.dataset.shard_summary import FROM_SHARDS
    from model.data.shards import find_shards, reindex
    from model.data.table import write_summaries

    def act() -> None:
        urls = find_shards(shards)
        for url in () if summary else urls:
            click.echo(f"{url}: {plural(reindex(url), 'sample')}")
        if summary or len(urls) >= FROM_SHARDS:
            click.echo(f"summarizing {plural(len(urls), 'shard')}")
            for url, count in write_summaries(urls):
                click.echo(f"{url}: {plural(count, 'shard')}")

    explained(act)


@train.command("precompute")
@click.argument("config", type=LocalPath(dir_okay=False))
@click.option("--stage", "stage_name", help="Stage whose size and frames are used; default: the first.")
@click.option(
    "-o", "--output", required=True, type=LocalPath(file_okay=False), help="Folder for the shards of latents."
)
def precompute_command(config: str, stage_name: str | None, output: str) -> None:
    """Encode the clips once: shards of latents, which `data.shards` reads like any others.

    Run it again to resume, or after the clips, their captions or the autoencoder changed: it updates the folder.

    RANK and WORLD_SIZE split the shards among processes, and these take the GPUs of a machine in turn.
    """
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    from model.training.run_file.config_file import load_config
    from model.training.tools.precompute import precompute

    rank, world_size = work_share()
    explained(lambda: click.echo(precompute(load_config(config), stage_name, output, rank=rank, world=world_size)))


@train.command("export")
@click.argument("config", type=LocalPath(dir_okay=False))
@click.option("--stage", "stage_name", help="Default: the newest stage that has a checkpoint.")
@click.option("--step", type=int, help="Default: its newest checkpoint.")
@click.option("--best", is_flag=True, help="Take the checkpoint with the lowest held-out loss.")
@click.option("-o", "--output", required=True, type=LocalPath(file_okay=False), help="Model directory to write.")
def export_command(config: str, stage_name: str | None, step: int | None, output: str, best: bool = False) -> None:
    """Write a checkpoint as a model directory (or LoRA), during or after training."""
    from model.training.run_file.config_file import load_config
    from model.training.tools.trained_models import export_checkpoint

    if best and step is not None:
        raise click.UsageError("give --best or --step, not both")
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    explained(lambda: export_checkpoint(load_config(config), stage_name, step, Path(output), best=best))
    click.echo(f"written: {output}")


def explained(act: Any) -> None:
    """Run, and turn the failures that a person can mend into one sentence."""
    from model.training.launch import failures

    try:
        act()
    except failures.Interrupted as error:
        click.echo(str(error), err=True)
        sys.exit(INTERRUPTED)
    except Exception as error:
        if not failures.is_expected(error):
            raise
        raise click.ClickException(failures.describe(error)) from error


if __name__ == "__main__":
    train()
