"""Metrics and validation videos in Weights & Biases, as one run for all stages and attempts.

Its own step cannot go back, but a resumed run's does. So each stage's metrics are drawn against `STAGE/step`.
"""

import importlib.util
import logging
import math
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

from curation.runs.files import SAMPLES, files_by_step, read_videos
from curation.storage.storage import Storage
from curation.url_secrets import public
from model.training._output import Folder
from model.training.run_file.config import StageConfig, TrainConfig
from model.training.run_file.config_file import ConfigError, render

log = logging.getLogger("clipmill.train")
_MOST_VIDEOS = 8  # of a step
_WAIT_S = 30.0  # for a login, and for the last upload: neither may hold up hundreds of ranks


def check_wandb(config: TrainConfig) -> None:
    """Raise ConfigError if the run file asks for it, and its client is missing."""
    if config.saving.wandb and importlib.util.find_spec("wandb") is None:
        raise ConfigError("saving.wandb needs its client: install Clipmill's extra `wandb`, or `pip install wandb`")


class WandbLog:
    """Of one stage, on the first rank. If the client fails, the run warns and continues without it."""

    def __init__(self, config: TrainConfig, stage: StageConfig, folder: Folder, run_id: str) -> None:
        self._stage, self._folder, self._saving = stage, folder, config.saving
        self._run: Any = None
        with self._optional():
            self._run = _open_run(config, folder.parent, run_id)
            self._run.define_metric(f"{stage.name}/step", hidden=True)
            self._run.define_metric(f"{stage.name}/*", step_metric=f"{stage.name}/step")

    def step(self, step: int, values: dict[str, float]) -> None:
        if self._run is None:
            return
        row: dict[str, Any] = {name: value for name, value in values.items() if math.isfinite(value)} | {"step": step}
        if not self._saving.validates_at(step, self._stage.steps):
            self._log(row)
            return
        with tempfile.TemporaryDirectory(prefix="clipmill-") as scratch, self._optional():
            videos = self._videos(step, Path(scratch))
            self._log(row | ({"samples": videos} if videos else {}))

    def close(self, *, has_failed: bool = False) -> None:
        if self._run is not None:
            with self._optional():
                self._run.finish(exit_code=int(has_failed))

    def _log(self, row: dict[str, Any]) -> None:
        with self._optional():
            self._run.log({f"{self._stage.name}/{name}": value for name, value in row.items()})

    def _videos(self, step: int, scratch: Path) -> list[Any]:
        """They are read from the output, where the other ranks have put theirs."""
        import wandb

        storage, found = Storage(str(self._folder)), []
        try:
            for video in read_videos(storage, files_by_step(storage).get(step, [])[:_MOST_VIDEOS]):
                storage.download(f"{SAMPLES}/{video.file}", str(scratch / video.file))
                found.append(wandb.Video(str(scratch / video.file), caption=video.prompt or video.clip, format="mp4"))
        except OSError as error:
            log.warning("the videos of step %d cannot be read for Weights & Biases: %s", step, error)
        return found

    @contextmanager
    def _optional(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # the client has no common class for its errors
            log.warning("Weights & Biases has failed (%s); %s continues without it", error, self._stage.name)
            self._run = None


@contextmanager
def wandb_log(config: TrainConfig, stage: StageConfig, folder: Folder, run_id: str) -> Iterator[WandbLog | None]:
    """Open the log of a stage, if the run file asks for it and the run has an id."""
    if not config.saving.wandb or not run_id:
        yield None
        return
    opened, has_failed = WandbLog(config, stage, folder, run_id), True
    try:
        yield opened
        has_failed = False
    finally:
        opened.close(has_failed=has_failed)


def _open_run(config: TrainConfig, output: Folder, run_id: str) -> Any:
    os.environ.setdefault("WANDB_ERROR_REPORTING", "false")  # which the client reads when it is imported
    import wandb

    settings = wandb.Settings(
        console="off", quiet=True, disable_git=True, save_code=False, login_timeout=_WAIT_S, finish_timeout=_WAIT_S
    )
    return wandb.init(
        project=config.saving.wandb,
        id=os.environ.get("WANDB_RUN_ID", run_id),
        name=os.environ.get("WANDB_NAME", output.name),
        dir=os.environ.get("WANDB_DIR", output if isinstance(output, Path) else None),
        config=public(yaml.safe_load(render(config))),
        resume="allow",
        reinit="create_new",
        allow_val_change=True,
        settings=settings,
    )
