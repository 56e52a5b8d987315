"""`clipmill score`: add scores to a dataset that exists."""

import json
from functools import partial
from typing import Literal

import click

from pipelines.commands.curate import _scorer_option, lock_job, profile_option, refuse, run, with_profile
from pipelines.spec import SpecError
from pipelines.spec.changes import allow_named_key, named_scorers, resolve


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("dataset")
@click.option(
    "--set",
    "changes",
    multiple=True,
    metavar="KEY=VALUE",
    help="Turn on what was off, e.g. models.roles.quality=niqe or scores.text=ppocr.",
)
@profile_option
@click.option(
    "--renew",
    is_flag=True,
    help="Measure the default scores of an earlier release's clips again, with their crops and trims. "
    "This can change verdicts.",
)
@click.option("--decision", metavar="NAME", help="Score only the clips that this decision keeps, and corrected ones.")
@click.option(
    "--only",
    type=click.Choice(["uncaptioned", "corrected", "old-fingerprints", "flawed-captions"]),
    help="Score only the clips that have no caption (a typed one counts), or only the corrected ones. "
    "old-fingerprints: give signatures to the clips that lack one, which changes which copies are kept. "
    "flawed-captions: write the flawed captions again that were never checked.",
)
@click.option(
    "--address", metavar="HEAD:PORT", help="Run on this Ray cluster (default: RAY_ADDRESS, else this machine)."
)
@_scorer_option
def command(
    dataset: str,
    changes: tuple[str, ...],
    decision: str | None,
    address: str | None,
    scorers: tuple[str, ...] = (),
    only: Literal["uncaptioned", "corrected", "old-fingerprints", "flawed-captions"] | None = None,
    profile: str | None = None,
    renew: bool = False,
) -> None:
    """Add scores to the clips of DATASET that its job did not ask for. Sources are not read again.

    \b
    Cheap scores first, expensive ones for the clips that are left:
        clipmill curate VIDEOS -o DATASET
        clipmill decide DATASET --rules rules.yaml --name moving
        clipmill score DATASET --profile paper --decision moving

    A score that a clip has from the same model is kept, one from another model is measured again. So is a stale
    one, which saw another crop or time range than the decision (by default the job's) delivers. DATASET/job.yaml
    asks for the new scores from then on, so sources that are added later get them too. --profile also turns on those
    of its roles that an earlier command has turned off. A run that was stopped is
    resumed by the same command.
    `clipmill submit DATASET --score` hands it to a cluster, with the same options, except --only; for --renew,
    pass --set scores.versions.inspect=2.
    """
    changes = with_profile(changes, profile)
    changes += tuple(f"scorers={json.dumps([each])}" for each in scorers)
    changes += ("scores.versions.inspect=2",) if renew else ()
    lock_job(dataset)
    try:
        spec = resolve(dataset, changes)
        allow_named_key(spec, changes, dataset)
    except SpecError as error:
        refuse(str(error))
    from pipelines.api.whole_job import score

    run(spec, address, partial(score, decision=decision, scorers=named_scorers(changes), only=only))
