"""Clipmill's jobs as Ray Jobs: the one place that hands specs to a cluster and asks it how they are.

The cluster gets the spec and, unless told that clipmill is installed there, this checkout's own code (the packages
curation, workers, pipelines and model, about a megabyte); what they depend on must be installed there. `clipmill
curate` then runs on the cluster's head, and its actors wherever Ray places them.

Where clipmill is installed, the spec goes with the command, so that no node has anything to unpack: of two nodes that
share a machine, one that starts deletes what Ray has unpacked for the other.
"""

from __future__ import annotations

import importlib
import logging
import os
import re
import shlex
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Literal

from curation.addresses import NEEDS_DASHBOARD
from curation.cluster.connection import reaching, set_authentication
from pipelines.job.resources.nodes import largest, total
from pipelines.spec import Spec, chat_keys
from pipelines.spec.changes import Scoring, named_scorers

if TYPE_CHECKING:
    from ray.job_submission import JobSubmissionClient

PACKAGES = ("clipmill", "curation", "workers", "pipelines", "model")
DEFAULT_ADDRESS = "http://127.0.0.1:8265"
_CLIPMILL = "exec python -P -m pipelines.commands.main"  # not from the current folder
_CURATE = f"{_CLIPMILL} curate"
_SAMPLER = "model.commands.sample_pair"
_NOBODY = "nobody answers there; `clipmill cluster` starts Ray on this machine"
_UPLOAD_LOGGERS = ("ray.dashboard.modules.dashboard_sdk", "ray._private.runtime_env.packaging")
_COMMAND_BYTES = 100_000
"""Linux gives a shell commands of up to 128 KiB; a longer spec is uploaded."""
_SAVING_S = 1800
"""So long a run that is stopped may take for its checkpoint. By default, Ray kills a job after three seconds."""
_NOTHING: Mapping[str, str] = MappingProxyType({})
_SILENT_S, _SILENT_AT_WORK_S = 30.0, 300.0
"""So long a dashboard may say nothing: when it is asked, and when it is told to do something."""
Status = Literal["PENDING", "RUNNING", "STOPPED", "SUCCEEDED", "FAILED"]


class RayUnreachable(Exception):
    """The cluster does not answer, or not as Ray does. One line for a person."""

    @property
    def is_starting(self) -> bool:
        """Whether no connection was made, as with a cluster that is still starting."""
        return isinstance(self.__context__, OSError)


class UnknownRayJob(Exception):
    """The cluster knows no job of this id."""


@dataclass(frozen=True)
class RayJob:
    """What Ray knows of a job.

    Attributes:
        output: the dataset it writes; None for a job that is not one of ours.
        exit_code: of `clipmill curate`; None while it runs, and where Ray could not see it end.
        driver: the id that its driver has got from Ray, once it has connected.
    """

    id: str
    status: Status
    output: str | None
    message: str
    exit_code: int | None
    driver: str | None = None

    @property
    def ended(self) -> bool:
        return self.status in ("STOPPED", "SUCCEEDED", "FAILED")


@dataclass(frozen=True)
class Reservation:
    """What a training run has for its workers, or waits for if it `is_pending`. Between attempts, that is nothing."""

    cpus: float = 0.0
    gpus: float = 0.0
    is_pending: bool = False


@dataclass(frozen=True)
class NodeLoad:
    """A live node. What tasks and actors have reserved is busy; None where Ray does not say how much that is."""

    host: str
    is_head: bool
    cpus: float
    gpus: float
    busy_cpus: float | None
    busy_gpus: float | None


class RayJobs:
    """Ray Jobs at one address. The connection is made when it is first needed, so that a cluster may be down before."""

    def __init__(self, address: str = DEFAULT_ADDRESS) -> None:
        self.address = address
        self._connected: JobSubmissionClient | None = None

    def _prepare(self) -> None:
        """Say how Ray authenticates before it is imported, and not before it answers: the token of a cluster that is
        being started is made meanwhile. Raises RayUnreachable."""
        if "ray" in sys.modules:
            return
        if "RAY_AUTH_MODE" not in os.environ and self.address.startswith("http"):
            import requests  # as Ray's own client does, so by the same proxies and certificates

            try:
                requests.head(self.address, timeout=10)
            except requests.ConnectionError:
                raise RayUnreachable(f"Ray at {self.address}: {_NOBODY}") from None
            except OSError as error:
                raise RayUnreachable(f"Ray at {self.address}: {error}") from None
        set_authentication(self.address)

    def _client(self) -> JobSubmissionClient:
        if self._connected is None:
            from ray.job_submission import JobSubmissionClient

            class Patient(JobSubmissionClient):
                """Ray's own client waits for ever for a dashboard that hangs."""

                def _do_request(self, method: str, endpoint: str, **options: Any) -> Any:
                    silent_s = _SILENT_S if method == "GET" else _SILENT_AT_WORK_S
                    return super()._do_request(method, endpoint, **{"timeout": silent_s, **options})

            for name in _UPLOAD_LOGGERS:
                logging.getLogger(name).setLevel(logging.WARNING)
            with nullcontext() if "://" in self.address else reaching(self.address):
                self._connected = Patient(self.address)
        return self._connected

    @contextmanager
    def _asking(self, job: str | None = None) -> Iterator[JobSubmissionClient]:
        """A client; what goes wrong becomes RayUnreachable or UnknownRayJob."""
        self._prepare()
        from ray.exceptions import RayError

        try:
            yield self._client()
        except (OSError, RuntimeError, ValueError, RayError) as error:
            said = str(error).strip().splitlines()[0] if str(error).strip() else type(error).__name__
            if said.startswith("Version check returned"):  # another program's
                said = "does not answer as Ray's dashboard does; the address of `clipmill serve` goes without --ray"
                said += f"; {NEEDS_DASHBOARD}"
            elif "Connection refused" in said:
                said = _NOBODY
            elif job is not None and "404" in said:
                raise UnknownRayJob(f"Ray at {self.address}: {said}") from None
            raise RayUnreachable(f"Ray at {self.address}: {said}") from None

    def submit(
        self,
        spec: Spec,
        *,
        id: str | None = None,
        installed: bool = False,
        environment: Mapping[str, str] = _NOTHING,
        scoring: Scoring | None = None,
        add: bool = False,
    ) -> str:
        """Hand a spec to Ray Jobs. Returns the job's id; with `id`, a second call with the same one changes nothing.

        Local paths in it are made absolute: they must mean the same on every node (shared storage). Scorers whose
        modules are in the current folder are sent along.

        Args:
            installed: use the clipmill that is installed on the cluster.
            scoring: add scores to the dataset `spec.output` instead of curating the sources.
            add: the spec's inputs are added to those that its dataset has.
            environment: variables of the job's processes. Ray shows them to whoever may look at its jobs.

        Raises:
            RayUnreachable: nothing was submitted.
        """
        if spec.models.chat is not None:  # the cluster cannot tell who has written the spec
            pairs = spec.models.chat.key_pairs() & chat_keys.allowed()
            environment = {**environment, chat_keys.VARIABLE: " ".join(sorted(pairs))}
        own = _own_code(named_scorers(scoring.changes) if scoring else spec.scorers)
        spec, options = absolute_paths(spec), "--address auto --add" if add else "--address auto"
        if scoring is not None:
            command: str | None = (
                f"{_CLIPMILL} {shlex.join(['score', spec.output, *scoring.arguments()])} --address auto"
            )
        else:
            command = _command_with(spec, options) if installed else None
        files = {} if command else {"job.yaml": spec.as_yaml(defaults=False, passwords=True)}
        command = command or f"{_CURATE} job.yaml {options}"
        return self._start(command, spec.output, files, [*_our_code(installed), *own], id, environment)

    def submit_run(
        self, output: str, run_file: str, workers: str, *, gpus: bool, id: str, installed: bool = False,
        environment: Mapping[str, str] = _NOTHING,
    ) -> str:  # fmt: skip
        """Hand `clipmill train --ray` to Ray Jobs, as `submit` does a spec. Stopping it waits for a checkpoint.

        Args:
            run_file: the text of `run.yaml` in `output`. It is sent along if that is a URL.
        """
        path, files = ("run.yaml", {"run.yaml": run_file}) if "://" in output else (f"{output}/run.yaml", {})
        options = ["--ray", "--address", "auto", "--workers", workers, "--gpus" if gpus else "--no-gpus"]
        command = f"{_CLIPMILL} {shlex.join(['train', 'run', path, *options])}"
        environment = {"RAY_JOB_STOP_WAIT_TIME_S": str(_SAVING_S), **environment}
        return self._start(command, output, files, _our_code(installed), id, environment)

    def submit_sample(
        self, folder: str, cpus: float, gpus: float, *, id: str, installed: bool = False,
        environment: Mapping[str, str] = _NOTHING,
    ) -> str:  # fmt: skip
        """Have the sample that is ordered in this folder made, by one worker with so many CPUs and GPUs."""
        command = f"exec python -P -m {_SAMPLER} {shlex.quote(folder)} {cpus:g} {gpus:g}"
        return self._start(command, folder, {}, _our_code(installed), id, environment)

    def _start(
        self, command: str, output: str, files: Mapping[str, str], code: Sequence[Path], id: str | None,
        environment: Mapping[str, str],
    ) -> str:  # fmt: skip
        """Submit a command, with these texts in its folder, and with these modules and packages."""
        runtime: dict[str, Any] = {"env_vars": {"PYTHONUNBUFFERED": "1", **environment}}
        if packages := [str(folder) for folder in code if folder.is_dir()]:
            runtime |= {"py_modules": packages, "excludes": ["__pycache__"]}
        with self._asking() as client, tempfile.TemporaryDirectory(prefix="clipmill-") as folder:
            for module in filter(Path.is_file, code):  # Ray Jobs takes only folders as `py_modules`
                shutil.copy(module, folder)
            for name, text in files.items():
                Path(folder, name).write_text(text, encoding="utf-8")
            if os.listdir(folder):
                runtime["working_dir"] = folder
            try:
                return _submit_once_ready(
                    client,
                    submission_id=id,
                    entrypoint=command,
                    runtime_env=runtime,
                    metadata={"clipmill": output},
                )
            except RuntimeError as error:
                if id is not None and "already exists" in str(error):
                    return id
                raise

    def get(self, job: str) -> RayJob:
        """One job. Raises RayUnreachable or UnknownRayJob."""
        with self._asking(job) as client:
            return _ray_job(client.get_job_info(job))

    def list(self) -> list[RayJob]:
        """All jobs that clipmill submitted. Raises RayUnreachable."""
        with self._asking() as client:
            found = [_ray_job(details) for details in client.list_jobs() if details.submission_id]
            return [job for job in found if job.output]

    def logs(self, job: str) -> str:
        """What the job has printed so far. Raises RayUnreachable or UnknownRayJob."""
        with self._asking(job) as client:
            return str(client.get_job_logs(job))

    def stop(self, job: str) -> bool:
        """Stop a job; False when it has ended already. Raises RayUnreachable or UnknownRayJob."""
        with self._asking(job) as client:
            return bool(client.stop_job(job))

    def forget(self, job: str) -> None:
        """Have Ray drop an ended job from its list. Raises RayUnreachable or UnknownRayJob."""
        with self._asking(job) as client:
            client.delete_job(job)

    def cpus_and_gpus(self) -> tuple[float, float]:
        """What the cluster has in all, or may come to have where it grows. Raises RayUnreachable."""
        return largest(total(self.nodes()))

    def nodes(self) -> Sequence[Mapping[str, float]]:
        """The resources of each live node. Raises RayUnreachable."""
        with self._asking() as client:
            answer = client._do_request("GET", "/api/v0/nodes?detail=1&limit=10000")
            if answer.status_code != 200:
                raise RuntimeError(f"/api/v0/nodes answers {answer.status_code}")
            nodes = [node for node in answer.json()["data"]["result"]["result"] if node["state"] == "ALIVE"]
            if not nodes:  # the dashboard answers before the head node has registered
                raise RuntimeError("it is still starting and has no node yet")
            return [node["resources_total"] for node in nodes]

    def reservations(self) -> Mapping[str, Reservation]:
        """What each driver that has ever asked for a placement group has now. Raises RayUnreachable."""
        with self._asking() as client:
            answer = client._do_request("GET", "/api/v0/placement_groups?detail=1&limit=10000")
            if answer.status_code != 200:
                raise RuntimeError(f"/api/v0/placement_groups answers {answer.status_code}")
            groups = answer.json()["data"]["result"]["result"]
        found = {group["creator_job_id"]: Reservation() for group in groups}
        for group in groups:
            if group["state"] != "REMOVED":
                asked = total(bundle["unit_resources"] for bundle in group["bundles"])
                found[group["creator_job_id"]] = Reservation(asked["CPU"], asked["GPU"], group["state"] != "CREATED")
        return found

    def node_loads(self) -> Sequence[NodeLoad]:
        """The live nodes as Ray's dashboard lists them, the head first. Raises RayUnreachable."""
        with self._asking() as client:
            # From its cache, Ray would give what the previous request saw, however long ago that was.
            answer = client._do_request("GET", "/nodes?view=summary&nocache=1")
            if answer.status_code != 200:
                raise RuntimeError(f"/nodes answers {answer.status_code}")
            return _node_loads(answer.json()["data"])

    def dashboard(self) -> str:
        """The URL of Ray's dashboard, also where `address` is that of the head. Raises RayUnreachable."""
        with self._asking() as client:
            return str(client.get_address())


def _node_loads(data: Mapping[str, Any]) -> Sequence[NodeLoad]:
    usages, found = data.get("nodeLogicalResources", {}), []
    for node in (each["raylet"] for each in data["summary"]):
        if node.get("state") == "ALIVE":
            cpus, gpus = (node["resourcesTotal"].get(name, 0.0) for name in ("CPU", "GPU"))
            usage = usages.get(node["nodeId"]) or usages.get(node["nodeManagerAddress"], "")  # the older autoscaler's
            host, is_head = node["nodeManagerHostname"], node.get("isHeadNode", False)
            found.append(NodeLoad(host, is_head, cpus, gpus, _busy(usage, "CPU"), _busy(usage, "GPU")))
    return sorted(found, key=lambda node: (not node.is_head, node.host))


def _busy(usage: str, resource: str) -> float | None:
    """Read a line such as `1.0/8.0 CPU (1.0 used of 4.0 reserved in placement groups)`: Ray gives it only as text."""
    line = re.search(rf"^(\S+)/\S+ {resource}(?: \((\S+) used of (\S+) reserved.*)?$", usage, re.MULTILINE)
    if line is None:
        return 0.0 if usage else None
    used, used_in_groups, reserved = (float(number or 0) for number in line.groups())
    return used - used_in_groups + reserved


def _our_code(installed: bool) -> list[Path]:
    return [] if installed else [Path(str(importlib.import_module(name).__file__)).parent for name in PACKAGES]


def _own_code(scorers: list[str]) -> list[Path]:
    """The modules and packages of these scorers that are in the current folder. They are not imported."""
    modules = {each.partition(":")[0].partition(".")[0] for each in scorers if ":" in each}
    names = sorted(modules.difference(PACKAGES))
    return [path for name in names for end in ("", ".py") if (path := Path.cwd() / f"{name}{end}").exists()]


def absolute_paths(spec: Spec) -> Spec:
    """The spec with its local paths made absolute, from the folder of this process."""
    from pipelines.inputs.sources import absolute

    spec = spec.with_input(uris=[absolute(uri) for uri in spec.input.uris])
    return spec.model_copy(update={"output": absolute(spec.output)})


def _command_with(spec: Spec, options: str = "--address auto") -> str | None:
    """The shell's command that carries the spec itself; None where that would be too long."""
    # In the YAML of a mapping every line is a key or is indented, so none is the word that ends it.
    command = f"{_CURATE} - {options} <<'END'\n{spec.as_yaml(defaults=False, passwords=True)}END\n"
    return command if len(command.encode()) <= _COMMAND_BYTES else None


def _ray_job(details: Any) -> RayJob:
    return RayJob(
        id=str(details.submission_id),
        status=getattr(details.status, "value", details.status),
        output=(details.metadata or {}).get("clipmill"),
        message=str(details.message or ""),
        exit_code=details.driver_exit_code,
        driver=details.job_id,
    )


def _submit_once_ready(client: JobSubmissionClient, patience_s: float = 60.0, **job: Any) -> str:
    """Submit; a cluster that has just started answers before the agent that takes jobs is up, so that is waited for."""
    deadline = time.monotonic() + patience_s
    while True:
        try:
            return str(client.submit_job(**job))
        except RuntimeError as error:
            if "No available agent" not in str(error) or time.monotonic() > deadline:
                raise
        time.sleep(1.0)
