"""A rank's micro-batches, read so that neither a dead decoding process nor a stuck read costs the run its steps."""

from __future__ import annotations

import itertools
import logging
import queue
import threading
import time
from collections.abc import Callable, Generator
from typing import Any

from model.data.sample import TrainingSample

log = logging.getLogger("clipmill.train")
_RESTARTS_PER_STEP = 3  # then a clip is what crashes the decoder, or the machine has no memory for it
_POLL_S = 0.2
_CLOSING_S = 30.0

MicroBatch = list[TrainingSample]


class WaitAbandoned(Exception):
    """The run is to stop, and the next micro-batch has not come."""


class Feed:
    """An iterator over micro-batches. Close it to end the decoding processes.

    A thread of its own drives the loader. The trainer can then stop while a read is stuck. Also, in the main thread
    torch would report a dead decoding process from a signal handler, in the middle of whatever the trainer does.

    Args:
        open_loader: returns the micro-batches from a step on.
        per_step: how many of them a step has.
        should_abandon: gets the seconds that have been waited for one.
    """

    def __init__(
        self,
        open_loader: Callable[[int], Generator[MicroBatch]],
        *,
        first_step: int,
        per_step: int,
        should_abandon: Callable[[float], bool],
    ) -> None:
        self._open_loader, self._per_step, self._should_abandon = open_loader, per_step, should_abandon
        self._position = first_step * per_step  # of the next micro-batch in the stage
        self._loader = open_loader(first_step)
        self._wanted: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._results: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._is_reading = False
        self._thread = threading.Thread(target=self._serve, name="feed", daemon=True)
        self._thread.start()

    def __iter__(self) -> Feed:
        return self

    def __next__(self) -> MicroBatch:
        """Raises WaitAbandoned, or the loader's error."""
        if not self._is_reading:
            self._is_reading = True
            self._wanted.put(True)
        began = time.monotonic()
        while True:
            try:
                result = self._results.get(timeout=_POLL_S)
            except queue.Empty:
                if self._should_abandon(time.monotonic() - began):
                    raise WaitAbandoned from None
                continue
            self._is_reading = False
            if isinstance(result, BaseException):
                raise result
            return list(result)

    def close(self) -> None:
        """A read that is stuck is left behind. Its decoding processes end with this process."""
        self._wanted.put(False)
        if not self._is_reading:
            self._thread.join(_CLOSING_S)

    def _serve(self) -> None:
        while self._wanted.get():
            try:
                self._results.put(self._read())
            except BaseException as error:  # the boundary of the thread: `__next__` raises it again
                self._results.put(error)
        self._loader.close()

    def _read(self) -> MicroBatch:
        """Samples are a function of their place, so new decoding processes deliver what the dead ones would have."""
        step, done = divmod(self._position, self._per_step)
        to_skip = 0
        for restarts in itertools.count():
            try:
                batch = next(itertools.islice(self._loader, to_skip, None))
                break
            except RuntimeError as error:
                if not str(error).startswith("DataLoader worker"):  # torch has no class for a dead one
                    raise
                if restarts == _RESTARTS_PER_STEP:
                    raise ChildProcessError(f"the decoding processes keep dying in step {step + 1}") from error
            log.error("a decoding process has died in step %d; starting new ones", step + 1)
            self._loader.close()
            self._loader, to_skip = self._open_loader(step), done
        self._position += 1
        return batch
