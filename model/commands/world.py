"""`clipmill world`: render videos that a tiny model can learn, and judge the model that was trained on them."""

import logging
import shlex
from pathlib import Path

import click

from curation.fetch.path_option import LocalPath
from curation.plural import plural
from model.commands.train import explained


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def world() -> None:
    """Check that curation and training work, on rendered videos of colored shapes that move.

    The README has the commands from `render` to `judge`.
    """
    logging.basicConfig(level=logging.INFO, format="%(message)s")


@world.command("render")
@click.argument("folder", type=LocalPath(file_okay=False, path_type=Path))
@click.option("--videos", type=click.IntRange(min=1), default=40, show_default=True, help="Each has eight shots.")
@click.option("--seed", type=click.IntRange(min=0), default=0, show_default=True, help="Of the whole corpus.")
def render_command(folder: Path, videos: int, seed: int) -> None:
    """Write edited videos into FOLDER, and videos.csv with a caption for each shot.

    Like web video, they have cuts, dissolves, still shots, bars, logos and some wrong captions.
    """
    from model.training.reports.metrics import with_progress
    from model.world.corpus import LIST, is_corpus, write_corpus

    def act() -> None:
        if folder.exists() and not is_corpus(folder):
            raise click.ClickException(f"{folder} holds other files, which could be replaced; name a new folder")
        for _ in with_progress(write_corpus(folder, videos, seed), videos, "videos"):
            pass
        click.echo(f"{folder / LIST} lists the shots of {plural(videos, 'video')}")

    explained(act)


@world.command("judge")
@click.argument("config", type=LocalPath(dir_okay=False))
@click.option(
    "-o", "--output", type=LocalPath(file_okay=False, path_type=Path), default="judged", show_default=True,
    help="Folder for index.html and samples.gif.",
)  # fmt: skip
@click.option("--repeats", type=click.IntRange(min=1), default=2, show_default=True, help="Videos for each prompt.")
@click.option("--seed", type=click.IntRange(0, 2**31), default=0, show_default=True, help="Of the noise.")
def judge_command(config: str, output: Path, repeats: int, seed: int) -> None:
    """Sample every prompt from the model that the run file CONFIG has trained, and write a page that plays them.

    A tracker checks color, shape and direction. Each video is also compared with the training clips.
    """
    from model._device import default_device
    from model.tasks.video_model import VideoModel
    from model.training._checks import stage_folder
    from model.training.checkpoints.results import MODEL
    from model.training.run_file.config_file import load_config
    from model.world.judge import judge

    def act() -> None:
        run = load_config(config)
        directory = Path(str(stage_folder(run, len(run.stages)) / MODEL))
        if not directory.is_dir():
            train = f"clipmill train {shlex.quote(str(config))}"
            raise click.ClickException(f"{directory} is not a local folder; run `{train}` first")
        model = VideoModel.load(directory, device=default_device())
        findings = judge(run, model, output, repeats=repeats, seed=seed)
        click.echo("\n".join([*findings, f"page: {(output / 'index.html').resolve().as_uri()}"]))

    explained(act)
