"""Runs the trials of a study side by side, each in a process of its own, on this machine or on a Ray cluster.

A trial is a folder (`model.evaluation.trial`). This package may not import the model's, so it starts the command by
name, and reads from the folder how far it is.
"""

import json
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

COMMAND = "model.commands.trial"
_LOOK_EVERY_S = 0.5


class TrialError(Exception):
    """A trial failed. The message is its own last word, and names its log."""


class Running(Protocol):
    """A process here or elsewhere, as `subprocess.Popen` is one."""

    def poll(self) -> int | None: ...
    def terminate(self) -> None: ...
    def wait(self) -> int: ...


Start = Callable[[str, Path, int], Running]
"""Starts `survey` or `run` on a folder; the number tells apart those that run side by side."""


def start_here(action: str, folder: Path, place: int = 0) -> subprocess.Popen[bytes]:
    """Start on this machine, writing to the folder's log.txt. A process has a session of its own: Ctrl-C is for the
    study, which asks its trials to save. Where there are GPUs, each place has its own."""
    with (folder / "log.txt").open("ab") as log:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", COMMAND, action, str(folder), "--place", str(place)],
            stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
        )  # fmt: skip


def start_on_ray(gpus: int) -> Start:
    """Trials as tasks of the Ray that is connected, each with one CPU and so many GPUs; it starts as many as there is
    room for. The study's folder must be on storage that all nodes share."""
    import ray

    def task(action: str, folder: Path) -> int:
        process = start_here(action, folder)  # which sees the GPUs that Ray gives it
        try:
            return process.wait()
        finally:  # cancelled
            process.terminate()
            process.wait()

    remote = ray.remote(num_cpus=1, num_gpus=gpus, max_retries=3)(task)
    return lambda action, folder, place: _Task(remote.remote(action, folder))


class _Task:
    """A task of Ray, to be treated like a process."""

    def __init__(self, reference: Any) -> None:
        self._reference = reference

    def poll(self) -> int | None:
        import ray

        done, _ = ray.wait([self._reference], timeout=0)
        return self.wait() if done else None

    def terminate(self) -> None:
        import ray

        ray.cancel(self._reference)

    def wait(self) -> int:
        import ray

        try:
            return int(ray.get(self._reference))
        except ray.exceptions.RayError:  # cancelled, or its node is gone for good
            return -1


@dataclass(frozen=True)
class Load:
    """What there is to do in a trial, to tell how far it is."""

    steps: int
    train_s: float
    videos: int
    video_s: float

    @property
    def seconds(self) -> float:
        """Of a trial that runs alone."""
        return self.train_s + self.videos * self.video_s


@dataclass(frozen=True)
class Progress:
    """How far a study is."""

    done: float
    """Trials; those that run count in part."""
    ended: int
    trials: int
    left_s: float | None
    finished: Path | None = None
    """The trial that has just ended."""


def run_trials(
    folders: Sequence[Path], load: Load, start: Start, at_once: int, show: Callable[[Progress], None]
) -> None:
    """Run the trials that have no result yet. What `show` raises ends it, as Ctrl-C does: trials are asked to save.

    Raises:
        TrialError: one failed; the others were asked to save.
    """
    waiting = [folder for folder in folders if not is_done(folder)]
    before, began = sum(share_done(folder, load) for folder in folders), time.monotonic()
    running: dict[int, tuple[Path, Running]] = {}

    def tell(finished: Path | None = None) -> None:
        done = sum(share_done(folder, load) for folder in folders)
        gained, took = done - before, time.monotonic() - began
        known = gained > 0.02 * len(folders)  # earlier the rate is a guess
        ended = sum(map(is_done, folders))
        show(Progress(done, ended, len(folders), took / gained * (len(folders) - done) if known else None, finished))

    try:
        tell()
        while waiting or running:
            while waiting and len(running) < at_once:
                place = next(k for k in range(at_once) if k not in running)
                folder = waiting.pop(0)
                running[place] = folder, start("run", folder, place)
            time.sleep(_LOOK_EVERY_S)
            for place, (folder, process) in list(running.items()):
                if (code := process.poll()) is not None:
                    del running[place]
                    if code or not is_done(folder):
                        raise TrialError(last_word(folder, code))
                    tell(folder)
            tell()
    finally:
        for _, process in running.values():
            process.terminate()
        for _, process in running.values():
            process.wait()


def is_done(folder: Path) -> bool:
    """Whether a trial has its result."""
    return (folder / "result.json").exists()


def share_done(folder: Path, load: Load) -> float:
    """How much of a trial is done, from 0 to 1."""
    if is_done(folder):
        return 1.0
    steps = sum(_last_step(path) for path in folder.glob("*/metrics.jsonl"))
    return min(steps / load.steps, 1.0) * load.train_s / load.seconds


def _last_step(path: Path) -> int:
    """The last whole line's step. The file has one for every step, and may be long."""
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - 8192))
        lines = file.read().split(b"\n")[:-1]
    return int(json.loads(lines[-1])["step"]) if lines else 0


def last_word(folder: Path, code: int) -> str:
    """Why a trial ended, in the words of its log."""
    log = folder / "log.txt"
    lines = log.read_text(errors="replace").split("\n") if log.exists() else []
    said = next((line for line in reversed(lines) if line.strip()), "")
    if code == 143:
        return f"{folder}: stopped after saving; the same command resumes"
    return f"{said.removeprefix('Error: ') or f'ended with status {code}'} ({log})"
