"""`clipmill submit`, `status`, `logs`, `stop`, `resume`, `list`: jobs on a cluster, through the service or without it.

By default they speak to a running `clipmill serve`. With `--ray` they go straight to Ray Jobs: nobody's turn is waited
for, and nothing starts a job again whose driver died.
"""

import os
import shlex
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import click

from curation.data_files import read_yaml
from curation.fetch.location import local_uri
from pipelines.catalog.words.formatting import clock
from pipelines.commands._ray_dashboard import use_dashboard
from pipelines.commands.curate import (
    RETRY_FAILED,
    note,
    partition_option,
    preset_option,
    profile_option,
    refuse,
    resolve,
    retry_option,
    with_profile,
)
from pipelines.job.cluster.ray_jobs import DEFAULT_ADDRESS, RayJob, RayJobs, RayUnreachable, UnknownRayJob
from pipelines.service.client import Client, ServiceError
from pipelines.spec import Spec, SpecError
from pipelines.spec.changes import Scoring, allow_named_key, named_scorers
from pipelines.spec.changes import resolve as resolve_dataset
from pipelines.spec.presets import with_preset

_address = click.option(
    "--address", metavar="URL",
    help="Address of the service (default: $CLIPMILL_ADDRESS or http://127.0.0.1:8080); with --ray, of the Ray "
    f"dashboard (default: $RAY_API_SERVER_ADDRESS or {DEFAULT_ADDRESS}).",
)  # fmt: skip
_ray = click.option("--ray", is_flag=True, help="Use Ray Jobs without the service; the job's id is then Ray's.")
_SETTINGS = {"help_option_names": ["-h", "--help"]}
_STARTUP_S, _RETRY_S = 120.0, 1.0


@click.command(context_settings=_SETTINGS)
@click.argument("spec", metavar="SPEC|RUN|FOLDER|DATASET")
@_address
@_ray
@click.option("-o", "--output", metavar="OUT", help="Dataset folder or URL; replaces the spec's output.")
@click.option("--set", "changes", multiple=True, metavar="KEY=VALUE", help="Change a key, e.g. clips.mode=exact.")
@profile_option
@preset_option
@click.option("--score", is_flag=True, help="Add scores to DATASET, as `clipmill score` does.")
@click.option("--decision", metavar="NAME", help="With --score: only for the clips that this decision keeps.")
@click.option("--installed", is_flag=True, help="With --ray: use the clipmill that is installed on the cluster.")
@click.option("--wait", is_flag=True, help="Follow the job; its exit code becomes this command's.")
@click.option("--add", is_flag=True, help="Add the videos in FOLDER to the dataset OUT, with the settings that it has.")
@retry_option
@partition_option
@click.option("--workers", metavar="N|LEAST:MOST", help="Of a training run; default: 1.")
@click.option(
    "--gpus/--no-gpus", default=None, help="One GPU for each worker of a run. Default: if the cluster has any."
)
def submit(
    spec: str, address: str | None, ray: bool, output: str | None, installed: bool, wait: bool,
    changes: tuple[str, ...] = (), score: bool = False, decision: str | None = None, retry_failed: bool = False,
    preset: str | None = None, add: bool = False, partition: str | None = None, profile: str | None = None,
    workers: str | None = None, gpus: bool | None = None,
) -> None:  # fmt: skip
    """Run SPEC on a cluster; or, with --score, add scores to DATASET. Prints the job's id.

    RUN is a run file of `clipmill train`. Its training run is then a job of the service like any other.

    DATASET, and OUT with --add, is the name of a finished job of the service; with --ray, a folder or URL.

    Waits up to two minutes for a service or cluster that is still starting. A token is read from $CLIPMILL_TOKEN.
    """
    run_file = _run_file(spec)
    if run_file is None and (workers or gpus is not None):
        refuse("--workers and --gpus go with a run file, which has `stages`")
    if run_file is not None and ray:
        refuse(f"{spec} is a run file: submit it to the service, or use `clipmill train {shlex.quote(spec)} --ray`")
    if run_file is not None and (score or add or preset or profile or partition):
        refuse(f"{spec} is a run file; --score, --add, --preset, --profile and --partition go with curation")
    changes = with_profile(changes, profile)
    if (score and output) or (decision and not score):
        refuse("--decision goes with --score, and --output without it")
    if score and preset:
        refuse("--preset goes with a spec; after --score, apply one with `clipmill decide --preset`")
    if add and (score or not output):
        refuse("--add goes with the dataset to add to, and without --score: clipmill submit FOLDER --add -o OUT")
    if add and not ray and (changes or preset or spec.endswith((".yaml", ".yml"))):
        refuse(
            "--add keeps the settings of the service's job: give a folder, URL or list, "
            "and no --set, --profile or --preset"
        )
    if partition is not None and (score or add):
        refuse("--partition goes with a spec; with --score or --add, name the partition's dataset")
    if installed and not ray:
        refuse("--installed goes with --ray; for the service it is an option of `clipmill serve`")
    if retry_failed and (score or not ray):
        refuse("--retry-failed goes with --ray and a spec; in the service: clipmill resume JOB --retry-failed")
    if retry_failed:
        changes = (*changes, RETRY_FAILED)
    scoring = Scoring(changes, decision) if score else None
    with _faults():
        if ray:
            if score:
                asked = resolve_dataset(spec, changes)
                allow_named_key(asked, changes, spec)
            else:
                scorers = tuple(named_scorers(changes))
                asked = resolve(spec, output, changes, scorers, add=add, preset=preset, partition=partition)
                _note_skipped_rules(asked)
            jobs = _ray_jobs(address)
            _once_started(jobs.list)
            job = jobs.submit(asked, installed=installed, scoring=scoring, add=add)
            click.echo(job)
            if wait:
                _follow(jobs, job)
                sys.exit(0 if jobs.get(job).status == "SUCCEEDED" else 1)
            return
        service = Client(address)
        if run_file is not None:
            job = _once_started(lambda: service.submit_run(run_file, output, workers or "1", gpus, changes))
        elif scoring:
            job = _once_started(lambda: service.score(spec, scoring))
        elif add:
            job = _once_started(lambda: service.add(str(output), [local_uri(spec)]))
        else:
            asked = resolve(spec, output, changes, preset=preset, partition=partition)
            _note_skipped_rules(asked)
            job = _once_started(lambda: service.submit(asked))
        click.echo(job)
        if wait:
            _print(service.follow(job))
            sys.exit(0 if service.job(job)["state"] == "succeeded" else 1)


@click.command(context_settings=_SETTINGS)
@click.argument("job", required=False)
@_address
@_ray
@click.option("--stack", is_flag=True, help="Also show where the workers are that make no progress.")
def status(job: str | None, address: str | None, ray: bool, stack: bool = False) -> None:
    """Show the state, progress, bottleneck and nodes of JOB; without JOB, list all jobs."""
    with _faults():
        if job is None:
            _list(address, ray)
        elif ray:
            _show_status_on_ray(_ray_jobs(address).get(job), stack)
        else:
            _show_status(Client(address), job, stack)


@click.command("list", context_settings=_SETTINGS)
@_address
@_ray
def list_jobs(address: str | None, ray: bool) -> None:
    """List all jobs with their state and output."""
    with _faults():
        _list(address, ray)


@click.command(context_settings=_SETTINGS)
@click.argument("job")
@_address
@_ray
@click.option("-f", "--follow", is_flag=True, help="Stream the log until the job ends.")
def logs(job: str, address: str | None, ray: bool, follow: bool) -> None:
    """Print the log of JOB."""
    with _faults():
        if not ray:
            service = Client(address)
            _print(service.follow(job) if follow else [service.logs(job)])
        elif follow:
            _follow(_ray_jobs(address), job)
        else:
            click.echo(_ray_jobs(address).logs(job), nl=False)


@click.command(context_settings=_SETTINGS)
@click.argument("job", required=False)
@_address
@_ray
@click.option("--queue", is_flag=True, help="Pause the queue instead: nothing starts, and what runs continues.")
def stop(job: str | None, address: str | None, ray: bool, queue: bool = False) -> None:
    """Stop JOB. Finished work is kept: resume with `clipmill resume` (with --ray, submit it again).

    A training run first saves a checkpoint.
    """
    if queue == (job is not None) or (queue and ray):
        refuse("name a job, or pass --queue alone to pause the service's queue")
    with _faults():
        if job is None:
            Client(address).pause_queue()
            click.echo("The queue is paused. Continue with: clipmill resume --queue")
            return
        if not ray:
            click.echo(f"{job} {Client(address).cancel(job)['state']}")
            return
        jobs = _ray_jobs(address)
        if not jobs.stop(job):
            refuse(f"{job} is not running ({jobs.get(job).status})")
        click.echo(f"stopping {job}")


@click.command(context_settings=_SETTINGS)
@click.argument("job", required=False)
@_address
@retry_option
@click.option("--set", "changes", multiple=True, metavar="KEY=VALUE",
              help="Change its resources, e.g. resources.cpus=64, or resources.cpus=null for no limit. "
              "For a run: workers=16, or a key of its run file.")  # fmt: skip
@click.option("--queue", is_flag=True, help="Let the paused queue move again instead.")
def resume(
    job: str | None, address: str | None, retry_failed: bool = False, changes: tuple[str, ...] = (), queue: bool = False
) -> None:
    """Resume a JOB of the service that has ended."""
    if queue == (job is not None) or (queue and (retry_failed or changes)):
        refuse("name a job, or pass --queue alone to let the paused queue move again")
    with _faults():
        if job is None:
            Client(address).resume_queue()
            click.echo("The queue moves again.")
        else:
            click.echo(f"{job} {Client(address).resume(job, retry_failed, changes)['state']}")


def _note_skipped_rules(spec: Spec) -> None:
    """Only of a preset that is named. The cluster adds the rules, since it alone sees the dataset."""
    if spec.decision.preset != "auto":
        with_preset(spec, note)


def _run_file(path: str) -> str | None:
    """Return the text of a run file, and None for anything else, whose faults are reported where it is read."""
    with suppress(OSError, ValueError):
        if path.endswith((".yaml", ".yml")):
            text = Path(path).read_text(encoding="utf-8")
            if isinstance(data := read_yaml(text), dict) and "stages" in data:
                return text
    return None


def _show_status_on_ray(job: RayJob, stack: bool) -> None:
    """Ray knows the state alone. The rest is in the dataset, if this machine can read it."""
    from curation.storage.storage import Storage
    from pipelines.job.status.live import read_live

    click.echo(job.status)
    if job.output and not job.ended:
        with suppress(OSError, ImportError, ValueError):
            if (live := read_live(Storage(job.output))) and live.usage:
                click.echo("\n".join(["", *live.usage.lines(stack)]))


def _show_status(service: Client, job: str, stack: bool) -> None:
    from pipelines.report.usage import parse_usage

    record, progress = service.job(job), service.progress(job)
    click.echo(describe(record, progress))
    if usage := parse_usage(progress.get("usage")):
        click.echo("\n".join(["", *usage.lines(stack)]))
    if record["state"] == "cancelled":
        click.echo(f"Finished work is kept. Continue with: clipmill resume {job}", err=True)


def describe(job: dict[str, Any], progress: dict[str, Any]) -> str:
    """A job of the service in one line."""
    from pipelines.job.status.progress import sentence

    state = f"queued, {job['place']} in line" if job["place"] else job["state"]
    done = sentence(progress) if progress["sources_done"] or progress["stage"] else ""
    if training := progress.get("training"):
        done = _describe_training(training)
    parts = [state, job.get("waits_for"), done, job["message"]]  # an older service does not say what a job waits for
    return ", ".join(part for part in parts if part)


def _describe_training(training: dict[str, Any]) -> str:
    words = "{stage} (stage {stage_number} of {stages}), step {step:,} of {steps:,}".format(**training)
    if training["loss"] is not None:
        words += f", loss {training['loss']:.4f}"
    if training["left_s"]:
        words += f", about {clock(training['left_s'])} left in this stage"
    return words


def _list(address: str | None, ray: bool) -> None:
    rows: list[tuple[str, ...]]
    if ray:
        rows = [(each.id, each.status, str(each.output)) for each in _ray_jobs(address).list()]
    else:
        rows = [(job["id"], job["state"], job["owner"], job["output"]) for job in Client(address).jobs()]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        click.echo("  ".join(word.ljust(width) for word, width in zip(row, widths, strict=True)).rstrip())


def _ray_jobs(address: str | None) -> RayJobs:
    address = address or os.environ.get("RAY_API_SERVER_ADDRESS") or DEFAULT_ADDRESS
    use_dashboard(address)
    return RayJobs(address)


def _once_started[T](request: Callable[[], T]) -> T:
    """Repeat a request while the service or Ray may still be starting."""
    deadline, announce = time.monotonic() + _STARTUP_S, sys.stderr.isatty()
    while True:
        try:
            return request()
        except (ServiceError, RayUnreachable) as error:
            if not error.is_starting or time.monotonic() >= deadline:
                raise
            if announce:
                click.echo(f"waiting up to {_STARTUP_S:g} s for startup ({error})", err=True)
                announce = False
        time.sleep(_RETRY_S)


@contextmanager
def _faults() -> Iterator[None]:
    """What goes wrong between here and the cluster is one line and exit code 2."""
    try:
        yield
    except (SpecError, RayUnreachable, UnknownRayJob, ServiceError) as error:
        refuse(str(error))


def _print(pieces: Iterator[str] | list[str]) -> None:
    for piece in pieces:
        click.echo(piece, nl=False)
        sys.stdout.flush()


def _follow(jobs: RayJobs, job: str) -> None:
    """Print the job's log as it grows, until the job has ended."""
    shown = 0
    while True:
        ended = jobs.get(job).ended
        log = jobs.logs(job)
        _print([log[shown:]])
        shown = len(log)
        if ended:
            return
        time.sleep(1.0)
