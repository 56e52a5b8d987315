"""Whether a request to S3 waits for the end of an outage. The clients of GCS and Azure do that by themselves.

A job has hours of work to lose, so it waits. A page, or a command that has not reached its store yet, fails at once.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

PATIENCE_S = 300.0
"""It outlasts a store's failover or the restart of a file server."""
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.5, 10.0

log = logging.getLogger("clipmill.job")
_jobs: list[bool] = []  # for each block of `waiting_for_stores`, whether it is a worker's


@contextmanager
def waiting_for_stores(*, is_worker: bool = False) -> Iterator[None]:
    """Let all threads wait during this block. A worker also waits for its first answer: its driver has had one."""
    _jobs.append(is_worker)
    try:
        yield
    finally:
        _jobs.remove(is_worker)


def work_for_a_job() -> None:
    """`waiting_for_stores` for the life of a worker's process."""
    _jobs.append(True)


async def outlasting[T](request: Callable[[], Awaitable[T]], is_outage: Callable[[Exception], bool], known: bool) -> T:
    """Send the request until it meets no outage. `known`: the store has answered this process before."""
    began, pause_s = time.monotonic(), _FIRST_PAUSE_S
    while True:
        try:
            return await request()
        except Exception as error:
            may_wait = bool(_jobs) if known else any(_jobs)
            if not (may_wait and is_outage(error)) or time.monotonic() - began > PATIENCE_S:
                raise
            if pause_s == _FIRST_PAUSE_S:
                log.warning("the store does not answer (%s); trying again for up to %.0f s", error, PATIENCE_S)
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
