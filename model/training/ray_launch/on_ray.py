"""Training on a Ray cluster, with Ray Train."""

import json
import logging
import os
import secrets
import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any

from curation.cluster.connection import ClusterError, cluster, is_running_here, local_cpus
from curation.cluster.nodes import RayNode
from curation.plural import plural
from model.training._output import output_folder, read_file
from model.training.launch.signals import StopRequest, stop_on_signal
from model.training.run_file.config import TrainConfig, auto_keys, data_of
from model.training.run_file.config_file import ConfigError
from model.training.step.layout import AT_MOST_WORKERS, decoders_for

log = logging.getLogger("clipmill.train")
_MOST_GPUS = "clipmill_most_gpus"  # the resource in which the head declares the autoscaler's limit


def ray_train(
    config: TrainConfig,
    *,
    workers: int,
    gpus: bool | None,
    address: str | None,
    retries: int = 3,
    most_workers: int | None = None,
    measures: bool = False,
) -> None:
    """Run a configuration on a Ray cluster, with one Ray Train worker per rank.

    When one fails, all start again from the last checkpoint. An error in the configuration or the data is not retried.
    The output must be a URL or a folder that all nodes share; Ray Train's own notes go to its `ray/`.

    Args:
        gpus: one for each worker; None: if the cluster has that many, or its autoscaler may start them.
        retries: how often to start again without progress.
        most_workers: with this, `workers` is the least number, and the run takes what the cluster has room for.
        measures: in place of training, write the report of `validate --measure` into the output.

    Raises:
        Interrupted: it was asked to stop, and has saved.
        KeepsFailing: it has used up its retries.
        Exception: a permanent one, as `run` raises it.
    """
    stop = StopRequest()
    with _connected(address, workers), stop_on_signal(stop):
        import ray

        from curation.cluster.view import live_nodes
        from model.training.ray_launch._ray_driver import Driver, naming_the_cluster

        if gpus is None:
            resources = ray.cluster_resources()
            gpus = _enough_gpus(int(resources.get("GPU", 0)), workers, most=int(resources.get(_MOST_GPUS, 0)))
        most = most_workers or workers
        config, cores = with_cores(config, live_nodes(), most, gpus=gpus)
        each = {"CPU": float(cores)} | ({"GPU": 1.0} if gpus else {})
        with naming_the_cluster():
            Driver(config, least=workers, most=most, each=each, retries=retries, stop=stop, measures=measures).run()


def cores_of_a_rank(config: TrainConfig, nodes: Sequence[RayNode], workers: int, *, gpus: bool) -> int:
    """Return the cores that `ray_train` would ask for on these nodes, for each of at most so many workers."""

    return with_cores(config, nodes, workers, gpus=gpus)[1]


def measure_on_ray(config: TrainConfig, *, ranks: int, gpus: bool | None, address: str | None) -> dict[str, Any]:
    """Start the ranks of `validate --measure` on a Ray cluster, and return their report."""
    from model.training.tools.measure import REPORT, scratch_run

    with scratch_run(config, secrets.token_hex(4)) as scratch:
        ray_train(scratch, workers=ranks, gpus=gpus, address=address, retries=0, measures=True)
        report: dict[str, Any] = json.loads(read_file(output_folder(scratch.output) / REPORT))
    return report


@contextmanager
def _connected(address: str | None, workers: int) -> Iterator[None]:
    """Reach Ray as a job does, but use a cluster that runs on this machine. Raises ConfigError."""
    if not address and not os.environ.get("RAY_ADDRESS") and is_running_here():
        address = "auto"
    with ExitStack() as connection:
        try:
            with _hangup_ignored():
                connection.enter_context(cluster(address, cpus=max(local_cpus(), workers)))
        except ClusterError as error:
            raise ConfigError(str(error)) from None
        yield


@contextmanager
def _hangup_ignored() -> Iterator[None]:
    """A Ray that starts in the block outlives the terminal, so its ranks can still save when that closes."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, before)


def _enough_gpus(present: int, workers: int, most: int = 0) -> bool:
    """`most`: how many GPUs the autoscaler may start."""
    if present < workers <= most:
        log.warning("the cluster has %s; waiting for its autoscaler to provide %d", plural(present, "GPU"), workers)
    elif 0 < (available := max(present, most)) < workers:
        log.warning(
            "training on CPUs: %d workers, but the cluster has %s. Pass --workers %d, or --gpus to wait for more",
            workers, plural(available, "GPU"), available,
        )  # fmt: skip
    elif not available:
        log.warning("training on CPUs, as the cluster has no GPU. If its autoscaler can start some, pass --gpus")
    return max(present, most) >= workers


# ----------------------------------------------------------------------------------------------------------------------
# The cores that a rank asks Ray for: its own, and one for each decoding process.

_UNSEEN_NODE_CORES = 8  # for each GPU of a node that the autoscaler has yet to start; nearly all have as many


def with_cores(config: TrainConfig, nodes: Sequence[RayNode], ranks: int, *, gpus: bool) -> tuple[TrainConfig, int]:
    """Return the run with `data.workers` fitted to the nodes if it was `auto`, and the cores of each rank.

    A rank asks for no more than the nodes can give to all, or it would wait for ever.
    """
    room = _cores_per_gpu(nodes) if gpus else _cores_per_rank(nodes, ranks)
    if gpus and "workers" in auto_keys(config):
        auto = tuple(AT_MOST_WORKERS if key == "workers" else key for key in config.auto)
        config = replace(config, data=replace(config.data, workers=decoders_for(room)), auto=auto)
    decoders = max(data_of(config.data, stage).workers for stage in config.stages)
    return config, max(1, min(room, 1 + decoders))


def _cores_per_gpu(nodes: Sequence[RayNode]) -> int:
    """One core of each node stays free, for whatever else runs there."""
    return min((int((node.cpus - 1) // node.gpus) for node in nodes if node.gpus), default=_UNSEEN_NODE_CORES)


def _cores_per_rank(nodes: Sequence[RayNode], ranks: int) -> int:
    cores = 1
    while sum(node.cpus // (cores + 1) for node in nodes) >= ranks:
        cores += 1
    return cores
