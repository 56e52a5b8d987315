"""`--address` of a command that is not a job."""

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import click

from curation.cluster.connection import NO_RAY, ClusterError, cluster
from curation.plural import plural
from curation.storage.storage import Storage
from pipelines.catalog.tables.tasks import showing
from workers.tasks import using


@contextmanager
def on_cluster(address: str) -> Iterator[None]:
    """Run the block's tasks on the nodes of this Ray that see the command's DATASET.

    Exits with `NO_RAY` if it cannot be reached.
    """
    dataset = click.get_current_context().params["dataset"]
    with ExitStack() as stack:
        try:
            stack.enter_context(cluster(address))
        except ClusterError as error:
            click.echo(f"error: {error}", err=True)
            sys.exit(NO_RAY)
        from pipelines.job.cluster.membership import Membership

        storage = Storage(dataset) if Storage(dataset).exists() else None
        membership = stack.enter_context(Membership(storage, lambda line: click.echo(f"warning: {line}", err=True)))
        with using(membership.task_cpus, membership.trust):
            yield


# ----------------------------------------------------------------------------------------------------------------------
# Commands that work through a large dataset part by part: `--address`, and their progress on standard error.

_ON_TERMINAL_S, _IN_LOG_S = 0.2, 15.0  # between two lines
_CLEAR_LINE = "\r\x1b[K"

on_address = click.option(
    "--address",
    metavar="HEAD:PORT",
    help="Work through a large dataset on this Ray cluster.  [default: in this process]",
)


@contextmanager
def in_parts(address: str | None = None) -> Iterator[None]:
    """Run the block's tasks on this Ray, if one is given, and show the step that is under way."""
    is_terminal, shown_at = sys.stderr.isatty(), time.monotonic()

    def show(step: str, done: int, parts: int) -> None:
        nonlocal shown_at
        is_due = time.monotonic() - shown_at >= (_ON_TERMINAL_S if is_terminal else _IN_LOG_S)
        if is_due or (is_terminal and done == parts):
            shown_at, line = time.monotonic(), f"{step}: {done}/{plural(parts, 'file')}"
            # With the cursor at the start of the line, other output overwrites it.
            click.echo(f"{_CLEAR_LINE}{line}\r" if is_terminal else line, err=True, nl=not is_terminal)

    with ExitStack() as stack:
        if address:
            stack.enter_context(on_cluster(address))
        if is_terminal:
            stack.callback(click.echo, _CLEAR_LINE, err=True, nl=False)
        stack.enter_context(showing(show))
        yield
