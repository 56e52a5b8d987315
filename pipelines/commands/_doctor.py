"""`clipmill doctor`: versions, devices and models, and a short run of every part; one output for a bug report."""

import multiprocessing
import os
import pkgutil
import platform
import shutil
import signal
import sys
import tempfile
import textwrap
import traceback
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from importlib import metadata
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import click
import numpy as np
import pynvml

from curation import gpu as _gpu
from curation.machine import cpu_count, total_memory
from curation.plural import plural
from curation.version import __version__
from curation.weights import registry
from curation.weights.implementations import PROFILES

_PACKAGES = (
    "torch torchvision av opencv-python-headless numpy ray pyarrow duckdb fsspec s3fs transformers diffusers peft "
    "open_clip_torch openvino"
)
_CURATION, _MODEL = "pipelines.commands._doctor_checks", "model.commands.doctor"
_PARTS = ("job", "models", "sampling", "training")
_TOLERANCE = 0.1  # relative; it is to catch wrong kernels, not the rounding of bf16
_TIMEOUT_S = 900


@dataclass(frozen=True)
class _Check:
    name: str
    function: str  # module:name
    arguments: tuple[str, ...] = ()
    compared: bool = True  # it also runs on the GPU
    skipped: str | None = None


class _Failed(Exception):
    """A check failed; the message is for the report."""


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--profile", type=click.Choice(list(PROFILES)), help="Only this profile's models. Default: all profiles.")
@click.option("--only", type=click.Choice(_PARTS), multiple=True, help="Run only this part; may be repeated.")
@click.option("--address", metavar="HEAD:PORT", help="Check every node of this Ray cluster instead, as a job would.")
@click.option("--input", "inputs", multiple=True, metavar="PATH", help="With --address: a file or URL to read.")
@click.option("--output", metavar="FOLDER", help="With --address: a folder or URL that all nodes must share.")
def command(
    profile: str | None,
    only: tuple[str, ...],
    address: str | None = None,
    inputs: tuple[str, ...] = (),
    output: str | None = None,
) -> None:
    """Check this installation, and print a report to paste into a bug report.

    Runs a tiny curation job, every model whose weights are on this machine, and tiny sampling and training runs. With a
    GPU, models run on the GPU and on the CPU, and the results are compared.

    Exit code: 0 if all checks pass, 1 if one fails, 2 if torch cannot use the GPU.
    """
    if address:
        from pipelines.commands._doctor_cluster import check_cluster

        sys.exit(0 if check_cluster(address, inputs, output, profile) else 1)
    if inputs or output:
        raise click.UsageError("--input and --output go with --address")
    memory, problem = _gpu.memory_bytes(), _gpu.problem()
    for name, text in _system(memory):
        click.echo(
            textwrap.fill(text, 110, initial_indent=f"{name:10}", subsequent_indent=" " * 10, break_on_hyphens=False)
        )
    if problem:
        click.echo(f"{'':10}FAILED: {problem}")
    gpu = "cuda" if memory and not problem else None
    click.echo("\nChecks on the GPU, compared with the CPU" if gpu else "\nChecks on the CPU")
    checks = [_Check("devices", f"{_CURATION}:gpus", compared=False)] if gpu else []
    checks += _checks(only or _PARTS, [profile] if profile else list(PROFILES))
    width, failed = max(len(check.name) for check in checks), 0
    with tempfile.TemporaryDirectory(prefix="clipmill-") as folder, closing(_Worker(Path(folder), bool(gpu))) as worker:
        for check in checks:
            click.echo(f"  {check.name:{width}}  ", nl=False)
            try:
                click.echo(f"skipped  {check.skipped}" if check.skipped else f"ok       {_run(worker, check, gpu)}")
            except _Failed as error:
                failed += 1
                click.echo(f"FAILED   {error}".replace("\n", "\n      ").rstrip())
    skipped = sum(bool(check.skipped) for check in checks)
    click.echo(f"\n{len(checks) - failed - skipped} passed, {failed + bool(problem)} failed, {skipped} skipped")
    if skipped:
        click.echo("`clipmill models list` shows how to get the skipped models.")
    if gpu and not failed:
        click.echo("To check that a model learns on this GPU, see `clipmill world --help`.")
    sys.exit(2 if problem else 1 if failed else 0)


def _system(gpus: list[int]) -> Iterator[tuple[str, str]]:
    yield "system", f"Python {platform.python_version()}, {platform.platform()}"
    ram, disk = total_memory(), shutil.disk_usage(tempfile.gettempdir()).free
    yield (
        "machine",
        f"{plural(cpu_count(), 'CPU')}, {ram / 2**30:.0f} GiB of memory, {disk / 2**30:.0f} GiB of temporary disk",
    )
    yield "packages", " ".join([f"clipmill=={__version__}", *map(_version, _PACKAGES.split())])
    about = [f"{size / 2**30:.1f} GiB" for size in gpus] or ["none"]
    with suppress(pynvml.NVMLError):
        pynvml.nvmlInit()
        about.append(f"driver {pynvml.nvmlSystemGetDriverVersion()}")
        pynvml.nvmlShutdown()
    if "CUDA_VISIBLE_DEVICES" in os.environ:
        about.append(f"CUDA_VISIBLE_DEVICES={os.environ['CUDA_VISIBLE_DEVICES']!r}")
    yield "GPUs", ", ".join(about)


def _version(package: str) -> str:
    try:
        return f"{package}=={metadata.version(package)}"
    except metadata.PackageNotFoundError:
        return f"{package}:missing"


def _checks(parts: tuple[str, ...], profiles: list[str]) -> list[_Check]:
    checks = [_Check("curation job", f"{_CURATION}:job", compared=False)] if "job" in parts else []
    for profile in profiles if "models" in parts else ():
        choices = registry.choose(profile)
        missing = {report.role for report in registry.check(choices) if report.problem}
        for role, choice in choices.items():
            model = choice.implementation
            absent = role in missing or (model.works_on and "similarity" in missing)
            name, why = f"{role}: {model.name}", "weights are missing or damaged" if absent else None
            if all(check.name != name for check in checks):
                checks.append(_Check(name, f"{_CURATION}:stage", (profile, role), model.gpu, why))
    return checks + [_Check(part, f"{_MODEL}:{part}") for part in ("sampling", "training") if part in parts]


def _run(worker: _Worker, check: _Check, gpu: str | None) -> str:
    on_cpu = worker.call(check, "cpu")
    return _compare(worker.call(check, gpu), on_cpu) if gpu and check.compared else _describe(on_cpu)


def _describe(result: Any) -> str:
    if isinstance(result, list):
        return ", ".join(result)
    if not np.isfinite(result).all():
        raise _Failed("the result holds NaN or infinity")
    if result.size > 4:
        return f"{'x'.join(map(str, result.shape))} values, mean magnitude {np.abs(result).mean():.4g}"
    return " ".join(f"{value:.4g}" for value in result.flat)


def _compare(on_gpu: Any, on_cpu: Any) -> str:
    both = f"{_describe(on_gpu)} (CPU: {_describe(on_cpu)})"
    if isinstance(on_gpu, list):  # rounding may change a word, and all that follows it
        return both
    difference = np.linalg.norm(on_gpu - on_cpu) / max(float(np.linalg.norm(on_cpu)), 1e-2)
    text = f"{both}, difference {difference:.2%}"
    if difference > _TOLERANCE:
        raise _Failed(text)
    return text


class _Worker:
    """A process for the checks, replaced after a failure: a crash must not end the report, and CUDA errors persist."""

    def __init__(self, folder: Path, gpu: bool) -> None:
        self._folder, self._gpu = folder, gpu
        self._process: Any = None

    def call(self, check: _Check, device: str) -> Any:
        if self._process is None:
            context = multiprocessing.get_context("spawn")
            self._pipe, theirs = context.Pipe()
            self._process = context.Process(target=_serve, args=(theirs, self._folder, self._gpu))
            (self._folder / "log").touch()
            self._process.start()
            theirs.close()
        try:
            self._pipe.send((check, device))
            result = self._pipe.recv() if self._pipe.poll(_TIMEOUT_S) else _Failed(f"no result in {_TIMEOUT_S} s")
        except EOFError, OSError:
            self._process.join()
            printed = (self._folder / "log").read_text(errors="replace")[-1000:]
            result = _Failed(f"the process crashed with exit code {self._process.exitcode}\n{printed}")
        if isinstance(result, _Failed):
            self.close()
            raise _Failed(f"on {device}: {result}") if check.compared else result
        return result

    def close(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.join()
            self._process = None


def _serve(pipe: Connection, folder: Path, gpu: bool) -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    os.environ.pop("RAY_ADDRESS", None)  # the report is about this machine
    if not gpu:
        os.environ["CUDA_VISIBLE_DEVICES"] = ""
    with open(folder / "log", "w") as log:  # libraries print, also from C
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    video = folder / "video.mp4"
    while True:
        check, device = pipe.recv()
        try:
            if not video.exists():
                pkgutil.resolve_name(f"{_CURATION}:write_video")(video)
            pipe.send(pkgutil.resolve_name(check.function)(device, video, *check.arguments))
        except Exception as error:  # whatever it is, it belongs in the report
            where = "".join(traceback.format_tb(error.__traceback__, limit=-3))
            pipe.send(_Failed(f"{type(error).__name__}: {error}\n{where}"))
