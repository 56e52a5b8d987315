"""Micro-batches for one rank, in order, whatever the number of decoding processes."""

import atexit
import ctypes
import gc
import multiprocessing
import os
import signal
import sys
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import cache, partial
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.utils.data import DataLoader, Dataset, Sampler

from model.data.dataset import ClipDataset
from model.data.order import micro_batches
from model.data.sample import TrainingSample
from model.data.shards import DataError
from model.data.transfer import Preparation, SharedSlots, Stored

_PR_SET_PDEATHSIG = 1


class _Places(Sampler[list[tuple[int, int]]]):
    """The (step, place) pairs of each micro-batch of a rank, from a step on."""

    def __init__(self, first: int, last: int, places: list[np.ndarray]) -> None:
        self._first, self._last, self._places = first, last, places

    def __iter__(self) -> Iterator[list[tuple[int, int]]]:
        for step in range(self._first, self._last):
            for micro in self._places:
                yield [(step, int(place)) for place in micro]

    def __len__(self) -> int:
        return (self._last - self._first) * len(self._places)


class _Reported(Dataset[TrainingSample | DataError]):
    """Bad data as a value: an exception comes out of a decoding process with that process's stack as its message."""

    def __init__(self, dataset: ClipDataset) -> None:
        self._dataset = dataset

    def __getitem__(self, where: tuple[int, int]) -> TrainingSample | DataError:
        try:
            return self._dataset[where]
        except DataError as error:
            return error


class _Shared(NamedTuple):
    """A sample without its arrays, and where those that a step needs are in shared memory."""

    sample: TrainingSample
    stored: dict[str, Stored]


class _Prepared(Dataset[_Shared | DataError]):
    """The same, prepared for a step. A rank's samples, at `places` in each step, take the slots in turn."""

    def __init__(self, dataset: ClipDataset, preparation: Preparation, slots: SharedSlots, places: list[int]) -> None:
        self._dataset, self._preparation, self._slots = _Reported(dataset), preparation, slots
        self._turns = {place: turn for turn, place in enumerate(places)}

    def __getitem__(self, where: tuple[int, int]) -> _Shared | DataError:
        sample = self._dataset[where]
        if isinstance(sample, DataError):
            return sample
        step, place = where
        slot = (step * len(self._turns) + self._turns[place]) % self._slots.count
        stored = self._slots.put(slot, self._preparation.arrays(sample))
        return _Shared(replace(sample, frames=None, mean=None, std=None, ends=None, mask=None, condition=None), stored)


def load_batches(
    dataset: ClipDataset,
    *,
    first_step: int,
    last_step: int,
    micro_batch: int,
    rank: int = 0,
    world: int = 1,
    workers: int = 0,
    prefetch: int = 4,
    preparation: Preparation | None = None,
) -> Generator[list[TrainingSample]]:
    """Lists of `micro_batch` samples: all micro-steps of first_step, then of the next, up to last_step (exclusive).

    The dataset is a pure function, so resuming is starting at another step, at no cost. Close the batches to end the
    decoding processes before the last one.

    With `preparation`, the decoding processes also do its work, and a sample has `tensors` in place of its arrays: they
    are copied to the device while the micro-batch before is trained on.

    Raises:
        DataError: from the iterator, at the place of the sample.
    """
    places = micro_batches(dataset.plan.global_batch, micro_batch, rank, world)
    if workers:
        _kill_workers_at_exit()
    samples: Dataset[Any] = _Reported(dataset)
    slots = None
    if workers and preparation is not None:
        # The DataLoader asks for another micro-batch as it hands one over, whose slots are still being read then.
        count = (workers * prefetch + 1) * micro_batch
        slots = SharedSlots(count, max(preparation.most_bytes(s.bucket) for s in dataset.sources), preparation.device)
        samples = _Prepared(dataset, preparation, slots, np.concatenate(places).tolist())
    loader = DataLoader(
        samples,
        batch_sampler=_Places(first_step, last_step, places),
        num_workers=workers,
        prefetch_factor=prefetch if workers else None,
        collate_fn=_as_list,
        worker_init_fn=partial(_begin_worker, os.getpid()),
        multiprocessing_context="fork" if workers else None,
    )
    started = [_start(loader)]  # in a list, so that closing can drop the last reference
    return _batches(started) if slots is None else _batches_on_device(started, slots)


def _start(loader: DataLoader[Any]) -> Iterator[Any]:
    """Fork the decoding processes in the caller's thread, whichever thread then takes the batches.

    They end with the thread that forked them. A fork from a helper thread would also destroy the main thread's
    thread-local objects in the child, and PyAV's scaler then hangs or crashes.
    """
    handler = signal.getsignal(signal.SIGCHLD)
    # A child's collector would free this process's garbage, and freeing a CUDA event after a fork aborts the child.
    gc.freeze()
    try:
        batches = iter(loader)
    finally:
        gc.unfreeze()
    # torch's handler would raise a worker's death in the middle of an update. Waiting for a batch raises it too.
    if signal.getsignal(signal.SIGCHLD) is not handler:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL if handler is None else handler)
    return batches


def _batches(batches: list[Iterator[Any]]) -> Generator[list[TrainingSample]]:
    try:
        for batch in batches[0]:
            yield _sound(batch)
    finally:
        batches.clear()  # which ends the decoding processes, though an error's traceback may hold on to this frame


def _batches_on_device(batches: list[Iterator[Any]], slots: SharedSlots) -> Generator[list[TrainingSample]]:
    def fetch() -> list[TrainingSample]:
        shared: list[_Shared] = _sound(next(batches[0], []))
        return [replace(each.sample, tensors=slots.take(each.stored)) for each in shared]

    try:
        with ThreadPoolExecutor(1, "to-device", initializer=slots.select_device) as ahead:
            coming = ahead.submit(fetch)
            while batch := coming.result():
                coming = ahead.submit(fetch)
                yield batch
    finally:
        batches.clear()


@cache
def _kill_workers_at_exit() -> None:
    """For batches that nobody closed. Python ends such children with a SIGTERM, which these ignore, and waits."""

    def kill() -> None:
        for child in multiprocessing.active_children():
            if child.daemon:
                child.kill()

    atexit.register(kill)


def _as_list(samples: list[TrainingSample | DataError]) -> list[TrainingSample | DataError]:
    return samples


def _sound[Sample](batch: list[Sample | DataError]) -> list[Sample]:
    """Raises DataError: the first one in the batch."""
    samples = []
    for each in batch:
        if isinstance(each, DataError):
            raise each
        samples.append(each)
    return samples


def _begin_worker(trainer: int, worker: int) -> None:
    """A decoding process lives exactly as long as the trainer, and works on one thread."""
    torch.set_num_threads(1)
    # A terminal, systemd or a scheduler signals all processes of a run. The trainer saves and stops, and needs its
    # samples until then; it is what ends this process.
    for which in (signal.SIGTERM, signal.SIGINT, signal.SIGUSR1):
        signal.signal(which, signal.SIG_IGN)
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)  # kill -9 of the trainer leaves nobody behind
        if os.getppid() != trainer:  # it went before that
            os._exit(1)
