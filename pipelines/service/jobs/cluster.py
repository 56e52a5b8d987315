"""The cluster as the Jobs page shows it: its nodes, what is busy on them, and those that a job has set aside."""

import threading
import time
from concurrent.futures import Future
from contextlib import suppress

from pydantic import BaseModel, Field

from curation.url_secrets import public
from pipelines.job.cluster.ray_jobs import NodeLoad, RayJobs, RayUnreachable
from pipelines.job.status.live import read_live
from pipelines.service.jobs.manager import Jobs

_FRESH_S = 3.0  # Ray's answer grows with the cluster, so all open pages share one


class SetAside(BaseModel):
    """A node that gets no work of some stage from a running job."""

    node: str
    job: str
    reason: str


class Cluster(BaseModel):
    """The cluster's live nodes."""

    message: str | None = Field(default=None, description="Why Ray does not answer; null when it does.")
    dashboard: str | None = Field(default=None, description="Ray's dashboard, as the service reaches it.")
    nodes: list[NodeLoad] = []
    set_aside: list[SetAside] = []


class ClusterView:
    """Asks Ray at most every few seconds."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._lock = threading.Lock()
        self._last = Cluster(message="Ray has not answered yet")
        self._stale_at = 0.0

    def now(self) -> Cluster:
        """While one request waits for Ray, the others get the last answer, so that a hanging Ray holds one thread."""
        if time.monotonic() >= self._stale_at and self._lock.acquire(blocking=False):
            try:
                self._last = self._ask()
                self._stale_at = time.monotonic() + _FRESH_S
            finally:
                self._lock.release()
        return self._last

    def _ask(self) -> Cluster:
        ray = self._jobs.ray
        try:
            return Cluster(nodes=list(ray.node_loads()), dashboard=public(ray.dashboard()), set_aside=self._set_aside())
        except RayUnreachable as error:
            return Cluster(message=public(str(error)))

    def _set_aside(self) -> list[SetAside]:
        found = []
        for job in (each.record.id for each in self._jobs.list() if each.state == "running"):
            with suppress(OSError):  # the job's own entry says that its store is away
                live = read_live(self._jobs.storage(job))
                for node in live.usage.nodes if live and live.usage else ():
                    found += [SetAside(node=node.name, job=job, reason=reason) for reason in node.set_aside]
        return found


# ----------------------------------------------------------------------------------------------------------------------
# Whether the cluster answers, said in time: who asks for our health gives up after a few seconds.

PATIENCE_S = 3.0


class Pulse:
    """Asks Ray one question at a time; a cluster that hangs gets no second one before it has answered the first."""

    def __init__(self, ray: RayJobs) -> None:
        self._ray = ray
        self._lock = threading.Lock()
        self._asked: Future[str | None] | None = None

    def fault(self) -> str | None:
        """What is wrong with the cluster, for a person; None when it answers."""
        with self._lock:
            if self._asked is None or self._asked.done():
                self._asked = Future()
                threading.Thread(target=self._ask, args=(self._asked,), name="clipmill-pulse", daemon=True).start()
            asked = self._asked
        try:
            return asked.result(PATIENCE_S)
        except TimeoutError:
            return f"Ray at {self._ray.address}: its dashboard has not answered for {PATIENCE_S:g} s"

    def _ask(self, asked: Future[str | None]) -> None:
        try:
            self._ray.cpus_and_gpus()
        except RayUnreachable as error:
            asked.set_result(str(error))
        except BaseException as error:
            asked.set_exception(error)
        else:
            asked.set_result(None)
