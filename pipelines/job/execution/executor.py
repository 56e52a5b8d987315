"""The one way to run stages: an executor takes items through them, and `stream` feeds it and retries.

    reader -> [scoring stages] -> writer -> driver

An item is a source for `curate` and a few stored clips for `score`. Workers live as long as the job, and the next item
starts as soon as there is room, so nothing waits for the slowest one.
"""

import json
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Literal, NamedTuple, Protocol, get_args

import pyarrow as pa

from curation.dataset.steps import set_idle
from curation.scoring.prefetch import SERVER_BATCHES
from curation.storage.storage import Storage
from curation.watchdog import Limits
from pipelines.errors import JobFailed
from pipelines.job.resources.demands import Pool

# ----------------------------------------------------------------------------------------------------------------------
# The driver's part in a long video whose steps several workers share (see `curation.dataset.steps`).
#
# A worker that hands steps over ends its item. Each step becomes an item, and after the last one the video's own item
# runs again, up to the next handover or to its report. The caller of `stream` sees none of this but the progress.


@dataclass
class LongVideo:
    """One that is under way.

    Attributes:
        handover: the note of its worker, until that worker's item has ended.
        open_steps: names of its steps' items that have not ended.
        failure: the outcome of a step that failed for good.
    """

    uri: str
    block: pa.Table
    handover: dict[str, Any] | None = None
    open_steps: set[str] = field(default_factory=set)
    failure: str | None = None
    _asked: dict[str, Any] = field(default_factory=lambda: {"handed_over": []})
    _finished: dict[str, float] = field(default_factory=dict)
    _fraction: float = 0.0
    _segments: set[int] = field(default_factory=set)

    def steps(self) -> Iterator[tuple[str, pa.Table]]:
        """The items of the steps that were handed over."""
        note, self.handover = self.handover or {}, None
        self._asked = {"source": note["source"], "handed_over": [*self._asked["handed_over"], *note["steps"]]}
        for step in note["steps"]:
            self.open_steps.add(name := f"{self.uri} ({step})")
            yield name, self._with({**self._asked, "only": step, "item": name})

    def rest(self) -> pa.Table:
        """The block of the video's own item after its steps."""
        return self._with(self._asked)

    def progress(self, note: dict[str, Any]) -> dict[str, Any]:
        """The note of a `progress` event, from a worker's message about finished steps."""
        self._finished.update(note["fractions"])
        self._fraction = max(self._fraction, min(1.0, round(sum(self._finished.values()), 9)))
        return {"fraction": self._fraction, "duration_s": note["duration_s"]}

    def is_new(self, receipt: dict[str, Any]) -> bool:
        """A worker also repeats the receipts of the steps that were finished before."""
        known = receipt["index"] in self._segments
        self._segments.add(receipt["index"])
        return not known

    def _with(self, asked: dict[str, Any]) -> pa.Table:
        return self.block.append_column("steps", pa.array([json.dumps(asked)]))


def tell_workers(block: pa.Table, *, idle: bool) -> None:
    """Say whether workers are idle, in the dataset that this block of a source names."""
    if "dataset" in block.column_names:
        with suppress(OSError):  # the writer reports a dataset that takes nothing
            set_idle(Storage(block["dataset"][0].as_py()), idle)


# ----------------------------------------------------------------------------------------------------------------------

Outcome = Literal["done", "crashed", "out_of_memory", "timeout", "moved"]
"""How an item ends. `moved`: it starts again through no fault of its own, which does not count as an attempt."""
_DIED = ("crashed", "out_of_memory")  # an earlier item may be to blame, so the item is tried again in a new worker
BATCH_BYTES = 256 << 20
"""The segments of one batch, with the frames that travel along, unless a single one is larger."""


@dataclass(frozen=True)
class Stage:
    """Equal workers, each of which is `actor(*arguments)`.

    Attributes:
        balanced: their number follows the measured cost.
        limits: a worker that breaks them is killed.
        key: of its resources in the spec.
        batch: the clips that a worker takes at once, from any items.
        wait_s: how long a segment may wait for its batch to fill.
        prefetch_threads: prepare a worker's next batch while its GPU or server has the current one.
        on_cpus: the same stage, for the case that it fits on no GPU.
        weights: of its models, which a node must have or download.
        asks_server: its model is behind a chat server.
        servers: if its actors follow the servers' throughput, the number of their addresses; else 0.
    """

    name: str
    actor: type
    arguments: tuple[Any, ...]
    pool: Pool
    balanced: bool = False
    limits: Limits | None = None
    key: str = ""
    batch: int = 1
    wait_s: float = 0.0
    prefetch_threads: int = 0
    on_cpus: Stage | None = None
    weights: tuple[Any, ...] = ()
    asks_server: bool = False
    servers: int = 0

    @property
    def batches_held(self) -> int:
        """By one worker. It prepares a second one, and has the requests of further ones under way."""
        if self.asks_server:
            return SERVER_BATCHES
        return 2 if self.prefetch_threads else 1

    @property
    def uses_gpus(self) -> bool:
        """Whether its workers get GPUs, from the allocator or from Ray."""
        return self.pool.footprint is not None

    @property
    def takes_batches(self) -> bool:
        """Whether its workers are `workers.on_ray.BatchWorker`."""
        return self.batch > 1 or self.prefetch_threads > 0 or self.pool.footprint is not None


class Event(NamedTuple):
    """A message of `workers.wire` without clips, a `warning`, or an item's `Outcome` after its last message."""

    kind: str
    item: str
    note: dict[str, Any]


class Executor(Protocol):
    """Runs stages, in local processes or on Ray.

    Attributes:
        capacity: how many items it could read at once.
    """

    capacity: int

    def expect(self, items: int) -> None:
        """There will be so many more items than it was made for."""

    def has_room(self) -> bool:
        """Whether it takes another item now."""

    def submit(self, item: str, block: pa.Table) -> None:
        """Start on an item, given its name and the reader's input."""

    def wait(self) -> Iterable[Event]:
        """What has happened since the last call; waits a while if nothing has.

        Raises:
            pipelines.errors.Refused: a stage cannot start.
        """

    def close(self) -> None:
        """End all workers."""


@dataclass(frozen=True, eq=False)
class _Item:
    name: str
    block: pa.Table
    crashes: int = 0
    step_of: LongVideo | None = None


def stream(executor: Executor, items: Iterable[tuple[str, pa.Table]], attempts: int) -> Iterator[Event]:
    """Take the items through the stages. Each ends with `done` or `timeout`, or after so many attempts with `crashed`
    or `out_of_memory`.

    An item whose worker died is tried again last, when what crowded it out of memory has probably finished. The event
    `retry` says that its messages so far are void. A long video has `progress` events, with the `fraction` that is
    finished and its `duration_s`, and is shared among the workers once some have nothing else to do. In a local
    process, a shorter one has `position` events with the same note.

    Raises:
        JobFailed: the writer cannot write.
    """
    return _Stream(executor, items, attempts).events()


class _Stream:
    def __init__(self, executor: Executor, items: Iterable[tuple[str, pa.Table]], attempts: int) -> None:
        self._executor, self._attempts = executor, attempts
        self._new = (_Item(*each) for each in items)
        self._first: deque[_Item] = deque()  # of the long videos that are under way, and items that were moved
        self._again: deque[_Item] = deque()
        self._running: dict[str, _Item] = {}
        self._long: dict[str, LongVideo] = {}

    def events(self) -> Iterator[Event]:
        if (upcoming := next(self._new, None)) is None:
            return
        any_block, idle = upcoming.block, False
        tell_workers(any_block, idle=False)
        while upcoming or self._first or self._again or self._running:
            while (upcoming or self._first or self._again) and self._executor.has_room():
                item = self._first.popleft() if self._first else upcoming or self._again.popleft()
                self._running[item.name] = item
                self._executor.submit(item.name, item.block)
                if item is upcoming:
                    upcoming = next(self._new, None)
            if not (idle or upcoming) and len(self._running) + len(self._again) < self._executor.capacity:
                tell_workers(any_block, idle=(idle := True))
            for event in self._executor.wait():
                if event.kind == "abort":
                    raise JobFailed(event.note["message"])
                yield from self._ended(event) if event.kind in get_args(Outcome) else self._said(event)

    def _said(self, event: Event) -> Iterator[Event]:
        kind, uri, note = event
        if uri not in self._long and (kind in ("progress", "handover") or "steps" in note):
            self._long[uri] = LongVideo(uri, self._running[uri].block)
        if kind == "handover":
            self._long[uri].handover = note
        elif kind == "progress":
            yield Event(kind, uri, self._long[uri].progress(note))
        elif kind != "receipt" or uri not in self._long or self._long[uri].is_new(note):
            yield event

    def _ended(self, event: Event) -> Iterator[Event]:
        item = self._running.pop(event.item)
        crashes = item.crashes + (event.kind in _DIED)
        if event.kind in (*_DIED, "moved") and crashes < self._attempts:
            if item.name in self._long:  # what it has stored stands
                self._long[item.name].handover = None
            (self._first if event.kind == "moved" else self._again).append(replace(item, crashes=crashes))
            if item.step_of is None and item.name not in self._long:
                yield event._replace(kind="retry")
        elif (video := item.step_of) is not None:
            yield from self._step_ended(video, event)
        elif event.kind == "done" and (video := self._long.get(item.name)) and video.handover:
            steps = [_Item(name, block, step_of=video) for name, block in video.steps()]
            self._first += steps
            self._executor.expect(len(steps) + 1)
        else:
            self._long.pop(item.name, None)
            yield event

    def _step_ended(self, video: LongVideo, event: Event) -> Iterator[Event]:
        video.open_steps.remove(event.item)
        if event.kind != "done":
            video.failure = event.kind
            for waiting in (self._first, self._again):
                for item in [each for each in waiting if each.step_of is video]:
                    waiting.remove(item)
                    video.open_steps.remove(item.name)
        if video.open_steps:
            return
        if video.failure is None:
            self._first.append(_Item(video.uri, video.rest()))
        else:
            del self._long[video.uri]
            yield Event(video.failure, video.uri, event.note)
