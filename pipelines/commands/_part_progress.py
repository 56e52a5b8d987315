"""Commands that work through a large dataset part by part: `--address`, and their progress on standard error."""

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import click

from curation.plural import plural
from pipelines.catalog.tables.tasks import showing
from pipelines.commands._on_cluster import on_cluster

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
