"""Installs other people's trainers, each into an environment of its own, and runs them without a network.

The environments stay in `.venv/trainers/`, because they take gigabytes to download.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple


class Release(NamedTuple):
    requirements: tuple[str, ...]
    day: str
    """No package that was published later is installed: the trainers give no upper bounds."""


RELEASES = {
    "diffsynth": Release(("diffsynth[audio]==2.1.12",), "2026-10-23"),
    "finetrainers": Release(("finetrainers==0.2.0", "av"), "2025-05-01"),
    "simpletuner": Release(("simpletuner[cpu]==4.10.1",), "2026-10-23"),
}
_READERS = {"readers": Release(("torchcodec==1.0.0", "torch==2.13.0", "decord==0.6.0"), "2027-01-01")}
"""The libraries with which most trainers decode their clips."""
MUSUBI_TUNER = os.environ.get("MUSUBI_TUNER_VENV")
"""musubi-tuner is on no package index, so its test needs an environment that has it already."""
PYTHON = "3.12"  # SimpleTuner's oldest
FOLDER = Path(sys.prefix, "trainers")
PROGRAMS = Path(__file__).with_name("programs")
WITHOUT_NETWORK = ("unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "-")
NO_TELEMETRY = {
    "DIFFSYNTH_SKIP_DOWNLOAD": "true",
    "DO_NOT_TRACK": "1",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_OFFLINE": "1",
    "ORT_DISABLE_TELEMETRY": "1",
    "WANDB_ERROR_REPORTING": "false",
    "WANDB_MODE": "disabled",
}


def install(trainer: str) -> Path:
    """Return the trainer's environment, and make it first unless it has this release."""
    release, environment = (RELEASES | _READERS)[trainer], FOLDER / trainer
    record = environment / "release.txt"
    if record.exists() and record.read_text() == repr(release):
        return environment
    shutil.rmtree(environment, ignore_errors=True)
    FOLDER.mkdir(exist_ok=True)
    uv = [Path(sys.executable).with_name("uv"), "--quiet"]
    # PyTorch's own index does not say when a file was published.
    variables = {name: value for name, value in os.environ.items() if name != "UV_TORCH_BACKEND"}
    subprocess.run([*uv, "venv", "--python", _interpreter(uv), environment], check=True)
    options = ["--python", environment, "--exclude-newer", release.day]
    subprocess.run([*uv, "pip", "install", *options, *release.requirements], env=variables, check=True)
    record.write_text(repr(release))
    return environment


def _interpreter(uv: list[str | Path]) -> str:
    """An installed interpreter of the trainers' version, or else conda-forge's."""
    search = [*uv, "python", "find", "--system", "--no-python-downloads", "--no-project", PYTHON]
    if found := subprocess.run(search, capture_output=True, text=True).stdout.strip():
        return found
    assert shutil.which("micromamba"), f"no Python {PYTHON} is installed; get one with: uv python install {PYTHON}"
    prefix = FOLDER / f"python{PYTHON}"
    if not (prefix / "bin/python").exists():
        channel = ["--override-channels", "-c", "conda-forge"]
        subprocess.run(["micromamba", "create", "-q", "-y", "-p", prefix, *channel, f"python={PYTHON}"], check=True)
    return str(prefix / "bin/python")


def run(trainer: str, folder: Path, *command: object) -> None:
    """Run a command of the trainer's environment in `folder`, which is also its home and holds its log."""
    environment = MUSUBI_TUNER if trainer == "musubi-tuner" else install(trainer)
    variables = NO_TELEMETRY | {
        "CUDA_VISIBLE_DEVICES": "",
        "HOME": str(folder),
        "LANG": "C.UTF-8",
        "OMP_NUM_THREADS": "1",
        "PATH": f"{environment}/bin:{os.environ['PATH']}",
        "PYTHONPATH": str(PROGRAMS),
    }
    log = folder / "trainer.log"
    with log.open("w") as file:
        words = [*WITHOUT_NETWORK, *map(str, command)]
        done = subprocess.run(words, cwd=folder, env=variables, stdout=file, stderr=subprocess.STDOUT)
    assert done.returncode == 0, f"{log} ends:\n{log.read_text()[-4000:]}"
