"""Training on a Ray cluster, with Ray Train."""

from __future__ import annotations

import logging
import os
import socket
from functools import partial
from pathlib import Path

from curation.fetch.location import file_system
from curation.own_packages import OwnPackagesLast
from curation.ray_usage import no_usage_requests
from model.data.decode import CannotRead
from model.data.shards import DataError
from model.training._output import output_folder
from model.training.checkpoints.checkpoint import CheckpointProblem
from model.training.run import run
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import ConfigError, parse_config, render
from model.training.stage import NonFiniteLoss

log = logging.getLogger("clipmill.train")
_MOST_GPUS = "clipmill_most_gpus"  # the resource in which the head declares the autoscaler's limit
_OWN_ERRORS = (ConfigError, DataError, CheckpointProblem, NonFiniteLoss)


class _PermanentError(Exception):
    """Wraps an error that every retry would raise again."""


def ray_train(config: TrainConfig, *, workers: int, gpus: bool | None, address: str | None, retries: int = 3) -> None:
    """Run a configuration on a Ray cluster: one Ray Train worker per rank; all are started again from the last
    checkpoint, up to `retries` times, when one fails. An error in the configuration or the data is not retried.

    The output must be a URL or a folder that all nodes share; Ray Train's own notes go to its `ray/`.

    Args:
        gpus: one for each worker; None: if the cluster has that many, or its autoscaler may start them.

    Raises:
        Exception: that of the first worker that failed every time, as `run` raises it.
    """
    import ray
    from pyarrow.fs import FSSpecHandler, PyFileSystem
    from ray.job_config import JobConfig
    from ray.train import RunConfig, ScalingConfig, WorkerGroupError
    from ray.train.torch import TorchTrainer

    from model.training.launch._ray_backend import NodeAddressConfig

    job_config = JobConfig(_py_driver_sys_path=OwnPackagesLast())
    with no_usage_requests():
        ray.init(address=address or _running(), job_config=job_config, ignore_reinit_error=True)
    if gpus is None:
        resources = ray.cluster_resources()
        gpus = _enough_gpus(int(resources.get("GPU", 0)), workers, most=int(resources.get(_MOST_GPUS, 0)))
    notes = output_folder(config.output) / "ray"
    fs, path = file_system(str(notes))
    # Through fsspec, as the run itself: Arrow's own S3 client has other settings for endpoint and credentials.
    store = None if isinstance(notes, Path) else PyFileSystem(FSSpecHandler(fs))
    new_trainer = partial(
        TorchTrainer,
        _ray_worker,
        train_loop_config={"text": render(config), "device": "cuda" if gpus else "cpu"},
        torch_config=NodeAddressConfig(),
        scaling_config=ScalingConfig(
            num_workers=workers,
            use_gpu=gpus,
            resources_per_worker={"CPU": 1} | ({"GPU": 1} if gpus else {}),
        ),
    )
    for left in range(retries, -1, -1):  # Ray Train's own retries cannot tell one error from another
        try:
            new_trainer(run_config=RunConfig(storage_path=path, storage_filesystem=store)).fit()
            return
        except WorkerGroupError as error:
            # Without Ray's wrapping: run()'s own errors say enough.
            failures = [getattr(each, "_base_exc", each) for _, each in sorted(error.worker_failures.items())]
        if permanent := [each.args[0] for each in failures if isinstance(each, _PermanentError)]:
            raise permanent[0]
        if not left:
            raise failures[0]
        log.warning("a worker failed (%s); restarting from the last checkpoint, %d retries left", failures[0], left - 1)


def _enough_gpus(present: int, workers: int, most: int = 0) -> bool:
    """`most`: how many GPUs the autoscaler may start."""
    if present < workers <= most:
        log.warning("the cluster has %d GPUs; waiting for its autoscaler to provide %d", present, workers)
    elif 0 < (available := max(present, most)) < workers:
        log.warning(
            "training on CPUs: %d workers, but the cluster has %d GPUs. Pass --workers %d, or --gpus to wait for more",
            workers, available, available,
        )  # fmt: skip
    elif not available:
        log.warning("training on CPUs, as the cluster has no GPU. If its autoscaler can start some, pass --gpus")
    return max(present, most) >= workers


def _running() -> str | None:
    """Where to find Ray when nobody says. It remembers one that ran here and has died, and would wait for that: then
    "local", which starts one."""
    from ray._private.utils import read_ray_address

    known = None if os.environ.get("RAY_ADDRESS") else read_ray_address()
    if not known:
        return None
    host, _, port = known.rpartition(":")
    try:
        socket.create_connection((host, int(port)), timeout=10).close()
    except OSError:
        return "local"
    return None


def _ray_worker(settings: dict[str, str]) -> None:
    # A worker that was given no GPU may still see those of its node.
    try:
        run(parse_config(settings["text"]), cpu=settings["device"] == "cpu")
    except _OWN_ERRORS as error:
        cause: BaseException = error
        while cause.__cause__ is not None:
            cause = cause.__cause__
        if isinstance(cause, (*_OWN_ERRORS, ValueError, CannotRead)):  # a store or a disk that failed may recover
            raise _PermanentError(error) from None
        raise
