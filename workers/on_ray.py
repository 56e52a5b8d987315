"""A stage's object as a Ray actor, which the driver advances one step at a time."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pyarrow as pa
import ray

from workers import watchdog
from workers.child import why_not_started
from workers.wire import _blocks, messages


class Worker:
    """Because a reader makes its next segment only when it is asked to, the driver controls back-pressure."""

    def node(self) -> str:
        """Where it runs. An answer also shows that it is placed and alive."""
        return str(ray.get_runtime_context().get_node_id())

    def memory(self) -> int:
        """Bytes that another such actor would take: without libraries, mapped weights and the object store."""
        import psutil  # Ray brings it

        here, total = psutil.Process(), 0
        for process in (here, *here.children(recursive=True)):
            with suppress(psutil.Error):
                held = process.memory_info()
                total += held.rss - getattr(held, "shared", 0)
        return total

    def load(
        self, kind: type, arguments: tuple[Any, ...], limits: watchdog.Limits | None = None, name: str = ""
    ) -> str | None:
        """Create the stage's object, and with `limits` a watchdog of this name. Returns why that is not possible."""
        try:
            self._work = kind(*arguments)
        except Exception as error:  # a model that cannot be loaded
            return why_not_started(error)
        if limits is not None:
            watchdog.start(limits, name)
        return None

    @ray.method(num_returns=2)
    def step(self, block: pa.Table | None) -> tuple[tuple[list[Any], bool, bool], pa.Table | None]:
        """Begin with a block, or continue with the last one, up to the next segment or word of progress.

        Returns:
            Two objects, so that clips never pass through the driver: (the messages without clips, whether there is
            a segment, whether the block is finished), and the segment.
        """
        with watchdog.step():
            return self._step(block)

    def _step(self, block: pa.Table | None) -> tuple[tuple[list[Any], bool, bool], pa.Table | None]:
        if block is not None:
            found = self._work(block)
            self._single = isinstance(found, pa.Table)
            self._parts: Iterator[pa.Table] = iter(_blocks(found))
        said: list[Any] = []
        for part in self._parts:
            ((kind, uri, note, clips),) = messages(part)
            if clips is not None:
                return (said, True, self._single), part
            said.append((kind, uri, note))
            if kind == "progress" and not self._single:
                return (said, False, False), None
        return (said, False, True), None
