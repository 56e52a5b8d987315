"""Arrays on their way from a decoding process to the training device.

A full-size sample is 60 MB. Through a pipe, the training process would copy it three times; from shared memory it
copies it once, to the device. The memory is anonymous, so the small /dev/shm of a container is no limit.
"""

import mmap
from collections.abc import Mapping
from typing import NamedTuple, Protocol

import numpy as np
import torch
from torch import Tensor

from model.data.buckets import Bucket
from model.data.sample import TrainingSample

_ALIGNMENT = 64  # bytes


class Preparation(Protocol):
    """What a step needs of a sample on its `device`."""

    device: torch.device

    def arrays(self, sample: TrainingSample) -> dict[str, np.ndarray]:
        """The arrays, by name. This runs in a decoding process."""

    def most_bytes(self, bucket: Bucket) -> int:
        """An upper limit of their size."""


class Stored(NamedTuple):
    """Where an array is in the shared memory."""

    offset: int
    shape: tuple[int, ...]
    dtype: str


class SharedSlots:
    """Room for the arrays of `count` samples, shared with the processes that are forked afterwards."""

    def __init__(self, count: int, slot_bytes: int, device: torch.device) -> None:
        self.count, self._device = count, device
        self._slot_bytes = (slot_bytes // mmap.PAGESIZE + 2) * mmap.PAGESIZE  # a page more, for the alignment
        self._memory = mmap.mmap(-1, count * self._slot_bytes)
        self._stream = torch.cuda.Stream(device) if device.type == "cuda" else None  # type: ignore[no-untyped-call]

    def select_device(self) -> None:
        """Call this first in the thread that calls `take`. A new thread is on GPU 0, and would make a context there."""
        if self._stream is not None:
            torch.cuda.set_device(self._device)

    def put(self, slot: int, arrays: Mapping[str, np.ndarray]) -> dict[str, Stored]:
        """Overwrite a slot."""
        stored, offset = {}, slot * self._slot_bytes
        for name, array in arrays.items():
            stored[name] = Stored(offset, array.shape, array.dtype.str)
            offset += -(-array.nbytes // _ALIGNMENT) * _ALIGNMENT
            assert offset <= (slot + 1) * self._slot_bytes, "most_bytes is too low"
            self._view(stored[name])[...] = array
        return stored

    def take(self, stored: Mapping[str, Stored]) -> dict[str, Tensor]:
        """Copies on the device, complete when this returns. On a GPU they do not wait for the step that is running."""
        views = {name: torch.from_numpy(self._view(each)) for name, each in stored.items()}
        if self._stream is None:
            return {name: view.to(self._device, copy=True) for name, view in views.items()}
        with torch.cuda.stream(self._stream):
            tensors = {name: view.to(self._device) for name, view in views.items()}
        for tensor in tensors.values():  # or the next copy could reuse its memory while the step still reads it
            tensor.record_stream(torch.cuda.default_stream(self._device))
        return tensors

    def _view(self, stored: Stored) -> np.ndarray:
        return np.ndarray(stored.shape, stored.dtype, self._memory, stored.offset)
