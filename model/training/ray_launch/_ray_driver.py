"""Ray's driver: start the ranks with Ray Train, show their log, and start them again until the run has ended.

Each attempt is a Ray Train run of its own. Ray Train's retries cannot tell one error from another, never renew, and
cannot leave out a node.
"""

import io
import logging
import os
import secrets
import threading
import time
import traceback
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import contextmanager, redirect_stdout, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import ray
from pyarrow.fs import FSSpecHandler, PyFileSystem
from ray.train import FailureConfig, RunConfig, ScalingConfig, WorkerGroupError
from ray.train.torch import TorchTrainer
from ray.train.v2._internal.constants import ENV_VARS_TO_PROPAGATE
from torch._inductor.runtime.cache_dir_utils import default_cache_dir

from curation.cluster.view import has_unnoticed_loss, live_nodes, pinned_to, this_node
from curation.environment import in_environment
from curation.fetch.location import file_system
from curation.plural import plural
from curation.storage.storage import Storage
from model.data.faults import is_passing
from model.training._output import output_folder
from model.training.launch import failures
from model.training.launch.failures import Interrupted
from model.training.launch.history import FAULTS_OF_A_BAD_HOST, Fault, History, Position
from model.training.launch.network import HostUnreachable
from model.training.launch.signals import StopRequest
from model.training.output_lock import RUN_ID
from model.training.ray_launch._ray_backend import NodeAddressConfig, PermanentError, RankOrder, run_rank
from model.training.ray_launch._ray_mailbox import Arrival, Line, Link, Mailbox, Stopped
from model.training.ray_launch._ray_nodes import Placement, Room
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import render

log = logging.getLogger("clipmill.train")
_POLL_S = 0.3
_NODES_EVERY_S = 2.0
_SETTLED_S = 15.0  # nodes that come together cause one restart
_PATIENCE_FOR_MORE_S = 120  # for more than the least number of workers
_PATIENCE_FOR_LEAST_S = 24 * 3600
_START_TIMEOUT = "RAY_TRAIN_WORKER_GROUP_START_TIMEOUT_S"
_SAY_WAITING_S = 60.0
_PATIENCE_FOR_LOSS_S = 120.0
_RANK_OUTPUT = "/tmp/ray/session_latest/logs/worker-*-PID.out and .err"


@dataclass
class _RayAttempt:
    """What the driver knows of one attempt."""

    number: int
    placement: Placement
    ranks: dict[int, Arrival] = field(default_factory=dict)
    reached: Position = field(default_factory=Position)
    stop: StopRequest = field(default_factory=StopRequest)
    stopped: Stopped | None = None
    error: BaseException | None = None
    has_room_since: float | None = None

    @property
    def hosts(self) -> set[str]:
        return {rank.host for rank in self.ranks.values()}


class Driver:
    """Runs one launch on the Ray that is connected.

    Args:
        each: the resources of one rank.
        stop: the user's request.
        measures: see `ray_train`.
    """

    def __init__(
        self,
        config: TrainConfig,
        *,
        least: int,
        most: int,
        each: Mapping[str, float],
        retries: int,
        stop: StopRequest,
        measures: bool = False,
    ) -> None:
        self._measures = measures
        self._config, self._least, self._each, self._retries, self._stop = config, least, each, retries, stop
        self._room = Room(least, most, each)
        self._id = secrets.token_hex(8)
        self._launch = os.environ.get(RUN_ID) or self._id  # the service's, which restarts a driver that has died
        options = {"num_cpus": 0, "max_restarts": -1, "max_task_retries": -1} | pinned_to(this_node())
        self._mailbox = ray.remote(**options)(Mailbox).remote()
        self._outages = 0
        self._proven_hosts: set[str] = set()  # those of attempts that met no permanent error

    def run(self) -> None:
        """Return when the run is done.

        Raises:
            Interrupted: the user has stopped it.
            KeepsFailing: it has used up its restarts.
            Exception: a permanent one, as `run` raises it.
        """
        variables = forwarded_variables()
        if variables:
            log.info("the ranks get %s from this command", ", ".join(sorted(variables)))
        if variables or "GPU" in self._each:
            log.info("what NCCL and torch print is on each rank's node, by default in %s", _RANK_OUTPUT)
        number = 0
        while not self._stop.is_asked():
            number += 1
            self._room.see(live_nodes())
            attempt = _RayAttempt(number, self._room.placement())
            with _ray_log() as ray_said:
                self._follow(attempt)
            if attempt.error is not None:
                self._after_failure(attempt, ray_said.getvalue())
            elif attempt.stopped is None:
                return
            elif self._stop.is_asked():
                raise Interrupted(attempt.stopped.message)
            else:
                self._proven_hosts |= attempt.hosts
                log.warning("saved, and starting again: %s", attempt.stop.reason or "a rank got a signal")
        raise Interrupted("stopped between two attempts; run again to resume")

    def _follow(self, attempt: _RayAttempt) -> None:
        """Run an attempt to its end."""
        self._read_mail(attempt)
        fitting = self._start(attempt)
        began = looked = time.monotonic()
        has_said_waiting = False
        while not wait([fitting], _POLL_S).done:
            if self._stop.is_asked():
                attempt.stop.ask(self._stop.reason)
                if not attempt.ranks:
                    raise Interrupted("stopped before the ranks had started; run again to resume")
            if time.monotonic() - looked > _NODES_EVERY_S:
                self._look_at_nodes(attempt)
                looked = time.monotonic()
            is_late = not attempt.ranks and looked - began > _SAY_WAITING_S
            if is_late and not has_said_waiting and _is_any_group_pending():
                log.warning("waiting for %s", self._wanted(attempt.placement.workers))
                has_said_waiting = True
            self._read_mail(attempt)
        self._read_mail(attempt)
        if not (attempt.stopped and attempt.stopped.has_exited):
            attempt.error = fitting.exception()

    def _start(self, attempt: _RayAttempt) -> Future[None]:
        """In a thread, which leaves Ctrl-C to us."""
        fitting: Future[None] = Future()

        def fit() -> None:
            try:
                self._trainer(attempt).fit()
            except BaseException as error:  # the boundary of the thread
                fitting.set_exception(error)
            else:
                fitting.set_result(None)

        is_least = attempt.placement.workers == self._least
        os.environ[_START_TIMEOUT] = str(_PATIENCE_FOR_LEAST_S if is_least else _PATIENCE_FOR_MORE_S)
        os.environ.setdefault("RAY_TRAIN_ENABLE_PREEMPTION_WATCHER", "0")  # `_look_at_nodes` does that
        threading.Thread(target=fit, daemon=True).start()
        return fitting

    def _trainer(self, attempt: _RayAttempt) -> TorchTrainer:
        notes = output_folder(self._config.output) / "ray"
        fs, path = file_system(str(notes))
        # Through fsspec, as the run itself: Arrow's own S3 client has other settings for endpoint and credentials.
        store = None if isinstance(notes, Path) else PyFileSystem(FSSpecHandler(fs))
        has_gpus, avoided = "GPU" in self._each, ",".join(sorted(attempt.placement.avoided))
        link = Link(self._mailbox, attempt.number, log.getEffectiveLevel())
        order = RankOrder(render(self._config), not has_gpus, self._launch, self._retries, link, self._measures)
        return TorchTrainer(
            lambda: run_rank(order),
            torch_config=NodeAddressConfig(backend="gloo"),
            scaling_config=ScalingConfig(
                num_workers=attempt.placement.workers,
                use_gpu=has_gpus,
                resources_per_worker=dict(self._each),
                label_selector={"ray.io/node-id": f"!in({avoided})"} if avoided else None,
            ),
            run_config=RunConfig(
                name=self._name(attempt),
                storage_path=path,
                storage_filesystem=store,
                failure_config=FailureConfig(controller_failure_limit=0),
                worker_runtime_env={"env_vars": forwarded_variables()},
            ),
        )

    def _name(self, attempt: _RayAttempt) -> str:
        return f"{self._id}-{attempt.number}"

    def _read_mail(self, attempt: _RayAttempt) -> None:
        for letter in ray.get(self._mailbox.exchange.remote(attempt.number, attempt.stop.reason)):
            if isinstance(letter, Line):
                log.log(letter.level, "%s", letter.text)
            elif isinstance(letter, Arrival):
                attempt.ranks[letter.rank] = letter
            elif isinstance(letter, Position):
                attempt.reached = letter
            else:
                attempt.stopped = letter

    def _look_at_nodes(self, attempt: _RayAttempt) -> None:
        """Ask the ranks to save and stop before one of their nodes ends, and when there is room for more."""
        self._room.see(live_nodes())
        for rank in attempt.ranks.values():
            if self._room.is_draining(rank.node):
                attempt.stop.ask(f"{rank.host} is about to be shut down")
        possible = self._room.placement().workers
        if attempt.reached.step and not attempt.stop.is_asked():  # or else what is free may be its own
            possible = max(possible, self._room.with_free(attempt.placement.workers))
        if possible <= attempt.placement.workers:
            attempt.has_room_since = None
        elif attempt.has_room_since is None:
            attempt.has_room_since = time.monotonic()
        elif time.monotonic() - attempt.has_room_since > _SETTLED_S:
            self._room.ask_for_more(possible)
            attempt.stop.ask(f"there is room for {possible} ranks")

    def _wanted(self, workers: int) -> str:
        asked = " and ".join(_amount(amount * workers, name) for name, amount in self._each.items())
        free, there = ray.available_resources(), ray.cluster_resources()
        state = " and ".join(f"{free.get(name, 0):g} of {_amount(there.get(name, 0), name)}" for name in self._each)
        return f"{asked} for {plural(workers, 'rank')}; {state} are free. `ray status` shows who has the others"

    def _after_failure(self, attempt: _RayAttempt, ray_said: str) -> None:
        """Return when it is time for the next attempt, or raise why there is none."""
        assert attempt.error is not None
        errors = _errors_by_rank(attempt.error)
        refusals = {rank: error.args[0] for rank, error in errors.items() if isinstance(error, PermanentError)}
        if refusals:
            self._after_refusal(attempt, refusals)
            return
        self._proven_hosts |= attempt.hosts
        cause = getattr(attempt.error, "controller_failure", attempt.error)
        if isinstance(cause, OSError) and not is_passing(cause):  # Ray Train's notes cannot be written
            raise cause
        if type(cause).__name__ == "WorkerGroupStartupTimeoutError":  # waiting is no failure
            self._room.ask_for_fewer(attempt.placement.workers)
            return
        self._wait_until_ray_knows_its_losses()
        self._room.see(live_nodes())
        try:
            history = History(self._config.output)
        except OSError as error:
            self._outages += 1
            if not is_passing(error) or self._outages > self._retries or self._stop.is_asked():
                raise
            return
        self._outages = 0
        self._keep_tracebacks(attempt, ray_said)
        seen = replace(self._fault(attempt, errors, cause), reached=attempt.reached)
        failed = history.close_failed(self._launch, attempt.placement.workers, seen)
        pause_s = history.announce_restart(failed, 0 if self._stop.is_asked() else self._retries)
        if failed.host and history.faults_by_host()[failed.host] >= FAULTS_OF_A_BAD_HOST:
            self._room.set_aside(failed.host, failed.cause)
        self._stop.wait(pause_s)

    def _wait_until_ray_knows_its_losses(self) -> None:
        """Otherwise the next attempt would wait for ranks on a node that is gone."""
        deadline = time.monotonic() + _PATIENCE_FOR_LOSS_S
        while not self._stop.is_asked() and time.monotonic() < deadline and has_unnoticed_loss():
            self._stop.wait(_NODES_EVERY_S)

    def _after_refusal(self, attempt: _RayAttempt, refusals: Mapping[int, Exception]) -> None:
        """Raise a permanent error, unless it is that of one newcomer, such as a node that lacks a mount."""
        error = next(iter(refusals.values()))
        hosts = {attempt.ranks[rank].host for rank in refusals if rank in attempt.ranks}
        if len(hosts) != 1 or not self._proven_hosts or hosts <= self._proven_hosts:
            raise error
        host = hosts.pop()
        log.warning("%s cannot take part: %s", host, failures.describe(error))
        history = History(self._config.output)
        history.close_failed(self._launch, attempt.placement.workers, Fault("", failures.describe(error), host))
        if not self._room.set_aside(host, failures.describe(error)):
            raise error

    def _fault(self, attempt: _RayAttempt, errors: Mapping[int, BaseException], cause: BaseException) -> Fault:
        """Say what Ray has seen. The errors of ranks that only lost another one come last."""
        if isinstance(cause, HostUnreachable):
            return Fault("", str(cause), cause.host)
        if not errors:
            return Fault("", f"Ray could not start the ranks: {failures.describe(cause)}")
        for rank, each in sorted(attempt.ranks.items()):  # Ray may have only the errors of those that survived
            if not self._room.is_alive(each.node):
                return Fault("", f"rank {rank} ({each.host}, pid {each.pid}) has lost its node", each.host)
        rank = min(errors, key=lambda each: failures.is_from_another_rank(errors[each]))
        error, arrival = errors[rank], attempt.ranks.get(rank)
        if failures.is_from_another_rank(error):
            return Fault("", max(map(str, errors.values()), key=len) or "a rank has gone")  # most leave it to another
        if arrival is None:
            return Fault("", f"rank {rank} failed while it started: {failures.describe(error)}")
        who = f"rank {rank} ({arrival.host}, pid {arrival.pid})"
        if hasattr(error, "health_check_failure"):
            return Fault("", f"{who} was killed or has crashed", arrival.host)
        return Fault("", f"{who} failed: {failures.describe(error)}", arrival.host)

    def _keep_tracebacks(self, attempt: _RayAttempt, ray_said: str) -> None:
        text = ray_said + "".join(traceback.format_exception(attempt.error))
        with suppress(OSError):
            Storage(self._config.output).write(f"ray/{self._name(attempt)}/errors.log", text.encode())


def _is_any_group_pending() -> bool:
    """Ranks that have their resources may still be slow to start."""
    return any(group["state"] == "PENDING" for group in ray.util.placement_group_table().values())


def _errors_by_rank(error: BaseException) -> dict[int, BaseException]:
    """Without Ray's wrapping."""
    if not isinstance(error, WorkerGroupError):
        return {}
    return {rank: getattr(each, "_base_exc", each) for rank, each in sorted(error.worker_failures.items())}


@contextmanager
def _ray_log() -> Iterator[io.StringIO]:
    """Collect what Ray logs in this process, in place of printing it."""
    collected, loggers = io.StringIO(), [logging.getLogger(name) for name in ("ray", "ray.train")]
    before = [logger.handlers for logger in loggers]
    for logger in loggers:
        logger.handlers = [logging.StreamHandler(collected)]
    try:
        with redirect_stdout(collected):  # where Ray reports a dead worker or node
            yield collected
    finally:
        for logger, handlers in zip(loggers, before, strict=True):
            logger.handlers = handlers


def _amount(number: float, resource: str) -> str:
    """Ray's resources may be fractions."""
    return plural(1, resource) if number == 1 else f"{number:g} {resource}s"


# ----------------------------------------------------------------------------------------------------------------------
# The command's variables that its processes get on Ray. They otherwise have only those of their node.

_PREFIXES = ("NCCL_", "TORCH_NCCL_", "TORCHINDUCTOR_")
_CACHE = "TORCHINDUCTOR_CACHE_DIR"
_ADDRESS = "RAY_ADDRESS"


def forwarded_variables() -> dict[str, str]:
    """Return the settings of NCCL and of the compiler, without those that describe only this host."""
    variables = {name: value for name, value in os.environ.items() if name.startswith(_PREFIXES)}
    variables.pop("NCCL_HOSTID", None)
    if variables.get(_CACHE) == default_cache_dir():  # importing torch's compiler has set it, and not the user
        del variables[_CACHE]
    return variables


@contextmanager
def naming_the_cluster() -> Iterator[None]:
    """Give Ray Train's actors their cluster's address.

    Without it, one of them asks the newest Ray on its machine for the run, and ends the ranks if that is another.
    """
    ENV_VARS_TO_PROPAGATE.add(_ADDRESS)
    with in_environment(_ADDRESS, ray.get_runtime_context().gcs_address):
        yield
