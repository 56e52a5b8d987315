"""Training on a Ray cluster, with Ray Train."""

from __future__ import annotations

import logging
import os
import socket
from pathlib import Path

from curation.fetch.location import file_system
from curation.own_packages import OwnPackagesLast
from curation.ray_usage import no_usage_requests
from model.training._output import output_folder
from model.training.config import TrainConfig
from model.training.config_file import parse_config, render
from model.training.run import run

log = logging.getLogger("clipmill.train")


def ray_train(config: TrainConfig, *, workers: int, gpus: bool | None, address: str | None, retries: int = 3) -> None:
    """Run a configuration on a Ray cluster: one Ray Train worker per rank; all are started again from the last
    checkpoint, up to `retries` times, when one fails.

    The output must be a URL or a folder that all nodes share; Ray Train's own notes go to its `ray/`.

    Args:
        gpus: one for each worker; None: if the cluster has that many.

    Raises:
        Exception: that of the first worker that failed every time, as `run` raises it.
    """
    import ray
    from pyarrow.fs import FSSpecHandler, PyFileSystem
    from ray.job_config import JobConfig
    from ray.train import FailureConfig, RunConfig, ScalingConfig, WorkerGroupError
    from ray.train.torch import TorchTrainer

    job_config = JobConfig(_py_driver_sys_path=OwnPackagesLast())
    with no_usage_requests():
        ray.init(address=address or _running(), job_config=job_config, ignore_reinit_error=True)
    if gpus is None:
        gpus = _enough_gpus(int(ray.cluster_resources().get("GPU", 0)), workers)
    notes = output_folder(config.output) / "ray"
    fs, path = file_system(str(notes))
    # Through fsspec, as the run itself: Arrow's own S3 client has other settings for endpoint and credentials.
    store = None if isinstance(notes, Path) else PyFileSystem(FSSpecHandler(fs))
    trainer = TorchTrainer(
        _ray_worker,
        train_loop_config={"text": render(config), "device": "cuda" if gpus else "cpu"},
        scaling_config=ScalingConfig(
            num_workers=workers,
            use_gpu=gpus,
            resources_per_worker={"CPU": 1} | ({"GPU": 1} if gpus else {}),
        ),
        run_config=RunConfig(
            storage_path=path, storage_filesystem=store, failure_config=FailureConfig(max_failures=retries)
        ),
    )
    try:
        trainer.fit()
    except WorkerGroupError as error:
        _, failure = min(error.worker_failures.items())
        raise getattr(failure, "_base_exc", failure) from None  # without Ray's wrapping: run()'s own errors say enough


def _enough_gpus(present: int, workers: int) -> bool:
    if 0 < present < workers:
        log.warning(
            "training on CPUs: %d workers, but the cluster has %d GPUs. Pass --workers %d, or --gpus to wait for more",
            workers, present, present,
        )  # fmt: skip
    return present >= workers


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
    run(parse_config(settings["text"]), cpu=settings["device"] == "cpu")
