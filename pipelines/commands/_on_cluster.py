"""`--address` of a command that is not a job."""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import click

from curation.cluster.connection import NO_RAY, ClusterError, cluster
from curation.dataset.storage import Storage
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
