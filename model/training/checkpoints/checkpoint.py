"""Save checkpoints in the background, and resume from the newest one that is sound.

Tensors are saved under their full names with their place in the whole, so a checkpoint can be read by any number of
ranks. There is no state of data or random numbers to save: both are functions of the step (data/).
"""

import glob
import logging
import os
import secrets
import shutil
import tempfile
import threading
import time
import zlib
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch import Tensor
from torch.distributed.checkpoint.api import CheckpointException
from torch.distributed.tensor import DTensor

from curation.storage.storage import Storage
from model.data.faults import is_passing, retry
from model.errors import first_line
from model.training._groups import checkpoint_group, on_any_rank, on_first_rank, shared_mesh
from model.training._output import Folder, file_sizes, remove_empty_folders, remove_files
from model.training.checkpoints._tensor_files import TensorReader, TensorWriter
from model.training.checkpoints.manifest import (
    CheckpointProblem,
    DamagedCheckpoint,
    Manifest,
    PassingCheckpointProblem,
    path_of,
    read_manifest,
    remove_incomplete,
    set_aside,
    steps_in,
)
from model.training.output_lock import Replaced, confirm_current
from model.training.step.optimizers import local

log = logging.getLogger("clipmill.train")


class _Save(NamedTuple):
    """A save that is under way. Its result is the seconds that it took."""

    step: int
    thread: threading.Thread
    done: Future[float]


class Checkpointer:
    """Saves and loads one stage. All ranks call every method together, and all raise the same errors.

    Attributes:
        saved_step: of the checkpoint that was last loaded, or that `poll` or `wait` has last found complete.
        save_s: the seconds that the last save took on this rank, from copying the state to deleting old checkpoints.
    """

    def __init__(
        self, folder: Folder, *, keep: int, asynchronous: bool, reading: bool = False, control: Any = None
    ) -> None:
        """`reading`: a run may be going on in the folder. `control`: the gloo group of the training's own thread."""
        self.folder, self.keep, self.asynchronous = folder, keep, asynchronous
        self.saved_step: int | None = None
        self.save_s: float | None = None
        self._is_reading, self._control = reading, control
        self._group = checkpoint_group()
        self._running: _Save | None = None
        self._readers: dict[int, TensorReader] = {}

    # ---- saving ------------------------------------------------------------------------------------------------------

    def save(
        self,
        step: int,
        state: dict[str, Tensor],
        settings: Mapping[str, Any],
        ema_updates: int,
        held_out: dict[str, Any] | None = None,
        notes: Mapping[str, Any] | None = None,
    ) -> None:
        """Copy the state now, write it in the background (or here). An earlier write is waited for first.

        Raises:
            CheckpointProblem: this write failed, or the earlier one; what was there before is untouched.
        """
        self.wait()
        if step == self.saved_step:
            return
        began = time.monotonic()
        copied = _own_copies(state)
        done: Future[float] = Future()
        manifest = Manifest(step, dict(settings), ema_updates, {}, held_out, notes=dict(notes or {}))
        thread = threading.Thread(target=self._write, args=(done, copied, manifest, began), name=f"checkpoint-{step}")
        self._running = _Save(step, thread, done)
        thread.start()
        if not self.asynchronous:
            self.wait()

    @property
    def is_writing(self) -> bool:
        """Whether a save has begun of which neither `poll` nor `wait` has reported the end."""
        return self._running is not None

    def poll(self) -> bool:
        """Return True if a save has succeeded since the last call. It does not wait for one that is under way.

        Raises:
            CheckpointProblem: a save has failed. It is raised once, and the next save may succeed.
        """
        if self._running is None:
            return False
        is_done = not on_any_rank(not self._running.done.done(), self._control)
        if is_done:
            self.wait()
        return is_done

    def wait(self) -> None:
        """Until nothing is being written.

        Raises:
            CheckpointProblem: the last write failed, on any rank.
            Replaced: a later attempt has taken over.
        """
        if self._running is None:
            return
        step, thread, done = self._running
        thread.join()
        self._running = None
        failure = done.exception()
        if failure is None:
            self.saved_step, self.save_s = step, done.result()
            return
        cause = _cause_among_ranks(failure)
        if isinstance(cause, Replaced):
            raise cause
        kind = PassingCheckpointProblem if _may_pass(failure) else CheckpointProblem
        raise kind(
            f"checkpoint of step {step} could not be written to {self.folder}: {first_line(cause)}. {self._advice()}"
        ) from cause

    def settle(self) -> None:
        """Let a write that is under way finish, before the process group goes; a failure is only reported."""
        try:
            self.wait()
        except (CheckpointProblem, Replaced) as error:
            log.error("%s", error)

    def _advice(self) -> str:
        newest = "none" if self.saved_step is None else f"step {self.saved_step}"
        way_out = "Check the store and the credentials, and run again"
        if isinstance(self.folder, Path):
            way_out = "Check the disk and run again"
            with suppress(OSError):
                way_out += f" ({shutil.disk_usage(self.folder).free / 2**30:.2f} GiB free)"
        return f"Nothing else was touched; the newest complete one is {newest}. {way_out}"

    def _write(self, done: Future[float], state: dict[str, Tensor], manifest: Manifest, began: float) -> None:
        """In the background; whatever happens, `done` says so."""
        try:
            self._write_files(state, manifest)
        except BaseException as error:  # the boundary of the thread: wait() raises it again. DCP's is no Exception
            if dist.get_rank() == 0 and not _may_pass(error):
                with suppress(Exception):  # the next save tries again
                    remove_incomplete(self.folder)
            done.set_exception(error)
        else:
            done.set_result(time.monotonic() - began)

    def _write_files(self, state: dict[str, Tensor], manifest: Manifest) -> None:
        """DCP raises the failure of any rank on all of them."""
        dcp.save(state, storage_writer=TensorWriter(self.folder, manifest, self.keep), process_group=self._group)

    # ---- loading -----------------------------------------------------------------------------------------------------

    def resume(self, load: Callable[[Manifest], None], step: int | None = None) -> None:
        """Call `load` for the newest checkpoint, if there is one, and for the one before while it finds damage.

        Damaged checkpoints are set aside only once a sound one is loaded. If all look damaged, the mount may be at
        fault, and starting anew could throw away weeks of training.

        Args:
            load: calls `names` and `load`.
            step: try only this checkpoint. A reader also tries only one.

        Raises:
            DamagedCheckpoint: no checkpoint that was tried is sound.
        """
        steps = on_first_rank(partial(steps_in, self.folder), self._control)
        candidates = steps[::-1] if step is None else [step]
        damage: dict[int, str] = {}
        for candidate in candidates:
            try:
                load(self._reader(candidate).manifest)
                break
            except DamagedCheckpoint as error:
                if self._is_reading:
                    others = ", ".join(str(each) for each in steps if each != candidate) or "none"
                    raise DamagedCheckpoint(
                        f"{error}. Choose another checkpoint with --step; others: {others}"
                    ) from None
                damage[candidate] = str(error)
            finally:
                self._readers.clear()
        if damage and len(damage) == len(candidates):
            raise DamagedCheckpoint(
                f"{'; '.join(damage.values())}. No intact checkpoint is left: restore one, or remove {self.folder} to "
                "train the stage from its beginning"
            )
        for damaged, reason in damage.items():
            log.warning("%s. That checkpoint is set aside, and the run resumes from an earlier one", reason)
            on_first_rank(partial(set_aside, self.folder, damaged, reason), self._control)

    def load(self, step: int, state: dict[str, Tensor]) -> None:
        """Fill the state's tensors in place, on any number of ranks. Each rank checks the checksums of what it reads.

        Raises:
            DamagedCheckpoint: the tensors may then be partly filled.
            CheckpointProblem: tensors are missing or have another shape, or cannot be read.
        """
        try:
            dcp.load(state, storage_reader=self._reader(step), process_group=self._group)
        except (CheckpointException, RuntimeError, ValueError) as error:
            cause = _cause_among_ranks(error)
            if isinstance(cause, DamagedCheckpoint):
                raise cause from None
            kind = PassingCheckpointProblem if _may_pass(error) else CheckpointProblem
            raise kind(f"{path_of(self.folder, step)} cannot be read: {first_line(cause)}") from cause
        finally:
            self._readers.clear()
        self.saved_step = step

    def names(self, step: int) -> set[str]:
        """The tensors a checkpoint holds."""
        return set(self._reader(step).read_metadata().state_dict_metadata)

    def _reader(self, step: int) -> TensorReader:
        """The first rank decides whether the files are there: the others may not see them yet."""

        def inspect() -> Manifest:
            manifest = read_manifest(self.folder, step)
            self._readers[step] = TensorReader(path_of(self.folder, step), manifest)
            return manifest

        if step not in self._readers:
            manifest = on_first_rank(inspect, self._control)
            if step not in self._readers:
                self._readers[step] = TensorReader(path_of(self.folder, step), manifest, is_inspected=True)
        return self._readers[step]


def _own_copies(state: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Copy what this rank writes to the CPU, each tensor with its place in the whole.

    Replicas divide the tensors among themselves. DCP would do that too, but on the first rank, from the millions of
    equal parts that hundreds of ranks offer.
    """
    copies: dict[str, Tensor] = {}
    for name, tensor in state.items():
        if not isinstance(tensor, DTensor):
            if dist.get_rank() == 0:
                copies[name] = local(tensor).to("cpu", copy=True)
            continue
        mesh = tensor.device_mesh
        if mesh.device_type != "cpu":
            mesh = shared_mesh("cpu", tuple(mesh.shape), mesh.mesh_dim_names)
        if mesh.ndim == 1 or zlib.crc32(name.encode()) % mesh.size(0) == mesh.get_local_rank("replicate"):
            kept = local(tensor).to("cpu", copy=True)
            copies[name] = DTensor.from_local(
                kept, mesh, tensor.placements, run_check=False, shape=tensor.shape, stride=tensor.stride()
            )
    return copies


def _cause_among_ranks(error: BaseException) -> BaseException:
    """Return the failure that matters most of those that a CheckpointException wraps, the same on every rank."""
    if not isinstance(error, CheckpointException) or not error.failures:
        return error
    failures = [failure for _, (failure, _) in sorted(error.failures.items())]
    decisive = [each for each in failures if isinstance(each, Replaced | DamagedCheckpoint)]
    permanent = [each for each in failures if not is_passing(each)]
    return (decisive or permanent or failures)[0]


def _may_pass(error: BaseException) -> bool:
    """DCP wraps what fails on a rank, so a bare RuntimeError is that of a collective: another rank is gone."""
    return isinstance(error, RuntimeError) or is_passing(_cause_among_ranks(error))


# ----------------------------------------------------------------------------------------------------------------------
# Put a finished local folder in its place, on a disk, a mounted bucket or a store, without renaming a folder.


@contextmanager
def scratch_for(destination: Folder) -> Iterator[Path]:
    """Provide an empty folder: beside `destination` if files can be hard-linked from there, and else in TMPDIR."""
    if not isinstance(destination, Path) or not _has_hard_links(destination.parent):
        with tempfile.TemporaryDirectory(prefix="clipmill-") as scratch:
            yield Path(scratch)
        return
    leftovers = list(destination.parent.glob(f".{glob.escape(destination.name)}.partial*"))
    confirm_current()
    for leftover in leftovers:
        shutil.rmtree(leftover, ignore_errors=True)
    beside = destination.with_name(f".{destination.name}.partial-{secrets.token_hex(4)}")
    beside.mkdir()
    try:
        yield beside
    finally:
        shutil.rmtree(beside, ignore_errors=True)


def _has_hard_links(folder: Path) -> bool:
    """A mounted bucket has none, and may not take the renames and random writes by which weights are saved."""
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(prefix=".tmp-", dir=folder) as probe:
        try:
            os.link(probe.name, f"{probe.name}.link")
        except OSError:
            return False
        os.unlink(f"{probe.name}.link")
    return True


def publish(source: Path, destination: Folder, *, last: str) -> None:
    """Replace the files in `destination` by those in `source`.

    Args:
        last: a file without which the folder cannot be loaded. It is removed first and written last.
    """
    storage = Storage(str(destination))

    def replace_all() -> None:
        for name in sorted(file_sizes(destination), key=lambda name: name != last):
            remove_files(destination, [name])
        remove_empty_folders(destination)
        for name in sorted(file_sizes(source), key=lambda name: name == last):
            confirm_current()
            try:
                storage.create_from(name, source / name)  # never over a file of a later attempt
            except FileExistsError as error:
                raise OSError(f"{storage.url(name)} was written by a late request") from error

    retry(replace_all, f"writing {destination}")
