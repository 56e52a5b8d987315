"""`clipmill curate`: run a job in place, or carry one on."""

from __future__ import annotations

import json
import shlex
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, NoReturn

import click
from rich.console import Console

from curation.cluster.connection import KEPT
from curation.cuts import DETECTORS
from curation.data_files import naming_odd_spaces
from curation.dataset.telemetry import log_if_asked
from curation.fetch.location import local_uri
from curation.weights.implementations import PROFILES
from pipelines.commands.main import again
from pipelines.spec import Spec, SpecError, parse_spec, read_yaml, read_yaml_text
from pipelines.spec.changes import adding_to, allow_named_key, apply, dataset_of
from pipelines.spec.presets import with_preset

if TYPE_CHECKING:
    from pipelines.catalog.dataset import Dataset
    from pipelines.job.status.progress import Display


_scorer_option = click.option(
    "--scorer",
    "scorers",
    multiple=True,
    metavar="MODULE:NAME",
    help="Also run this scorer of your own, or an installed one by its name. Can be repeated.",
)
profile_option = click.option(
    "--profile",
    type=click.Choice(["off", *PROFILES]),
    help="Models for scores and captions (see `clipmill models list`); replaces the spec's models.profile.",
)
preset_option = click.option(
    "--preset",
    metavar="NAME",
    help="Ready-made rules; replaces the spec's decision.preset. none keeps every clip. "
    "[default: the dataset's, and clean for a new one]",
)
retry_option = click.option(
    "--retry-failed",
    is_flag=True,
    help="Retry all failed videos. By default, only transient failures such as downloads are retried.",
)
partition_option = click.option(
    "--partition",
    metavar="NUMBER/TOTAL",
    help="Curate only this fraction of the inputs, e.g. 3/100, counted from 0. `clipmill merge` joins the partitions.",
)
_SPECS = (".yaml", ".yml")
RETRY_FAILED = "input.retry_failed=true"


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("what", metavar="SPEC|FOLDER", required=False)
@click.argument("more", metavar="[FOLDER]...", nargs=-1)
@click.option("-o", "--output", metavar="OUT", help="Dataset folder or URL; replaces the spec's output.")
@click.option(
    "--address",
    metavar="HEAD:PORT",
    help="Run on this Ray cluster (default: RAY_ADDRESS, else this machine). local: on a Ray of its own, however "
    "small the job is.",
)
@click.option(
    "--set",
    "changes",
    multiple=True,
    metavar="KEY=VALUE",
    help="Change a key, e.g. clips.mode=exact or decision.rules.motion.coarse.min=1.",
)
@click.option("--detector", type=click.Choice(DETECTORS), help="Shot detector; replaces the spec's cuts.detector.")
@profile_option
@preset_option
@_scorer_option
@click.option(
    "--add",
    is_flag=True,
    help="Add these inputs to the dataset OUT, with the settings that it has. Without inputs, add what its own have "
    "gained: new videos, or with --set clips.min=1s the shots that were too short.",
)
@click.option(
    "--replace",
    multiple=True,
    metavar="FILE_OR_FOLDER",
    help="Delete the clips of the videos that were here before the files changed. By default they stay.",
)
@retry_option
@partition_option
def command(
    what: str | None,
    output: str | None,
    address: str | None,
    changes: tuple[str, ...],
    detector: str | None = None,
    profile: str | None = None,
    preset: str | None = None,
    scorers: tuple[str, ...] = (),
    retry_failed: bool = False,
    more: tuple[str, ...] = (),
    add: bool = False,
    partition: str | None = None,
    replace: tuple[str, ...] = (),
) -> None:
    """Turn videos into a dataset of training clips, with shards and a report.

    SPEC is a job's YAML file (see `clipmill spec template`), or - for standard input. FOLDER (or a video, a glob, a
    URL, or a list of videos: .csv .xlsx .txt .m3u .jsonl .parquet ...) is curated with the defaults, and there may
    be several. A job that was stopped is resumed by the same command.

    Exit codes: 0 if the job finished, even if some videos failed (see the report, or `status` in sources/). 1 if the
    job or all videos failed, 2 if it was refused, 69 without Ray, and 130 if it was interrupted.
    """
    if what is None and not add:
        raise click.UsageError("Missing argument 'SPEC|FOLDER'.")
    if detector:
        changes = (f"cuts.detector={detector}", *changes)
    changes = with_profile(changes, profile)
    if retry_failed:
        changes = (*changes, RETRY_FAILED)
    if replace:
        changes = (*changes, f"input.replace={json.dumps(list(map(local_uri, replace)), ensure_ascii=False)}")
    if add:
        lock_job(output or Spec.model_fields["output"].default)
    try:
        spec = resolve(what, output, changes, scorers, more=more, add=add, preset=preset, partition=partition)
    except SpecError as error:
        refuse(str(error))
    run(with_preset(spec, note), address, add=add)


def with_profile(changes: tuple[str, ...], profile: str | None) -> tuple[str, ...]:
    """Add `--profile` to the changes of `--set`, which take precedence."""
    return (f"models.profile={profile}", *changes) if profile else changes


def lock_job(dataset: str) -> None:
    """Keep others from changing a dataset's `job.yaml` until this command, which goes by it, has ended."""
    from pipelines.errors import Refused
    from pipelines.job.output import job_locked

    try:
        click.get_current_context().with_resource(job_locked(dataset))
    except Refused as error:
        refuse(str(error))


def resolve(
    what: str | None,
    output: str | None,
    changes: tuple[str, ...] = (),
    scorers: tuple[str, ...] = (),
    *,
    more: tuple[str, ...] = (),
    add: bool = False,
    preset: str | None = None,
    partition: str | None = None,
) -> Spec:
    """The spec that the arguments of `clipmill curate` mean. Raises SpecError."""
    named_inputs = () if what is None else (what, *more)
    if more and (specs := [each for each in named_inputs if each == "-" or each.endswith(_SPECS)]):
        raise SpecError(f"{specs[0]}: a spec takes no further arguments; list the inputs under its input.uris")
    uris = [local_uri(each) for each in named_inputs]
    dataset = None  # whose job.yaml is read
    if what == "-":
        data, where = read_yaml_text(sys.stdin.buffer.read(), "standard input"), "standard input"
    elif what and what.endswith(_SPECS):
        data, where, dataset = read_yaml(what), what, dataset_of(what)
    elif add:
        dataset = output or Spec.model_fields["output"].default
        data, where = adding_to(dataset, uris, scorers), f"{dataset}/job.yaml"
    else:
        data, where = {"input": {"uris": uris}}, "defaults"
    if isinstance(data, dict):
        if output is not None:
            data["output"] = output
        for change in changes:
            apply(data, change)
        if partition is not None:
            apply(data, f"input.partition={json.dumps(partition)}")
        if preset:
            apply(data, f"decision.preset={json.dumps(preset)}")
        if scorers and isinstance(named := data.get("scorers") or [], list):
            data["scorers"] = named + [each for each in scorers if each not in named]
    spec = parse_spec(data, where)
    allow_named_key(spec, changes, dataset)
    return spec


def note(line: str) -> None:
    """Tell the user something about the job that is about to start."""
    click.echo(f"clipmill: {line}", err=True)


def run(spec: Spec, address: str | None, work: Callable[..., Dataset] | None = None, *, add: bool = False) -> None:
    """Run a job with a display.

    Ends the program with 2 when it is refused, 69 when there is no Ray (any more), 1 (and `KEPT` in its last line) when
    it failed, all of its sources did, or a score did on every clip.
    `pipelines.commands.main` says what an interruption means.

    Args:
        work: what is done with spec, address and display; `pipelines.api.whole_job.curate` by default.
        add: is passed to that default.
    """
    from curation.storage.store_cache import as_listed
    from pipelines.api.whole_job import curate
    from pipelines.catalog.dataset import Dataset
    from pipelines.catalog.decisions.files import read_decision
    from pipelines.catalog.queries.preset_preview import clean_preview, tier_lines
    from pipelines.commands._header_crop_advice import header_crop_lines
    from pipelines.errors import Refused
    from pipelines.job.status.progress import retry_advice, source_totals, summary, total_failure
    from pipelines.job.status.summary import (
        already_cut_lines,
        delivery_lines,
        dropped_lines,
        failed_everywhere,
        failed_scores,
        failed_table,
        flawed_caption_lines,
        lost_footage_lines,
        no_clip_lines,
        nothing_kept_lines,
        stock_of,
    )
    from pipelines.report.costs import disk_use, read_cpu_time
    from pipelines.spec.checks import skipped_check_lines

    work = work or (partial(curate, add=True) if add else curate)
    log_if_asked()
    for line in spec.notes():
        note(line)
    with running(kept=f"; {KEPT}") as show, naming_odd_spaces(spec.input.uris, Refused):
        before = stock_of(Dataset(spec.output), spec.decision.name) if add else None
        dataset = work(spec, address, show)
    click.get_current_context().with_resource(as_listed())
    console = Console(highlight=False, markup=False, emoji=False)
    decided = read_decision(dataset, spec.decision.name)
    kept = (spec.decision.name, decided["clips"]["kept"], decided["seconds"]["kept"])
    candidates = decided["clips"]["candidates"], decided["seconds"]["candidates"]
    sources = source_totals(dataset)
    failed = failed_scores(dataset)
    tables = summary(sources, kept, candidates, decided.get("trimmed_s", 0.0), read_cpu_time(dataset.storage))
    if failed:
        tables.append(failed_table(failed))
    for table in tables:
        console.print(table)
        console.print()
    for lines in filter(
        None,
        (
            flawed_caption_lines(dataset),
            no_clip_lines(dataset),
            lost_footage_lines(dataset),
            already_cut_lines(dataset, spec),
            dropped_lines(dataset, spec.decision.name),
            nothing_kept_lines(dataset, spec.decision.name),
            delivery_lines(before, before and stock_of(dataset, spec.decision.name)),
            skipped_check_lines(spec),
            tier_lines(dataset) if decided["rules"] else [],
            header_crop_lines(dataset, spec, sources),
        ),
    ):
        click.echo("\n".join(lines) + "\n")
    if not decided["rules"] and (preview := clean_preview(dataset, spec.decision.name)):
        click.echo("\n".join(preview) + "\n")
    report = dataset.storage.url("report.html")
    console.print(f"storage  {disk_use(dataset.storage)}", soft_wrap=True)
    console.print(f"dataset  {dataset.storage.url()}", soft_wrap=True)
    if dataset.storage.exists("report.html"):
        console.print(f"report   {Path(report).as_uri() if report.startswith('/') else report}", soft_wrap=True)
    if spec.input.partition is not None:
        click.echo(f"partition {spec.input.partition}: when all have finished, join them with `clipmill merge`")
    if advice := retry_advice(sources):
        click.echo(f"clipmill: {advice}", err=True)
    if reasons := total_failure(sources):
        click.echo(f"clipmill: no source could be used ({reasons}); {KEPT}: see {dataset}/sources", err=True)
        sys.exit(1)
    if problem := failed_everywhere(failed):
        retry = shlex.join(["clipmill", "score", spec.output, *(f"--scorer={each}" for each in spec.scorers)])
        click.echo(f"clipmill: {problem}; {KEPT}. Fix the cause, then run: {retry}", err=True)
        sys.exit(1)


@contextmanager
def running(kept: str = "") -> Iterator[Display]:
    """Show the progress of the block's job, and turn its errors into one line and an exit code.

    `kept`: what follows the message of a job that failed.
    """
    from curation.cluster.connection import NO_RAY, ClusterError
    from curation.dataset.column_reader import SchemaError
    from pipelines.catalog.dataset import DatasetError
    from pipelines.errors import JobFailed, Refused
    from pipelines.job.status.progress import Display

    signal.signal(signal.SIGTERM, _interrupt)
    try:
        with Display() as show:
            yield show
    except (Refused, SchemaError) as error:
        refuse(str(error))
    except ClusterError as error:
        click.echo(f"clipmill: {error}", err=True)
        sys.exit(NO_RAY)
    except (JobFailed, DatasetError) as error:
        click.echo(f"clipmill: {error}{kept}. Continue with: {again()}", err=True)
        sys.exit(1)


def refuse(message: str) -> NoReturn:
    """One line and exit code 2: nothing was done."""
    click.echo(f"clipmill: {message}", err=True)
    sys.exit(2)


def _interrupt(number: int, frame: FrameType | None) -> None:
    raise KeyboardInterrupt
