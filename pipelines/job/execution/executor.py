"""The one way to run stages: an executor takes items through them, and `stream` feeds it and retries.

    reader -> [scoring stages] -> writer -> driver

An item is a source for `curate` and a few stored clips for `score`. Workers live as long as the job, and the next item
starts as soon as there is room, so nothing waits for the slowest one.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, Protocol

import pyarrow as pa

from pipelines.job.errors import JobFailed
from pipelines.job.execution.pools import Pool

Outcome = Literal["done", "crashed", "timeout", "moved"]
"""How an item ends. `moved`: its worker had to make room, which does not count as an attempt."""


@dataclass(frozen=True)
class Stage:
    """Equal workers, each of which is `actor(*arguments)`. `balanced`: their number follows the measured cost."""

    name: str
    actor: type
    arguments: tuple[Any, ...]
    pool: Pool
    balanced: bool = False


class Event(NamedTuple):
    """A message of `workers.wire` without clips, a `warning`, or an item's `Outcome` after its last message."""

    kind: str
    item: str
    note: dict[str, Any]


class Executor(Protocol):
    """Runs stages, in local processes or on Ray."""

    def has_room(self) -> bool:
        """Whether it takes another item now."""

    def submit(self, item: str, block: pa.Table) -> None:
        """Start on an item, given its name and the reader's input."""

    def wait(self) -> Iterable[Event]:
        """What has happened since the last call; waits a while if nothing has.

        Raises:
            pipelines.job.errors.Refused: a stage cannot start.
        """

    def close(self) -> None:
        """End all workers."""


def stream(executor: Executor, items: Iterable[tuple[str, pa.Table]], attempts: int) -> Iterator[Event]:
    """Take the items through the stages. Each ends with `done`, `timeout`, or `crashed` after so many attempts.

    An item whose worker died is tried again last, when what crowded it out of memory has probably finished. The event
    `retry` says that its messages so far are void.

    Raises:
        JobFailed: the writer cannot write.
    """
    new = ((item, block, 0) for item, block in items)
    again: deque[tuple[str, pa.Table, int]] = deque()
    running: dict[str, tuple[pa.Table, int]] = {}
    upcoming = next(new, None)
    while upcoming or again or running:
        while (upcoming or again) and executor.has_room():
            item, block, crashes = upcoming or again.popleft()
            running[item] = block, crashes
            executor.submit(item, block)
            upcoming = next(new, None)
        for event in executor.wait():
            if event.kind == "abort":
                raise JobFailed(event.note["message"])
            if event.kind in ("done", "timeout"):
                del running[event.item]
            elif event.kind in ("crashed", "moved"):
                block, crashes = running.pop(event.item)
                crashes += event.kind == "crashed"
                if crashes < attempts:
                    again.append((event.item, block, crashes))
                    event = event._replace(kind="retry")
            yield event
