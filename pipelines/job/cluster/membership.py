"""A job's standing in its cluster: its share, and the health of the nodes.

A thread of the driver keeps both up to date, for the job's actors, its coordinators and its tasks alike.
"""

import json
import math
import os
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from typing import NamedTuple, Self

from ray.exceptions import RayError, RayTaskError
from ray.experimental import internal_kv as store
from ray.util import placement_group_table

from curation.cluster.health_record import HealthRecord
from curation.cluster.nodes import Finding, RayNode
from curation.cluster.view import ask_node, live_nodes, this_node
from curation.storage.attempts import ACTORS
from curation.storage.storage import Storage
from curation.url_secrets import without_secrets
from pipelines.job.resources.groups import Group, divide
from pipelines.job.resources.share import Claim, Need, Share
from workers.node_check import Needs, check_node, code_digest, container_of, input_problem, marked
from workers.tasks import Trust, health_of_tasks

ANSWER_S = 120.0
"""That a node has for its check. A mount that hangs never answers."""
NO_ANSWER = Finding(f"has not answered its check in {ANSWER_S:g} s; does one of its mounts hang?")
_EVERY_S = 2.0
_ACTIVE_S = 10.0  # after it last ran a task, a job's driver is taken to work alone
_USUAL_CHECK_S = 30.0  # a node that hangs must not delay the job for all of `ANSWER_S`
_AGAIN_S = 60.0  # then a node that has failed is checked again
_CLOCK_S = 120.0  # S3 refuses requests from 15 minutes on


class Grant(NamedTuple):
    """What an executor may use.

    Attributes:
        findings: by node, the result of its check. A node that is not among them must wait; None: nodes need no check.
        markers: by which a worker recognises the dataset.
        driver: the node whose input files are the right ones.
        health: the job's record, which the executor reads and adds to.
        run_kind: of the executor's `curation.storage.attempts.Run`, by which the driver can revoke it.
        cleared: the nodes that it leaves to a training run.
    """

    share: Share = Share()
    findings: Mapping[str, Finding] | None = None
    markers: tuple[str, ...] = ()
    driver: str | None = None
    health: HealthRecord | None = None
    run_kind: str = ACTORS
    cleared: frozenset[str] = frozenset()


class Membership(ExitStack):
    """It lasts as long as its `with` block. Ray must be connected.

    Args:
        storage: the job's dataset; None on a Ray of the job's own, whose one node needs no check.
        warn: is told of each bad node once, from any thread.
        cpus: the most that the job may use.
        inputs: some of the job's videos.
        prefix: of the name of the dataset's marker.
    """

    def __init__(
        self,
        storage: Storage | None,
        warn: Callable[[str], None],
        cpus: float | None = None,
        inputs: Iterable[str] = (),
        prefix: str = ".run-",
    ) -> None:
        super().__init__()
        self._storage, self._warn, self._limit = storage, warn, cpus or math.inf
        self._inputs, self._prefix = inputs, prefix
        self._claims, self._lock, self._over = Claims(), threading.RLock(), threading.Event()
        self._claim, self._idle_from = Claim(), time.monotonic() + _ACTIVE_S
        self._task_health = health_of_tasks(self._warn_once)
        self.health = self._task_health.record
        self._asked_at: dict[str, float] = {}
        self._warned: set[str] = set()
        self._share, self._driver = Share(), this_node()
        self._cleared: frozenset[str] = frozenset()
        self.nodes: list[RayNode] = []
        self._needs = Needs("")

    def __enter__(self) -> Self:
        if self._storage is not None:
            sample = map(container_of, self._inputs)
            readable = [uri for uri in sample if not uri.lower().startswith("http") and not input_problem(uri)]
            self._needs = Needs(code_digest(), self.enter_context(marked(self._storage, self._prefix)), readable)
        self._refresh()
        self._checks_due_at = time.monotonic() + _USUAL_CHECK_S
        thread = threading.Thread(target=self._repeat, name="clipmill-membership", daemon=True)
        thread.start()
        self.callback(thread.join, _ACTIVE_S)
        self.callback(self._over.set)
        return self

    def negotiate(self, claim: Claim) -> Grant:
        """Announce what the job's stages need, and return what they may use now."""
        with self._lock:
            needs_more = claim.gpus.limit > self._claim.gpus.limit
            self._claim, self._idle_from = claim, math.inf
            if needs_more:  # so that the first GPUs are asked for at once
                self._refresh()
            findings = None if self._storage is None else dict(self.health.findings)
            markers = tuple(self._needs.markers)
            return Grant(self._share, findings, markers, self._driver, self.health, cleared=self._cleared)

    def task_cpus(self) -> float:
        """Announce that the job runs tasks, and return how many CPUs these may use now."""
        self._claim, self._idle_from = Claim(Need(1.0)), time.monotonic() + _ACTIVE_S
        return max(1.0, self._share.cpus)

    def trust(self) -> Trust:
        """Return what tasks need to keep off bad nodes."""
        return Trust(self.unfit, self._needs.markers, self._task_health)

    def wait_for_checks(self) -> None:
        """Give all nodes time to answer their check, so that work which stays is not all put on the quickest."""
        while self._storage is not None and time.monotonic() < self._checks_due_at:
            if all(node.id in self.health.findings for node in self.nodes):
                return
            time.sleep(0.1)

    def unfit(self) -> set[str]:
        """Return the nodes that cannot use the dataset, or are not checked yet. Waits until any other node has CPUs.

        Raises:
            OSError: all nodes with CPUs have failed their check.
        """
        while self._storage is not None:
            with self._lock:
                nodes, findings = self.nodes, dict(self.health.findings)
            problems = {name: each.anything or each.storing for name, each in findings.items()}
            unfit = [node for node in nodes if node.is_draining or problems.get(node.id, "not checked")]
            able = [node for node in nodes if node.cpus and not node.is_draining]
            if not able or any(node not in unfit for node in able):
                return {node.id for node in unfit}
            if all(node.id in findings for node in able):
                raise OSError(f"no node is fit: {able[0].host} {problems[able[0].id]}")
            time.sleep(0.1)
        return set()

    def _repeat(self) -> None:
        with suppress(RayError, OSError):  # of a Ray that has ended, which the job reports itself
            try:
                while not self._over.wait(_EVERY_S):
                    with suppress(RayError), self._lock:
                        self._refresh()
            finally:
                self._claims.withdraw()

    def _refresh(self) -> None:
        self.nodes = live_nodes()
        self.health.see(self.nodes)
        claim = self._claim if time.monotonic() < self._idle_from else Claim(Need(1.0, 1.0))
        claim = Claim(claim.cpus._replace(limit=self._limit), claim.gpus, os.environ.get("CLIPMILL_OWNER", ""))
        shares, self._cleared = divide(self._claims.exchange(claim), placement_groups(), self.nodes)
        self._share = shares[self._claims.key]
        for node in self.nodes if self._storage is not None else ():
            self._check(node)

    def _check(self, node: RayNode) -> None:
        finding, waited_s = self.health.findings.get(node.id), time.monotonic() - self._asked_at.get(node.id, -math.inf)
        if node.id not in self._asked_at or (finding and finding.problem and waited_s > _AGAIN_S):
            self._asked_at[node.id] = time.monotonic()
            answer = ask_node(node.id, check_node, self._needs).future()
            answer.add_done_callback(partial(self._checked, node, time.time()))
        elif finding is None and waited_s > ANSWER_S:
            self._note(node, NO_ANSWER)

    def _checked(self, node: RayNode, asked_at: float, answer: Future[Finding]) -> None:
        if self._over.is_set():  # the marker may have been removed before the node looked for it
            return
        try:
            finding, clock_problem = finding_of(answer, asked_at)
        except RayError:  # the node or its worker is lost; if it is still there, it is asked again
            self._asked_at.pop(node.id, None)
            return
        if clock_problem:
            self._warn_once(f"{node.host} {clock_problem}")
        self._note(node, finding)

    def _note(self, node: RayNode, finding: Finding) -> None:
        self.health.findings[node.id] = finding
        if finding.problem:
            work = "no work" if finding.anything else "only models to run" if finding.storing else "no videos to read"
            self._warn_once(f"{node.host} gets {work}: it {finding.problem}")

    def _warn_once(self, message: str) -> None:
        if message not in self._warned:
            self._warned.add(message)
            self._warn(without_secrets(message))


def finding_of(answer: Future[Finding], asked_at: float) -> tuple[Finding, str | None]:
    """Return the result of a check that has just ended, and what is wrong with the node's clock. Raises RayError."""
    try:
        finding = answer.result()
    except RayTaskError as error:
        why = str(error).strip().splitlines()[-1][:200]
        return Finding(f"runs another version of Clipmill, or none ({why}); install the driver's there"), None
    # Its clock was read between the question and now.
    off_s = 0 if finding.clock is None else max(finding.clock - time.time(), 0) + min(finding.clock - asked_at, 0)
    wrong = f"{abs(off_s) / 60:.0f} min {'ahead of' if off_s > 0 else 'behind'} the driver's"
    problem = f"has a clock that is {wrong}, which object stores refuse; synchronise it"
    return finding, problem if abs(off_s) > _CLOCK_S else None


# ----------------------------------------------------------------------------------------------------------------------
# The claims of the jobs on a cluster. They are kept in Ray's key-value store, so they need no service.

_NAMESPACE, _PREFIX = b"clipmill", "claim/"
_SILENT_S = 20.0  # then a claim is that of a driver that was killed. Should it be alive, it announces it again


class Claims:
    """One job's view of all claims. `key` names its own, and keys sort by the jobs' arrival."""

    def __init__(self) -> None:
        self.key = f"{_PREFIX}{time.time_ns():020d}-{uuid.uuid4().hex[:8]}"
        self._beats = count()
        self._heard: dict[str, tuple[bytes, float]] = {}  # each value, and when it was first seen on our own clock

    def exchange(self, claim: Claim) -> dict[str, Claim]:
        """Announce this job's claim, and return those of all running jobs in their order of arrival."""
        announced = json.dumps(
            {"beat": next(self._beats), "cpus": claim.cpus, "gpus": claim.gpus, "owner": claim.owner}
        )
        store._internal_kv_put(self.key, announced, namespace=_NAMESPACE)
        claims, heard = {self.key: claim}, {}
        for key in {each.decode() for each in store._internal_kv_list(_PREFIX, namespace=_NAMESPACE)} - {self.key}:
            if (value := store._internal_kv_get(key, namespace=_NAMESPACE)) is None:
                continue
            before, since = self._heard.get(key, (None, 0.0))
            heard[key] = value, since if value == before else time.monotonic()
            if time.monotonic() - heard[key][1] > _SILENT_S:
                store._internal_kv_del(key, namespace=_NAMESPACE)
            else:
                data = json.loads(value)
                claims[key] = Claim(Need(*data["cpus"]), Need(*data["gpus"]), data["owner"])
        self._heard = heard
        return dict(sorted(claims.items()))

    def withdraw(self) -> None:
        """Leave this job's share to the others."""
        store._internal_kv_del(self.key, namespace=_NAMESPACE)


def placement_groups() -> dict[str, Group]:
    """Return the groups that hold resources or wait for them, in the same order for every job."""
    groups = {}
    for name, group in sorted(placement_group_table().items()):
        bundles = list(group["bundles"].values())
        if group["state"] == "CREATED":
            groups[name] = Group(bundles, frozenset(group["bundles_to_node_id"].values()))
        elif group["state"] in ("PENDING", "RESCHEDULING"):
            groups[name] = Group(bundles)
    return groups
