"""What a training run passes before it is queued. The trainer's own part of that is `model.commands.for_service`."""

import json
import logging
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import yaml

from curation.data_files import read_yaml
from curation.fetch.input_policy import InputPolicy
from curation.plural import plural
from curation.runs.files import STEPS, protect_step
from curation.storage.storage import Storage
from pipelines.dashboard.run.folder import RunFolder, in_page_words
from pipelines.dashboard.run.saved import kept_steps
from pipelines.job.cluster.ray_jobs import RayJobs
from pipelines.job.resources.nodes import largest, total
from pipelines.service.jobs.admission import job_name, live_nodes
from pipelines.service.jobs.record import Record, is_job_id
from pipelines.service.jobs.store import JobError
from pipelines.spec import SpecError
from pipelines.spec.changes import apply

_WORKERS = re.compile(r"([1-9]\d{0,5})(?::([1-9]\d{0,5}))?", re.ASCII)


@dataclass(frozen=True)
class RunOrder:
    """A run as it is submitted.

    Attributes:
        text: the run file.
        name: in place of its `output`.
        workers, gpus: as for `clipmill train --ray`. Without `gpus`, it gets them if the cluster has any.
        changes: to the run file, each as KEY=VALUE.
        folder: the submitter's, for relative paths.
        estimates: the check also estimates each stage's memory.
    """

    text: str
    name: str | None = None
    workers: str = "1"
    gpus: bool | None = None
    changes: Sequence[str] = ()
    folder: str | None = None
    estimates: bool = False


class CheckedRun(NamedTuple):
    """A run that may be queued. `text` is its run file with every default, and with absolute paths."""

    name: str
    text: str
    notes: list[str]
    workers: str
    cpus: float
    gpus: float
    reads: list[str]
    stages: Sequence[dict[str, Any]] = ()

    def applied_to(self, record: Record) -> Record:
        return record.but(kind="run", workers=self.workers, cpus=self.cpus, gpus=self.gpus, reads=self.reads)


def run_policy(policy: InputPolicy, root: Storage) -> InputPolicy:
    """Return what a run may read: the service's own folder, and its inputs."""
    return InputPolicy((*InputPolicy.of([root.url()]).roots, *policy.roots))


def resumed_order(record: Record, text: str, changes: Sequence[str]) -> RunOrder:
    """Return the order of a stored run with these changes, among which `workers=` is not a key of the file."""
    order = RunOrder(text, record.id, str(record.workers), bool(record.gpus))
    for change in changes:
        key, _, value = change.partition("=")
        if key == "output":
            raise JobError(422, f"--set {change}: a run keeps its folder")
        order = replace(order, workers=value) if key == "workers" else replace(order, changes=(*order.changes, change))
    return order


def replaces_a_model(output: Storage, text: str, new_text: str) -> bool:
    """Return whether the new run file trains a finished stage further. The trainer refuses other changes to one."""
    stages = zip(read_yaml(text)["stages"], read_yaml(new_text)["stages"], strict=False)
    for number, (old, new) in enumerate(stages, start=1):
        names = output.names(f"{number:02d}-{new['name']}")
        if new["steps"] != old.get("steps") and ("model" in names or ("lora" in names and STEPS not in names)):
            return True
    return False


def check_not_shorter_than_saved(output: str, data: dict[str, Any]) -> None:
    """Raise JobError(409) for a length that the trainer would refuse, as it resumes from its newest checkpoint.

    Args:
        data: of the run file, which is not checked yet.
    """
    run = RunFolder(output)
    with suppress(OSError, KeyError, TypeError):  # the trainer's check says what is damaged or wrong
        for stage, new in zip(run.stages, data["stages"], strict=False):
            saved = max((each.step for each in kept_steps(run, stage)), default=0)
            if new["steps"] < saved:
                way_out = "choose at least that length, or download an earlier step"
                raise JobError(409, f"the stage {stage.name} has saved step {saved} already; {way_out}")


def protect_starts(text: str, root: Storage) -> None:
    """Keep the saved steps of the service's runs from which this run file starts. Raises OSError."""
    for stage in read_yaml(text)["stages"]:
        start = (stage["lora"] or {}).get("start", "")
        if found := re.match(rf"{re.escape(root.url())}/([^/]+/[^/]+)/{STEPS}/step-(\d+)", start):
            protect_step(Storage(root.url(found[1])), int(found[2]))


def read_run_file(order: RunOrder, root: Storage) -> tuple[str, dict[str, Any]]:
    """Return the run's name, and its run file with the changes and with its own folder as output. Raises JobError."""
    try:
        data = read_yaml(order.text, aliases=False)
    except ValueError as error:
        way_out = "; `clipmill train render` writes them out" if "aliases" in str(error) else ""
        raise JobError(422, f"run file: {error}{way_out}") from None
    if not isinstance(data, dict) or not isinstance(data.get("stages"), list):
        raise JobError(422, "run file: a mapping with `output`, `data` and a list of `stages` is needed")
    data["stages"] = {str(number): stage for number, stage in enumerate(data["stages"])}  # as in `stages.0.steps=`
    try:
        for change in order.changes:
            apply(data, change)
    except SpecError as error:
        raise JobError(422, str(error)) from None
    if isinstance(data["stages"], dict):
        data["stages"] = list(data["stages"].values())
    output = order.name or str(data.get("output", "")).removeprefix("runs/")  # where templates and recipes put it
    name = job_name(output, root, "run file")
    return name, data | {"output": root.url(name)}


def check_run(
    order: RunOrder, name: str, data: dict[str, Any], root: Storage, policy: InputPolicy, ray: RayJobs
) -> CheckedRun:
    """Check what `read_run_file` has returned. Raises JobError, also if the run would not fit the empty cluster."""
    least, most = _worker_range(order.workers)
    nodes = live_nodes(ray)
    all_cpus, all_gpus = largest(total(nodes))
    uses_gpus = all_gpus > 0 if order.gpus is None else order.gpus
    if uses_gpus and least > all_gpus:
        said = f"too few GPUs: the run has {plural(least, 'worker')}, and the cluster has {plural(all_gpus, 'GPU')}"
        fault = {"workers": said} if all_gpus else {"gpus": "the cluster has no GPU"}
        raise JobError(422, f"{said}; use fewer workers, or no GPUs", fault)
    answer = ask_trainer(
        "check", text=yaml.safe_dump(data), roots=run_policy(policy, root).roots, datasets=root.url(),
        folder=order.folder, nodes=nodes, ranks=most, gpus=uses_gpus, estimates=order.estimates,
    )  # fmt: skip
    cpus = least * answer["cores"]
    if cpus > all_cpus:
        said = f"too few CPUs: {plural(least, 'worker needs', 'workers need')} {cpus}, and the cluster has {all_cpus:g}"
        raise JobError(422, f"{said}; use fewer workers", {"workers": said})
    reads = _folders_among(answer["places"], root)
    gpus = least if uses_gpus else 0
    return CheckedRun(name, answer["text"], answer["notes"], order.workers, cpus, gpus, reads, answer["stages"])


def _worker_range(workers: str) -> tuple[int, int]:
    found = _WORKERS.fullmatch(workers)
    if found is None or int(found[1]) > int(found[2] or found[1]):
        said = f"{workers!r} is neither a number of at least 1 nor a range such as 32:48"
        raise JobError(422, f"workers: {said}", {"workers": said})
    return int(found[1]), int(found[2] or found[1])


def _folders_among(places: Sequence[str], root: Storage) -> list[str]:
    """Return the names of the service's folders in which these paths and URLs lie."""
    names = set()
    for place in places:
        top, inside = InputPolicy.of([root.url(), place]).roots  # without links
        if inside.startswith(f"{top}/"):
            names.add(inside.removeprefix(f"{top}/").partition("/")[0])
    return sorted(filter(is_job_id, names))


# ----------------------------------------------------------------------------------------------------------------------
# Questions to the trainer, which answers in a process of its own.
#
# Loading PyTorch takes far longer than an answer, so the process stays for the next question, until it has been idle.

_PROGRAM = "model.commands.for_service"
_PATIENCE_S = 240.0
_IDLE_S = 900.0
_AT_ONCE = threading.Semaphore(2)  # each loads PyTorch

log = logging.getLogger("clipmill.service")


def ask_trainer(action: str, **arguments: Any) -> dict[str, Any]:
    """Return its answer. Raises JobError: 403 what may not be read, 422 any other refusal."""
    answer = _run_program({"action": action, **arguments})
    if "error" in answer:
        message = " ".join(answer["error"].split())
        field, cause = answer.get("fault") or ("", in_page_words(message))
        raise JobError(403 if answer["is_forbidden"] else 422, message, {field: cause})
    return answer


class _Program:
    """One process, which answers a line with a line. It ends with its input, and so with a service that is killed."""

    def __init__(self) -> None:
        self._errors = tempfile.TemporaryFile("w+", errors="replace")  # noqa: SIM115
        command, pipe = [sys.executable, "-P", "-m", _PROGRAM], subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=self._errors, text=True)
        self._retiring: threading.Timer | None = None

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    def ask(self, request: dict[str, Any]) -> dict[str, Any]:
        """Return the answer. Raises JobError, and has then ended the process."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        if self._retiring is not None:
            self._retiring.cancel()
        self._errors.seek(0)
        self._errors.truncate()
        began, deadline = time.monotonic(), _later(_PATIENCE_S, self._process.kill)
        with suppress(BrokenPipeError):
            print(json.dumps(request), file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        if not line.endswith("\n"):
            self._process.wait()  # it closes its answers before it prints why
        deadline.cancel()
        if line.endswith("\n"):
            return dict(json.loads(line))
        self._errors.seek(0)
        errors = self._errors.read()
        self.end()
        if time.monotonic() - began >= _PATIENCE_S:
            slow = "if its shards are many, `clipmill train index --summary` makes them open faster"
            raise JobError(422, f"the run file was not checked within {_PATIENCE_S:g} s; {slow}")
        log.error("%s ended during the action %s: %s", _PROGRAM, request["action"], errors)
        doing = "check the run" if request["action"] == "check" else "fit the run to the clips"
        raise JobError(500, f"the trainer could not {doing}; the service's log says what happened")

    def rest(self) -> None:
        """Wait for the next question, but not for ever: the process holds most of a gigabyte."""
        with _lock:
            self._retiring = _later(_IDLE_S, self._retire)
            _idle.append(self)

    def _retire(self) -> None:
        with _lock:
            if self not in _idle:
                return
            _idle.remove(self)
        self.end()

    def end(self) -> None:
        self._process.kill()
        with suppress(BrokenPipeError), self._process:  # which closes the pipes, and waits
            self._errors.close()


_idle: list[_Program] = []
_lock = threading.Lock()


def _run_program(request: dict[str, Any]) -> dict[str, Any]:
    with _AT_ONCE:
        program = _idle_program() or _Program()
        answer = program.ask(request)
        program.rest()
    return answer


def _idle_program() -> _Program | None:
    """Take the one that has answered last, as it knows that model."""
    with _lock:
        while _idle:
            program = _idle.pop()
            if program.is_alive:
                return program
            program.end()
    return None


def _later(seconds: float, action: Callable[[], None]) -> threading.Timer:
    timer = threading.Timer(seconds, action)
    timer.daemon = True
    timer.start()
    return timer
