"""All stages of a job in one process: what the local executor runs."""

from collections.abc import Iterator, Sequence
from typing import Any

import pyarrow as pa

from workers import watchdog
from workers.child import main as main
from workers.wire import Kind, _blocks, messages


class StageChain:
    """Takes a block through the stages, and yields the messages that come out of the last."""

    def __init__(
        self, stages: Sequence[tuple[Any, tuple[Any, ...]]], limits: watchdog.Limits | None = None, name: str = ""
    ) -> None:
        """With `limits`, this process gets a watchdog of this name."""
        self._first, *self._others = [actor(*arguments) for actor, arguments in stages]
        if limits is not None:
            watchdog.start(limits, name)

    def __call__(self, block: pa.Table) -> Iterator[tuple[Kind, str, dict[str, Any]]]:
        with watchdog.step():
            parts = _blocks(self._first(block))
        for part in watchdog.steps(parts):
            for stage in self._others:
                with watchdog.step():
                    part = pa.concat_tables(_blocks(stage(part)))
            for kind, uri, note, _ in messages(part):
                yield kind, uri, note
