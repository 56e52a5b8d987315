"""A trace of one step by torch's profiler, which https://ui.perfetto.dev shows."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

import torch

from model.training._output import Folder, log_folder

log = logging.getLogger("clipmill.train")


@contextmanager
def traced(folder: Folder, step: int) -> Iterator[None]:
    """Record the block, on the CPU and the GPU, into the stage's `traces/`."""
    with torch.profiler.profile() as profile:
        yield
    name = f"step-{step:08d}.json.gz"
    try:
        with log_folder(folder / "traces") as local:
            profile.export_chrome_trace(str(local / name))
    except OSError as error:  # no reason to stop training
        log.warning("the trace of step %d could not be written: %s", step, error)
    else:
        log.info("the trace of step %d is in %s", step, folder / "traces" / name)
