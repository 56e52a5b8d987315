"""A rank's micro-batches, read so that neither a dead decoding process nor a stuck read costs the run its steps."""

import itertools
import logging
import queue
import threading
import time
from collections.abc import Callable, Generator, Iterator
from typing import Any

from model.data.sample import TrainingSample

log = logging.getLogger("clipmill.train")
_RESTARTS_PER_STEP = 3  # then a clip is what crashes the decoder, or the machine has no memory for it
_POLL_S = 0.2

MicroBatch = list[TrainingSample]


class WaitAbandoned(Exception):
    """The run is to stop, and the next micro-batch has not come."""


class Feed:
    """An iterator over micro-batches. Close it to end the decoding processes.

    A thread of its own waits for the loader, so that the trainer can stop while a read is stuck.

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
        self._wanted: queue.SimpleQueue[Iterator[MicroBatch] | None] = queue.SimpleQueue()
        self._results: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._is_reading = False
        threading.Thread(target=self._serve, name="feed", daemon=True).start()

    def __iter__(self) -> Feed:
        return self

    def __next__(self) -> MicroBatch:
        """Samples are a function of their place, so new decoding processes deliver what dead ones would have.

        Raises:
            WaitAbandoned: the feed can then only be closed.
            Exception: the loader's.
        """
        step, done = divmod(self._position, self._per_step)
        to_skip = 0
        for restarts in itertools.count():
            try:
                batch = self._wait_for(itertools.islice(self._loader, to_skip, None))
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

    def close(self) -> None:
        """A read that is stuck is left behind. Its decoding processes end with this process."""
        if not self._is_reading:
            self._loader.close()
        self._wanted.put(None)

    def _wait_for(self, batches: Iterator[MicroBatch]) -> MicroBatch:
        self._is_reading, began = True, time.monotonic()
        self._wanted.put(batches)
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

    def _serve(self) -> None:
        while (batches := self._wanted.get()) is not None:
            try:
                self._results.put(next(batches))
            except BaseException as error:  # the boundary of the thread: `_wait_for` raises it again
                self._results.put(error)
        self._loader.close()  # if the trainer did not wait for the last read
