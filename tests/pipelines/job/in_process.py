"""Jobs in the process of the test: the same actors, one after the other, without Ray between them.

On Ray a job costs a handful of processes that import it first, so what is not about those is tested here.
"""

import pickle
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

from curation.cluster import connection
from pipelines.job.execution.executor import Event
from pipelines.job.execution.workplace import Workplace
from pipelines.job.resources.demands import asked_pools
from workers.process import StageChain
from workers.scoring import ScorerActor
from workers.wire import messages, unpack


class InProcess:
    """An executor. Remembers whose scores it has stored; dies of what it is told to.

    Jobs with the same models share what has loaded them.
    """

    capacity = 1

    def __init__(self) -> None:
        self.stored: list[str] = []
        self._actors: list[tuple[Any, Any]] = []
        self.deadly: Callable[[str], bool] = lambda name: False

    def start(self, spec, work):
        stages = work.stages(spec, asked_pools(spec, work.tasks))
        self._chain, self._item = (
            StageChain([(partial(self._actor, each.actor), each.arguments) for each in stages]),
            None,
        )
        return self

    def has_room(self):
        return self._item is None

    def submit(self, item, block):
        self._item = item, block

    def wait(self):
        (item, block), self._item = self._item, None
        if self.deadly(item):
            yield Event("crashed", item, {})
            return
        for answer in self._chain(block):
            if "clips" in block.column_names:
                self.stored += [clip.row["clip_id"] for clip in unpack("", 0, messages(block)[0][3]).clips]
            yield Event(*answer)
        yield Event("done", item, {})

    def close(self):
        self._chain = None

    def _actor(self, kind: type, *arguments: Any) -> Any:
        for made_with, actor in self._actors:
            if made_with == arguments:
                return actor
        actor = kind(*pickle.loads(pickle.dumps(arguments)))  # as they get to their processes
        self._actors += [(arguments, actor)] * (kind is ScorerActor)
        return actor


@contextmanager
def in_process() -> Iterator[InProcess]:
    """While the block runs, jobs are done by this process."""
    here = InProcess()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(connection, "is_chosen", lambda address: False)
        patch.setattr(connection, "local_cpus", lambda: 8)
        patch.setattr(Workplace, "_executor", lambda place, work, *_: here.start(place._spec, work))
        yield here
