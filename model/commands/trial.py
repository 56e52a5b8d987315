"""What `clipmill ablate` starts as processes of their own: `survey` of a recipe, and `run` of a trial.

    python -m model.commands.trial survey FOLDER     reads asked.json; writes train.yaml and survey.json
    python -m model.commands.trial run TRIAL

Nobody needs to call it: `model.evaluation.trial` says what a trial is.
"""

import ctypes
import fcntl
import json
import logging
import os
import signal
import sys
from pathlib import Path

import click

from curation.fetch.path_option import LocalPath
from model.commands.train import explained

_PR_SET_PDEATHSIG = 1


@click.group()
def trial() -> None:
    """One trial of an ablation study."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s", datefmt="%H:%M:%S")
    if sys.platform == "linux":  # a study that is killed leaves nobody behind, and the trainer saves first
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


@trial.command("survey")
@click.argument("folder", type=LocalPath(path_type=Path))
@click.option("--place", default=0, help="Index among parallel trials; selects the GPU.")
def survey_command(folder: Path, place: int) -> None:
    """Say which clips of some shards can be trained on, and what a trial costs."""
    from model.evaluation.trial import survey

    explained(lambda: survey(folder))


@trial.command("run")
@click.argument("folder", type=LocalPath(path_type=Path))
@click.option("--place", default=0, help="Index among parallel trials; selects the GPU.")
def run_command(folder: Path, place: int) -> None:
    """Train, sample and score."""
    import torch

    from model.errors import EvaluationError
    from model.evaluation.trial import run_trial

    if gpus := torch.cuda.device_count():
        os.environ["LOCAL_RANK"] = str(place % gpus)

    def act() -> None:
        with (folder / ".trial.lock").open("a") as file:
            fcntl.flock(file, fcntl.LOCK_EX)  # one that lost its study may still be saving
            try:
                click.echo(json.dumps(run_trial(folder)))
            except EvaluationError as error:
                raise click.ClickException(str(error)) from error

    explained(act)


if __name__ == "__main__":
    trial()
