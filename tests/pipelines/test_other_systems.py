"""macOS and Windows, as far as Linux can imitate them: by taking away what they lack."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.pipelines.dashboard.pages import fetch, serving
from tests.pipelines.job.jobs import write_short_films

WITHOUT_LINUX = """
import os, sys

for name in dir(os):
    if name.startswith(("sched_", "pidfd_", "memfd_", "eventfd", "posix_f")) or name.endswith("xattr"):
        delattr(os, name)
for name in ("O_TMPFILE", "O_DIRECT", "O_PATH", "O_NOATIME", "pipe2", "fdatasync", "copy_file_range", "waitid"):
    if name != "copy_file_range" or hasattr(os, name):  # some builds for Linux lack it too
        delattr(os, name)
os.process_cpu_count = os.cpu_count  # as it is defined where there is no affinity
del os.sysconf_names["SC_AVPHYS_PAGES"]

def hide(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys/")):
        caller = sys._getframe(1)
        while caller and not caller.f_globals.get("__name__", "").startswith(OURS + ("psutil",)):
            caller = caller.f_back
        if caller and caller.f_globals["__name__"].startswith(OURS):  # psutil has other code for macOS
            raise FileNotFoundError(2, "No such file or directory", arguments[0])

OURS = ("curation", "workers", "pipelines")
sys.addaudithook(hide)
"""
WINDOWS = "import sys; sys.modules['fcntl'] = sys.modules['resource'] = None"


def imitate(system: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every Python that starts from now on runs this code first."""
    (folder / "site").mkdir()
    (folder / "site/sitecustomize.py").write_text(system)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(folder / "site"), str(Path(__file__).parents[2])]))


def python(*arguments: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, *map(str, arguments)], capture_output=True, text=True, check=False)


def clipmill(*arguments: object) -> subprocess.CompletedProcess[str]:
    return python("-m", "pipelines.commands.main", *arguments)


def test_the_main_path_needs_nothing_that_only_linux_has(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    videos, out = write_short_films(tmp_path / "videos", 2), tmp_path / "out"
    imitate(WITHOUT_LINUX, tmp_path, monkeypatch)
    assert "AttributeError" in python("-c", "import os; os.sched_getaffinity").stderr
    for command in (
        ("curate", videos, "-o", out, "--set", "clips.min=1 s"),
        ("decide", out, "--preset", "clean", "--name", "clean"),
        ("export", out),
        ("export", out, "--for", "folder", "--caption", "none", "--trigger", "x", "-o", tmp_path / "set"),
    ):
        done = clipmill(*command)
        assert done.returncode == 0, done.stderr
    assert list((out / "shards/default").glob("*.tar"))
    assert list((tmp_path / "set").rglob("*.mp4"))
    with serving(out) as address:
        status, _, table = fetch(f"{address}/d/out/download.csv?rules=%7B%7D")
    assert (status, len(table.splitlines())) == (200, 3)


def test_on_windows_one_line_points_to_wsl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    imitate(WINDOWS, tmp_path, monkeypatch)
    done = clipmill("curate", tmp_path, "-o", tmp_path / "out")
    (line,) = done.stderr.splitlines()
    assert (done.returncode, "WSL 2" in line) == (2, True)
    assert "WSL 2" in python("-c", "import clipmill; clipmill.open").stderr.splitlines()[-1]
    assert clipmill("--help").returncode == 0
