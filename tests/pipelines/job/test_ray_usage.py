"""Ray's usage module sends nothing. Every HTTP request is intercepted before a name is looked up or a socket opened."""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from tests.pipelines.service.service_rig import free_port

INTERCEPT = """
import os, sys
def intercept(event, arguments):
    if event == "http.client.connect" or (event == "socket.getaddrinfo" and arguments[1] in (80, 443)):
        host = arguments[event == "http.client.connect"]
        if host not in ("127.0.0.1", "localhost"):
            with open(os.environ["INTERCEPTED"], "a") as file:
                print(host, file=file)
            raise OSError("intercepted")
sys.addaudithook(intercept)
sys.intercepting = True
"""
JOB = "import time; from curation.cluster.connection import cluster\nwith cluster(cpus=1): time.sleep(200)"


@pytest.fixture
def environment(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(INTERCEPT)
    (tmp_path / "home").mkdir()
    (tmp_path / "intercepted").touch()
    kept = {
        key: value for key, value in os.environ.items() if not key.startswith("RAY_") and "PROXY" not in key.upper()
    }
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as short:  # Ray's sockets need a short path
        yield kept | {
            "PYTHONPATH": f"{tmp_path}{os.pathsep}{Path(__file__).parents[3]}",
            "HOME": str(tmp_path / "home"),
            "INTERCEPTED": str(tmp_path / "intercepted"),
            "RAY_TMPDIR": short,
            "RAY_AUTH_TOKEN_PATH": str(tmp_path / "token"),
        }


def test_the_interception_sees_a_request_of_the_library_that_ray_uses(environment):
    ask = "import sys, requests; assert sys.intercepting; requests.get('http://127.0.0.2/')"
    subprocess.run([sys.executable, "-c", ask], env=environment, capture_output=True)
    assert Path(environment["INTERCEPTED"]).read_text().split() == ["127.0.0.2"]


def deployed_ray(folder: Path) -> list[str]:
    """`ray start` as compose, KubeRay and Ray's launcher run it in an environment made by deploy/install.sh."""
    (folder / "python").write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
    (folder / "python").chmod(0o755)
    ray = shutil.copy(Path(__file__).parents[3] / "deploy/ray", folder)
    return [ray, "start", "--head", "--block", "--num-cpus=0", f"--port={free_port()}", "--include-dashboard=false"]


@pytest.mark.parametrize("starter", ["job", "cluster", "deployed"])
def test_ray_starts_without_a_request_and_leaves_the_home_folder_empty(environment, starter, tmp_path):
    cluster = ["-m", "pipelines.commands.main", "cluster", "--cpus", "1"]
    cluster += ["--port", str(free_port()), "--dashboard-port", str(free_port())]
    log = Path(environment["RAY_TMPDIR"], "ray/session_latest/logs/dashboard.log")
    command = [sys.executable, *(["-c", JOB] if starter == "job" else cluster)]
    if starter == "deployed":
        command = deployed_ray(tmp_path)
        environment |= {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": "test"}
    with subprocess.Popen(command, env=environment) as ray:
        try:
            while not (log.exists() and "Usage reporting is disabled" in log.read_text()):  # follows the metadata step
                assert ray.poll() is None
                time.sleep(0.2)
            time.sleep(1)  # for the report that statistics are off
        finally:
            ray.terminate()
    assert Path(environment["INTERCEPTED"]).read_text() == ""
    assert not list(Path(environment["HOME"]).iterdir())
