"""A large job on several coordinators: Ray actors that each dispatch to their own fraction of the workers.

    driver --batches of sources--> coordinator --> workers --> media/, clips/
           <--batches of rows-----

The driver alone commits, so the dataset is that of a single job. It pays for a batch what a coordinator pays for a
source. A coordinator holds nothing that is committed: if it dies, so do its workers, and its sources start again.
"""

import threading
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, NamedTuple
from uuid import uuid4

import pyarrow as pa
import ray
from ray.exceptions import RayError, RayTaskError

from curation.cluster.health_record import HealthRecord, Scope, Verdict
from curation.cluster.view import live_nodes, pinned_to, this_node
from curation.dataset.schema import SOURCES
from curation.storage.attempts import ACTORS, Attempt, begin, revoke_runs, shared_claim
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset
from pipelines.errors import JobFailed
from pipelines.inputs.survey import Pending
from pipelines.job._source_flow import Row, SourceFlow
from pipelines.job.cluster.membership import Grant, Membership
from pipelines.job.execution.division import joint_claim, part_of
from pipelines.job.execution.executor import stream
from pipelines.job.execution.outage import Outage, while_scores_succeed
from pipelines.job.execution.workplace import StartExecutor
from pipelines.job.resources.share import Claim
from pipelines.job.status.live import Progress
from pipelines.job.status.metrics import Metrics
from pipelines.report.usage import Usage, side_by_side
from pipelines.spec.sections import Resources
from pipelines.store.commit import Collector, Committer

_ANSWER_S = 2.0  # how old the job's progress is at most, and the finished work that a coordinator's death costs
_AHEAD = 3  # a coordinator's backlog, in answers: enough never to run dry, and little to wait for at the end
_LEAST_BACKLOG, _MOST_BACKLOG = 2, 30_000
_DEATHS = 3  # of one coordinator, without a finished source in between
_COUNTED = ["source_uri", "duration_s", "status", "clips"]


class _Answer(NamedTuple):
    """`rows`: of the sources finished since the last answer. `wanted`: how many more sources it asks for."""

    rows: pa.Table
    warnings: list[str]
    wanted: int
    is_done: bool
    error: Exception | None
    usage: Usage
    claim: Claim | None
    verdicts: Mapping[Scope, Verdict]


class Coordinator:
    """The actor. A thread runs the executor, and `exchange` feeds it."""

    def __init__(self, start: StartExecutor, resources: Resources, output: str, attempt: Attempt) -> None:
        begin(attempt)
        self._changed = threading.Condition()
        self._backlog: deque[Pending] = deque()
        self._rows: list[Row] = []
        self._warnings: dict[str, None] = {}
        self._low = 0  # at this backlog the driver is answered at once
        self._has_last = self._is_done = False
        self._error: Exception | None = None
        self._executor: Any = None
        self._grant = Grant()  # the first comes with the first sources
        self._claim: Claim | None = None
        self._health = HealthRecord()  # a replica of the driver's
        self._drivers_verdicts: Mapping[Scope, Verdict] = {}
        threading.Thread(target=self._run, args=(start, resources, output), daemon=True).start()

    def exchange(
        self, sources: list[Pending], is_last: bool, grant: Grant, verdicts: Mapping[Scope, Verdict]
    ) -> _Answer:
        """Take more sources, and answer when the backlog runs low or some time has passed."""
        with self._changed:
            self._backlog.extend(sources)
            self._grant, self._drivers_verdicts = grant, verdicts
            before = len(self._backlog)
            self._has_last, self._low = is_last, -1 if is_last else before // _AHEAD
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._is_done or len(self._backlog) <= self._low, _ANSWER_S)
            left = len(self._backlog)
            wanted = min(_MOST_BACKLOG, max(_LEAST_BACKLOG, _AHEAD * (before - left))) - left
            rows, warnings, is_done = self._rows, list(self._warnings), self._is_done
            self._rows = []
        usage = Usage() if self._executor is None else self._executor.usage
        table = pa.Table.from_pylist(rows, SOURCES)
        return _Answer(
            table, warnings, max(0, wanted), is_done, self._error, usage, self._claim, self._health.verdicts()
        )

    def _negotiate(self, claim: Claim) -> Grant:
        self._claim = claim
        self._health.findings.update(self._grant.findings or {})
        self._health.adopt(self._drivers_verdicts)
        return self._grant._replace(health=self._health)

    def _sources(self) -> Iterator[Pending]:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._backlog or self._has_last)
                if not self._backlog:
                    return
                source = self._backlog.popleft()
                if len(self._backlog) <= self._low:
                    self._changed.notify_all()
            yield source

    def _run(self, start: StartExecutor, resources: Resources, output: str) -> None:
        try:
            flow = SourceFlow(resources, output, Collector(), Progress())
            metrics = Metrics(Dataset(output), None)
            with closing(start(metrics.stage_state)) as executor:
                self._executor = executor
                self._executor.negotiate = self._negotiate
                events = stream(executor, flow.items(self._sources()), resources.attempts)
                for event in while_scores_succeed(events, resources):
                    row = flow.take(event, metrics)
                    with self._changed:
                        self._warnings.update(dict.fromkeys(event.note.get("warnings", ())))
                        if row is not None:
                            self._rows.append(row)
        except Exception as error:  # the driver raises it, as if it had run the executor itself
            self._error = error
        with self._changed:
            self._is_done = True
            self._changed.notify_all()


@dataclass(eq=False)
class _Share:
    """One coordinator as the driver knows it. `held`: the sources that it was given and has not finished.

    `usage` includes `earlier`, that of its predecessors that died.
    """

    start: StartExecutor
    handle: Any = None
    node: str | None = None
    run_kind: str = ACTORS
    held: dict[str, Pending] = field(default_factory=dict)
    has_last: bool = False
    deaths: int = 0
    is_done: bool = False
    claim: Claim | None = None
    usage: Usage = field(default_factory=Usage)
    earlier: Usage = field(default_factory=Usage)


class Coordinators:
    """The driver's side. Ray must be connected."""

    def __init__(
        self,
        starts: Sequence[StartExecutor],
        resources: Resources,
        output: str,
        progress: Progress,
        membership: Membership,
    ) -> None:
        self._membership = membership
        self._shares = [_Share(start) for start in starts]
        self._resources, self._output, self._progress = resources, output, progress
        # It reserves no CPU, since the workers have them all.
        self._actor = ray.remote(num_cpus=0, enable_task_events=False)(Coordinator)
        self._asked: dict[Any, _Share] = {}  # by the answer that is awaited
        self._again: deque[Pending] = deque()  # of coordinators that died
        self._new: Iterator[Pending] = iter(())

    def run(self, sources: Iterator[Pending], committer: Committer, outage: Outage, show: Callable[[], None]) -> None:
        """Curate and commit the sources. Raises Refused or JobFailed."""
        self._new, self._outage = sources, outage
        self._progress.usage.follow(lambda: side_by_side(share.usage for share in self._shares))
        self._membership.wait_for_checks()
        try:
            for share in self._shares:
                self._start(share)
            while self._asked:
                for ready in ray.wait(list(self._asked), timeout=_ANSWER_S)[0]:
                    self._take(self._asked.pop(ready), ready, committer)
                show()
        finally:
            for share in self._shares:
                if share.handle is not None:
                    ray.kill(share.handle)  # and with it its workers
            revoke_runs(Storage(self._output), ACTORS)

    def _start(self, share: _Share) -> None:
        share.node, share.run_kind = self._node_for(share), f"{ACTORS}-{uuid4().hex[:8]}"
        actor = self._actor.options(**pinned_to(share.node))
        share.handle, share.has_last = actor.remote(share.start, self._resources, self._output, shared_claim()), False
        self._ask(share, _LEAST_BACKLOG)

    def _node_for(self, share: _Share) -> str:
        """Choose the healthy node with the fewest coordinators, so that the loss of a node takes few of them."""
        known = self._membership.nodes
        usable = {node.id for node in live_nodes()} - self._membership.unfit()
        avoided = {*self._membership.health.suspects(), share.node}  # where it has just died
        placed = Counter(each.node for each in self._shares if not each.is_done)
        candidates = [node for node in known if node.id in usable]
        if not candidates:
            return this_node()
        # An autoscaler cannot give back a node that has a coordinator, and those with GPUs cost the most.
        return min(candidates, key=lambda node: (node.id in avoided, placed[node.id], node.gpus)).id

    def _ask(self, share: _Share, wanted: int) -> None:
        sources = []
        if not share.has_last:
            sources = [self._again.popleft() for _ in range(min(wanted, len(self._again)))]
            new = list(islice(self._new, wanted - len(sources)))
            self._progress.later -= len(new)
            self._progress.waiting.update((source.uri, None) for source in new)
            sources += new
            share.has_last = len(sources) < wanted
            share.held.update((source.uri, source) for source in sources)
        verdicts = self._membership.health.verdicts()
        self._asked[share.handle.exchange.remote(sources, share.has_last, self._grant_of(share), verdicts)] = share

    def _grant_of(self, share: _Share) -> Grant:
        """The job's share is divided equally among the coordinators that still run."""
        running = [each for each in self._shares if not each.is_done]
        grant = self._membership.negotiate(joint_claim([each.claim for each in running]))
        its_part = part_of(grant.share, running.index(share), len(running))
        return grant._replace(share=its_part, health=None, run_kind=share.run_kind)

    def _take(self, share: _Share, ready: Any, committer: Committer) -> None:
        try:
            answer: _Answer = ray.get(ready)
        except RayTaskError as error:
            raise error.cause from None
        except RayError as error:
            self._restart(share, error)
            return
        self._progress.warn(answer.warnings)
        self._membership.health.adopt(answer.verdicts)
        share.usage, share.claim, share.is_done = answer.usage.after(share.earlier), answer.claim, answer.is_done
        if len(answer.rows):
            share.deaths = 0
            rows = committer.add_all(answer.rows)
            for uri, duration_s, status, clips in zip(*rows.select(_COUNTED).to_pydict().values(), strict=True):
                self._progress.count_video(uri, share.held.pop(uri).size, duration_s, status)
                self._progress.clips += clips or 0
            for row in rows.select(Outage.COLUMNS).to_pylist():
                self._outage.note(row)
        if answer.error is not None:
            raise answer.error
        if not answer.is_done:
            self._ask(share, answer.wanted)

    def _restart(self, share: _Share, error: RayError) -> None:
        share.deaths += 1
        if share.deaths >= _DEATHS:
            why = str(error).strip().splitlines()[-1][:300]
            raise JobFailed(f"a coordinator died {_DEATHS} times without finishing a video; is memory short? ({why})")
        ray.kill(share.handle)  # it may be alive behind a broken connection
        revoke_runs(Storage(self._output), share.run_kind)
        self._progress.warn(["a coordinator died and was restarted; its unfinished videos start again"])
        self._again.extend(share.held.values())
        share.held, share.earlier = {}, share.usage
        self._start(share)
