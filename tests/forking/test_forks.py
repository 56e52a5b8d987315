"""To who starts it, a fork is what a Python of its own would be. Where pytest runs by itself, these are such."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.forking.ray_workers import forked_workers, ordinary_workers

pytestmark = pytest.mark.xdist_group("ray")  # `ordinary_workers` holds for all processes


def started(folder: Path, program: str, *arguments: str) -> "subprocess.Popen[str]":
    script = folder / "ray/_private/workers/program.py"
    script.parent.mkdir(parents=True, exist_ok=True)
    script.write_text(f"import os, sys, time\n{program}")
    with forked_workers():
        return subprocess.Popen([sys.executable, script, *arguments], cwd=folder, stdout=subprocess.PIPE, text=True)


def test_it_has_arguments_folder_environment_and_exit_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WORD", "late")
    process = started(tmp_path, "print(sys.argv[1:], os.getcwd(), os.environ['WORD']); sys.exit(3)", "a b")
    assert (process.communicate()[0], process.returncode) == (f"['a b'] {tmp_path} late\n", 3)


def test_it_has_libraries_and_nothing_of_the_project(tmp_path: Path) -> None:
    program = "print(*sys.modules.keys() & {'ray', 'torchvision', 'curation', 'workers', 'pipelines', 'model'})"
    assert started(tmp_path, program).communicate()[0].split() == ["ray"] * ("FORK_SERVER" in os.environ)
    with ordinary_workers():
        assert started(tmp_path, program).communicate()[0].split() == []


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_a_signal_ends_it(tmp_path: Path, how: signal.Signals) -> None:
    process = started(tmp_path, "print(flush=True); time.sleep(60); print('still here')")
    process.stdout.readline()
    process.send_signal(how)
    assert (process.communicate()[0], process.returncode) == ("", -how)


def test_two_draw_different_ids(tmp_path: Path) -> None:
    """Else workers that start at once put the same object into Ray's store, and one of them dies."""
    drawn = {started(tmp_path, "import ray; print(ray.NodeID.from_random())").communicate()[0] for _ in range(2)}
    assert len(drawn) == 2
