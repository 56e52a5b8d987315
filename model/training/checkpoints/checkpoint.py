"""Checkpoints that are complete or absent: DCP in the background, a temporary folder, one rename, the newest k kept.

    step-00000100.tmp/   being written; thrown away when a run starts
    step-00000100/       complete: weights, optimizer and averages as DCP shards, and manifest.json

Tensors are saved under their full names with their place in the whole, so a checkpoint can be read by any number of
ranks. There is no state of data or random numbers to save: both are functions of the step (data/).
"""

from __future__ import annotations

import errno
import json
import logging
import os
import shutil
import threading
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch import Tensor
from torch.distributed.checkpoint.api import CheckpointException
from torch.distributed.device_mesh import DeviceMesh, init_device_mesh
from torch.distributed.tensor import DTensor

from model.training._output import Folder, file_sizes
from model.training.step.ema import local

log = logging.getLogger("clipmill.train")
MANIFEST = "manifest.json"
RETUNED = {"learning_rate", "warmup_steps", "max_grad_norm", "weight_decay", "beta1", "beta2"}
RETUNED |= {"schedule", "final_learning_rate"}
"""Settings that may change on the way: a rate lowered after a loss that was not finite, or for the last steps."""
_BEFORE_THEY_WERE_SETTINGS = {"uncaptioned": "skip", "data.mix": [1.0], "schedule": "constant", "optimizer": "adamw"}


class CheckpointProblem(Exception):
    """A checkpoint that cannot be written or used: the message names the folder and the way out."""


@dataclass(frozen=True)
class Manifest:
    """What a checkpoint says about itself."""

    step: int
    settings: dict[str, Any]  # what must be the same to go on from it
    ema_updates: int
    files: dict[str, int]  # sizes
    held_out: dict[str, Any] | None = None  # its `loss`, if that was measured, and the fingerprint of the `clips`


def path_of(folder: Folder, step: int) -> Any:
    """Where the checkpoint of a step lies: a path of the same kind as `folder`."""
    return folder / f"step-{step:08d}"


def steps_in(folder: Folder) -> list[int]:
    """Complete checkpoints, oldest first."""
    if isinstance(folder, Path):
        names = [path.parent.name for path in folder.glob(f"step-*/{MANIFEST}")]
    else:
        names = [name.removesuffix(f"/{MANIFEST}") for name in file_sizes(folder) if name.endswith(MANIFEST)]
    return sorted(int(name[5:]) for name in names if name.startswith("step-") and name[5:].isdigit())


def read_manifest(folder: Folder, step: int) -> Manifest:
    """The manifest of a checkpoint, after checking that its files are whole.

    Raises:
        CheckpointProblem: a file is missing or has another size, or the manifest is none.
    """
    path = path_of(folder, step)
    try:
        manifest = Manifest(**json.loads((path / MANIFEST).read_text()))
    except (ValueError, TypeError) as error:
        raise CheckpointProblem(
            f"{path / MANIFEST} cannot be read ({error}): the checkpoint was damaged. "
            f"Remove {path} to resume from the one before"
        ) from error
    sizes = file_sizes(path)
    for name, size in manifest.files.items():
        found = sizes.get(name)
        if found != size:
            state = "is missing" if found is None else f"has {found} bytes of {size}"
            raise CheckpointProblem(
                f"{path / name} {state}: the checkpoint was damaged. Remove {path} to resume from the one before"
            )
    return manifest


def losses_by_step(folder: Folder, clips: str | None = None) -> dict[int, float]:
    """By step, the losses of the checkpoints that were measured on these clips; by default, on those of the newest."""
    measured = {}
    for step in steps_in(folder):
        with suppress(OSError, ValueError):  # `read_manifest` reports the damage to whoever uses the checkpoint
            if found := json.loads((path_of(folder, step) / MANIFEST).read_text()).get("held_out"):
                measured[step] = found
    clips = clips or (measured[max(measured)]["clips"] if measured else None)
    return {step: found["loss"] for step, found in measured.items() if found["clips"] == clips}


def best_step(folder: Folder) -> int | None:
    """The checkpoint with the lowest held-out loss, if any has one."""
    losses = losses_by_step(folder)
    return min(losses, key=losses.__getitem__, default=None)


def compare_settings(manifest: Manifest, now: Mapping[str, Any], where: Folder) -> None:
    """Refuse to go on from a checkpoint of another run. Compared is what both tell: an older one tells less.

    Raises:
        CheckpointProblem: names what differs, beyond what may be tuned on the way (RETUNED).
    """
    then = _BEFORE_THEY_WERE_SETTINGS | manifest.settings
    now = json.loads(json.dumps(now))
    differ = [k for k in sorted(then.keys() & now.keys()) if then[k] != now[k]]
    listed = "; ".join(f"{k}: {_short(then[k])} then, {_short(now[k])} now" for k in differ)
    if set(differ) <= RETUNED:
        if differ:
            log.warning("%s: %s", where, listed)
    else:
        update = (
            ". To resume on the data as it is now, run `clipmill train update RUN.yaml`" if "data" in differ else ""
        )
        raise CheckpointProblem(
            f"{where} was written by another configuration ({listed}). "
            f"Restore the configuration, or choose another `output`{update}"
        )


def _short(value: Any) -> str:
    text = json.dumps(value)
    return text if len(text) < 60 else text[:57] + "..."


class Checkpointer:
    """Saves and loads one stage. All ranks call every method together."""

    def __init__(self, folder: Folder, *, keep: int, asynchronous: bool, reading: bool = False) -> None:
        self.folder: Any = folder  # a Path here, a StorePath in StoreCheckpointer
        self.keep, self.asynchronous = keep, asynchronous
        # A process group of its own, so that writing in the background does not meet the training's messages.
        self._group = dist.new_group(backend="gloo")
        self._running: tuple[int, threading.Thread, Future[None]] | None = None
        if dist.get_rank() == 0 and not reading:  # a reader must not throw away what a run is writing
            folder.mkdir(parents=True, exist_ok=True)
            self._remove_incomplete()
        dist.barrier(self._group)

    def _remove_incomplete(self) -> None:
        for leftover in self.folder.glob("step-*"):
            if leftover.suffix == ".tmp" or not (leftover / MANIFEST).is_file():
                shutil.rmtree(leftover, ignore_errors=True)

    def save(
        self,
        step: int,
        state: dict[str, Tensor],
        settings: Mapping[str, Any],
        ema_updates: int,
        held_out: dict[str, Any] | None = None,
    ) -> None:
        """Copy the state now, write it in the background (or here). An earlier write is waited for first.

        Raises:
            CheckpointProblem: this write failed, or the earlier one; what was there before is untouched.
        """
        self.wait()
        with suppress(OSError):  # a store that does not answer fails the write below, on all ranks together
            if step in steps_in(self.folder):
                return
        copied = {name: _copy(value) for name, value in state.items()}
        done: Future[None] = Future()
        manifest = Manifest(step, dict(settings), ema_updates, {}, held_out)
        thread = threading.Thread(target=self._write, args=(done, copied, manifest), name=f"checkpoint-{step}")
        self._running = (step, thread, done)
        thread.start()
        if not self.asynchronous:
            self.wait()

    def wait(self) -> None:
        """Until nothing is being written.

        Raises:
            CheckpointProblem: the last write failed, on any rank.
        """
        if self._running is None:
            return
        step, thread, done = self._running
        thread.join()
        self._running = None
        failure = done.exception()
        if failure is not None:
            raise CheckpointProblem(
                f"checkpoint of step {step} could not be written to {self.folder}: {_root_cause(failure)}. "
                + self._advice()
            ) from failure

    def settle(self) -> None:
        """Let a write that is under way finish, before the process group goes; a failure is only reported."""
        try:
            self.wait()
        except CheckpointProblem as error:
            log.error("%s", error)

    def _advice(self) -> str:
        steps = steps_in(self.folder)
        newest = f"step {steps[-1]}" if steps else "none"
        return (
            f"Nothing else was touched; the newest complete one is {newest}. "
            f"Free space and run again ({shutil.disk_usage(self.folder).free / 2**30:.2f} GiB free)"
        )

    def _write(self, done: Future[None], state: dict[str, Tensor], manifest: Manifest) -> None:
        """In the background; whatever happens, `done` says so."""
        failure: BaseException | None = None
        try:
            self._write_files(state, manifest)
        except BaseException as error:  # the boundary of the thread: wait() raises it again. DCP's is no Exception
            failure = error
        try:
            # All ranks learn whether it worked, so that all go on or all stop.
            failed = torch.tensor([failure is not None], dtype=torch.int32)
            dist.all_reduce(failed, op=dist.ReduceOp.MAX, group=self._group)
            if failed.item() and dist.get_rank() == 0:
                self._remove_incomplete()
            if failed.item() and failure is None:
                failure = CheckpointProblem("another rank could not write")
        except BaseException as error:  # another rank is gone
            failure = failure or error
        if failure is None:
            done.set_result(None)
        else:
            done.set_exception(failure)

    def _partial(self, step: int) -> Path:
        return path_of(self.folder, step).with_suffix(".tmp")

    def _outdated(self) -> list[int]:
        """All but the newest checkpoints and the best."""
        best = best_step(self.folder)
        return [step for step in steps_in(self.folder)[: -self.keep] if step != best]

    def _write_files(self, state: dict[str, Tensor], manifest: Manifest) -> None:
        partial = self._partial(manifest.step)
        self._check_space(sum(local(t).numel() * t.element_size() for t in state.values()))
        # The state is on the CPU already. Copying ahead would use this new thread's current GPU: 0, on every rank.
        writer = dcp.FileSystemWriter(partial, per_thread_copy_ahead=0)
        dcp.save(state, storage_writer=writer, process_group=self._group)
        if dist.get_rank() != 0:
            return
        manifest = replace(manifest, files=file_sizes(partial))
        with open(partial / MANIFEST, "w") as file:
            json.dump(asdict(manifest), file, indent=1)
            file.flush()
            os.fsync(file.fileno())
        partial.rename(path_of(self.folder, manifest.step))
        _sync_folder(self.folder)
        for old in self._outdated():
            # Renamed first, so that a kill in the middle leaves no half of a checkpoint under its name.
            leaving = self._partial(old)
            path_of(self.folder, old).rename(leaving)
            shutil.rmtree(leaving)

    def _check_space(self, needed: int) -> None:
        """Refuse on all ranks together what cannot fit, before anything is written."""
        free = shutil.disk_usage(self.folder).free
        short = torch.tensor([needed > free], dtype=torch.int32)
        dist.all_reduce(short, op=dist.ReduceOp.MAX, group=self._group)
        if short.item():
            needs = f"{needed / 2**30:.2f} GiB per rank are needed, {free / 2**30:.2f} GiB are free"
            raise OSError(errno.ENOSPC, needs)

    def load(self, step: int, state: dict[str, Tensor]) -> None:
        """Fill the state's tensors in place, on any number of ranks.

        Raises:
            CheckpointProblem: tensors are missing or have another shape.
        """
        path = path_of(self.folder, step)
        try:
            dcp.load(state, storage_reader=self._reader(step), process_group=self._group)
        except (CheckpointException, RuntimeError, ValueError) as error:
            raise CheckpointProblem(
                f"{path} cannot be read: {_root_cause(error)}. If it was damaged, remove {path} to resume from the one "
                "before"
            ) from error

    def names(self, step: int) -> set[str]:
        """The tensors a checkpoint holds."""
        return set(self._reader(step).read_metadata().state_dict_metadata)

    def _reader(self, step: int) -> dcp.StorageReader:
        return dcp.FileSystemReader(path_of(self.folder, step))


def _copy(tensor: Tensor) -> Tensor:
    """A copy on the CPU that training no longer changes, with its place in the whole."""
    kept = local(tensor).to("cpu", copy=True)
    if not isinstance(tensor, DTensor):
        return kept
    mesh = tensor.device_mesh
    if mesh.device_type != "cpu":
        mesh = _on_cpu(tuple(mesh.shape), mesh.mesh_dim_names)
    return DTensor.from_local(
        kept, mesh, tensor.placements, run_check=False, shape=tensor.shape, stride=tensor.stride()
    )


@lru_cache
def _on_cpu(shape: tuple[int, ...], names: tuple[str, ...] | None) -> DeviceMesh:
    """The same ranks with CPU tensors; made once, because making it is a collective operation."""
    return init_device_mesh("cpu", shape, mesh_dim_names=names)


def _root_cause(error: BaseException) -> str:
    """The sentence that matters of a CheckpointException, which wraps each rank's."""
    if isinstance(error, CheckpointException) and error.failures:
        error = next(iter(error.failures.values()))[0]
    while error.__cause__ is not None:
        error = error.__cause__
    return f"{type(error).__name__}: {error}".strip().splitlines()[0]  # torch's own go on with a stack


def _sync_folder(folder: Path) -> None:
    """Make the rename survive a power cut."""
    handle = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
