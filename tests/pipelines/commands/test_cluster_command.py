"""`clipmill cluster` in the foreground: however it ends, its Ray ends with it."""

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from click.testing import CliRunner

from curation.cluster import connection
from curation.cluster.connection import ClusterError
from pipelines.commands.main import main
from tests.pipelines.hosts import PROJECT
from tests.pipelines.service.service_rig import free_port

pytestmark = [pytest.mark.xdist_group("ray"), pytest.mark.timeout(300)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[psutil.Process]:
    """The command, once its Ray answers."""
    port, dashboard = free_port(), free_port()
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RAY_")}
    command = [sys.executable, "-m", "pipelines.commands.main", "cluster", "--cpus", "1", "--port", str(port)]
    with (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen(
            [*command, "--dashboard-port", str(dashboard)],
            env=environment | {"HOME": str(tmp_path)}, stdout=log, stderr=log, start_new_session=True,
        )  # fmt: skip
    found = psutil.Process(process.pid)
    below: list[psutil.Process] = []
    try:
        deadline = time.monotonic() + 180
        while not ({"raylet", "gcs_server"} <= {each.name() for each in below} and _answers(dashboard)):
            assert process.poll() is None, (tmp_path / "log").read_text()
            assert time.monotonic() < deadline, (tmp_path / "log").read_text()
            time.sleep(0.2)
            with suppress(psutil.NoSuchProcess):
                below = found.children(recursive=True)
        yield found
    finally:
        for each in [*below, found]:
            with suppress(psutil.NoSuchProcess):
                each.kill()
        process.wait()


def _answers(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.long
def test_ray_ends_with_the_command_that_is_killed(cluster: psutil.Process) -> None:
    below = cluster.children(recursive=True)
    assert len(below) > 3
    cluster.kill()
    _, left = psutil.wait_procs([cluster, *below], timeout=60)
    assert [" ".join(each.cmdline())[:200] for each in left] == []


_RAY = """
import signal, sys, time
from pathlib import Path

signal.signal(signal.SIGTERM, lambda *_: sys.exit(Path("told").touch()))
Path("started").touch()
time.sleep(300)
"""


def _with_fake_ray(folder: Path, program: str) -> list[str]:
    """The command, which runs this program in place of Ray if the folder is on its PYTHONPATH."""
    (folder / "ray" / "scripts").mkdir(parents=True)
    for name, text in (("__init__", ""), ("scripts/__init__", ""), ("scripts/scripts", program)):
        (folder / "ray" / f"{name}.py").write_text(text)
    command = [sys.executable, "-m", "pipelines.commands.main", "cluster", "--port", str(free_port())]
    return [*command, "--dashboard-port", str(free_port())]


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT], ids=["terminated", "interrupted"])
def test_ray_is_told_when_the_command_is_to_end(tmp_path: Path, how: signal.Signals) -> None:
    """By the signal that also reaches it when the command is killed. Here it is a program of ours."""
    command = _with_fake_ray(tmp_path, _RAY)
    with subprocess.Popen(command, cwd=tmp_path, env=os.environ | {"PYTHONPATH": str(tmp_path)}) as process:
        deadline = time.monotonic() + 120
        while not (tmp_path / "started").exists():
            assert process.poll() is None
            assert time.monotonic() < deadline
            time.sleep(0.05)
        process.send_signal(how)
    assert (tmp_path / "told").exists()


@pytest.mark.parametrize(("error", "starts"), [("The current node timed out during startup", 3), ("No room", 1)])
def test_only_a_start_that_timed_out_is_tried_again(tmp_path: Path, error: str, starts: int) -> None:
    command = _with_fake_ray(tmp_path, f"open('starts', 'a').write('x'); raise Exception({error!r})")
    environment = os.environ | {"PYTHONPATH": f"{tmp_path}:{PROJECT}", "HOME": str(tmp_path)}
    ended = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert (ended.returncode, len((tmp_path / "starts").read_text())) == (connection.NO_RAY, starts)
    assert f"Ray did not start: {error}." in ended.stderr
    assert "Ray at http" not in ended.stdout


def test_a_port_that_is_taken_is_refused_in_one_line() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        result = CliRunner().invoke(main, ["cluster", "--port", str(port)])
    assert (result.exit_code, result.output.count("\n")) == (2, 1)
    assert f"port {port} is taken: perhaps by a Ray that runs here" in result.output


@pytest.mark.parametrize("ports", [(16379, 8265), (6379, 18265), (8265, 8265)])
def test_ports_that_ray_needs_itself_are_refused_in_one_line(ports: tuple[int, int]) -> None:
    result = CliRunner().invoke(main, ["cluster", "--port", str(ports[0]), "--dashboard-port", str(ports[1])])
    assert (result.exit_code, result.output.count("\n")) == (2, 1)
    assert "Ray needs two, outside of 10002 to 19999" in result.output
    assert "is taken" not in result.output


def test_joining_without_the_token_is_refused_in_one_line_and_makes_none(tmp_path: Path, nobody: str) -> None:
    environment = {"HOME": str(tmp_path), "RAY_AUTH_TOKEN": None, "RAY_AUTH_TOKEN_PATH": None}
    result = CliRunner().invoke(main, ["cluster", "--join", nobody], env=environment)
    assert (result.exit_code, result.output.count("\n")) == (2, 1)
    assert f"no token in {tmp_path}/.ray/auth_token: copy the head's" in result.output
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("address", ["http://127.0.0.1:8265", "127.0.0.1:port", "127.0.0.1:99999"])
def test_what_is_no_address_of_a_head_is_refused_in_one_line(address: str) -> None:
    result = CliRunner().invoke(main, ["cluster", "--join", address])
    assert (result.exit_code, result.output.count("\n")) == (2, 1)
    assert "expected HOST:PORT" in result.output


def test_an_address_of_ray_client_points_to_submit(nobody: str) -> None:
    with pytest.raises(ClusterError, match="send it with `clipmill submit`"), connection.cluster(f"ray://{nobody}"):
        pass


def test_a_ray_that_a_job_starts_listens_only_on_loopback(ray_cluster) -> None:
    servers = [each for each in psutil.Process().children() if each.name() in ("raylet", "gcs_server")]
    sockets = [each for server in servers for each in server.net_connections() if each.status == psutil.CONN_LISTEN]
    assert {each.laddr.ip.removeprefix("::ffff:") for each in sockets} == {"127.0.0.1"}
    assert connection.is_on_loopback(ray_cluster.address)


def test_a_tmpdir_that_is_too_long_for_sockets_is_passed_over(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("RAY_TMPDIR", raising=False)
    for given, used in (("/scratch/ann", "/scratch/ann"), ("/scratch/slurm_jobdir/1355700/tmp.node0016", "/tmp")):
        monkeypatch.setenv("TMPDIR", given)
        assert connection.temporary_folder() == used
