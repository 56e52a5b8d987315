"""A spec sent to a cluster through Ray Jobs runs there with this checkout's code, and can be watched and stopped."""

import os
import shlex
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner, Result
from hypothesis import example, given
from hypothesis import strategies as st

from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.job.cluster.ray_jobs import RayJobs, RayUnreachable, _busy
from pipelines.spec import Spec, parse_spec
from pipelines.spec.changes import Scoring
from tests.examples import examples
from tests.media import small_bikes
from tests.pipelines.conftest import Cluster

pytestmark = [pytest.mark.xdist_group("ray"), pytest.mark.timeout(900)]  # wall seconds on a busy machine


def clipmill(*arguments: str) -> Result:
    return CliRunner().invoke(main, list(arguments))


def test_the_nodes_and_their_load_are_read_from_rays_dashboard(ray_cluster: Cluster) -> None:
    from ray.autoscaler._private.util import parse_usage

    jobs, deadline = RayJobs(ray_cluster.dashboard), time.monotonic() + 60
    while len(nodes := jobs.node_loads()) < len(jobs.nodes()):
        assert time.monotonic() < deadline, nodes
        time.sleep(0.5)
    assert nodes[0].is_head
    assert sum(node.cpus for node in nodes) == sum(node.get("CPU", 0) for node in jobs.nodes())
    assert all(0 <= (node.busy_cpus or 0) <= node.cpus for node in nodes)
    assert jobs.dashboard() == ray_cluster.dashboard
    usage = "\n".join(parse_usage({"CPU": (5.0, 8.0), "CPU_group_a1": (1.0, 4.0), "GPU": (0.5, 2.0)}, verbose=True))
    assert (_busy(usage, "CPU"), _busy(usage, "GPU")) == (5.0, 0.5), "what a placement group reserves is not free"


@pytest.mark.quick
def test_a_job_is_submitted_followed_and_done(
    ray_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "films").mkdir()
    (tmp_path / "films" / "bikes.mp4").write_bytes(small_bikes().read_bytes())
    spec = tmp_path / "job.yaml"
    spec.write_text("input: {uris: films}\noutput: out\nclips: {min: 1 s, max: 4 s}\nscores: {text: off}\n")
    spec.write_text(f"{spec.read_text()}scorers: ['mine:tall']\n")
    (tmp_path / "mine.py").write_text("import clipmill\n@clipmill.scorer\ndef tall(height): return height")
    monkeypatch.chdir(tmp_path)
    done = clipmill("submit", str(spec), "--ray", "--address", ray_cluster.dashboard, "--wait")
    assert done.exit_code == 0, done.output
    job, *log = done.stdout.splitlines()
    assert any("1/1 video" in line for line in log)
    dataset = Dataset(tmp_path / "out")  # relative paths were made absolute before they were sent
    assert dataset.sources()["status"].to_pylist() == ["ok"]
    assert dataset.clips().num_rows > 0
    assert dataset.clips()["tall"].to_pylist() == dataset.clips()["height"].to_pylist()
    assert (tmp_path / "out" / "report.html").exists()
    assert clipmill("status", job, "--ray", "--address", ray_cluster.dashboard).output == "SUCCEEDED\n"
    listed = clipmill("status", "--ray", "--address", ray_cluster.dashboard).output
    assert f"{job}  SUCCEEDED  {tmp_path / 'out'}" in listed
    assert "1/1 video" in clipmill("logs", job, "--ray", "--address", ray_cluster.dashboard).output
    stopped = clipmill("stop", job, "--ray", "--address", ray_cluster.dashboard)
    assert stopped.exit_code == 2
    assert f"{job} is not running (SUCCEEDED)" in stopped.output


def test_a_job_is_stopped_and_says_so(ray_cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "bikes.mp4").write_bytes(small_bikes().read_bytes())
    spec = tmp_path / "job.yaml"
    spec.write_text(f"input: {{uris: {tmp_path}}}\noutput: {tmp_path / 'out'}\nscores: {{text: off}}\n")
    submitted = clipmill("submit", str(spec), "--ray", "--installed", "--address", ray_cluster.dashboard)
    assert submitted.exit_code == 0, submitted.output
    job = submitted.stdout.strip()
    address = ("--ray", "--address", ray_cluster.dashboard)
    deadline = time.monotonic() + 120
    while clipmill("status", job, *address).output.strip() == "PENDING" and time.monotonic() < deadline:
        time.sleep(0.2)
    assert clipmill("stop", job, *address).output == f"stopping {job}\n"
    while (state := clipmill("status", job, *address).output.strip()) == "RUNNING" and time.monotonic() < deadline:
        time.sleep(0.2)
    assert state == "STOPPED"
    assert "curate - --address auto" in clipmill("logs", job, *address).output, "the clipmill of the cluster"


@pytest.mark.parametrize(
    "command", [["submit", "job.yaml"], ["status"], ["status", "x"], ["logs", "x"], ["stop", "x"], ["list"]]
)
def test_a_cluster_that_is_not_there_is_one_line(
    command: list[str], nobody: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.yaml").write_text("input: {uris: films}\n")
    monkeypatch.setattr("pipelines.commands.submit._STARTUP_S", 0.0)
    result = clipmill(*command, "--ray", "--address", f"http://{nobody}")
    assert result.exit_code == 2
    assert result.output.startswith(f"clipmill: Ray at http://{nobody}: ")
    assert result.output.count("\n") == 1


_EARLY = """
import os, sys
from pathlib import Path
import pipelines.service.app, pipelines.service.jobs.manager
from pipelines.job.cluster.ray_jobs import RayJobs, RayUnreachable

jobs = RayJobs(sys.argv[2])  # what `clipmill serve` does while `clipmill cluster` starts
try:
    jobs.list()
except RayUnreachable as error:
    print(error)
token = Path.home() / ".ray" / "auth_token"
token.parent.mkdir()
token.write_text("secret")
jobs.address = sys.argv[1]
try:
    jobs.list()
except RayUnreachable:
    print(os.environ["RAY_AUTH_MODE"])
"""


@pytest.mark.long
def test_the_token_of_a_cluster_that_is_being_started_is_found(nobody: str, tmp_path: Path) -> None:
    environment = {key: value for key, value in os.environ.items() if not key.startswith("RAY_")}
    environment["HOME"] = str(tmp_path)
    with ThreadingHTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as anybody:
        threading.Thread(target=anybody.serve_forever, daemon=True).start()
        command = [sys.executable, "-c", _EARLY, f"http://127.0.0.1:{anybody.server_port}", f"http://{nobody}"]
        run = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)
        anybody.shutdown()
    said = f"Ray at http://{nobody}: nobody answers there; `clipmill cluster` starts Ray on this machine"
    assert run.stdout.splitlines() == [said, "token"], run.stderr


class YoungCluster:
    """Answers as Ray does in its first seconds."""

    def __init__(self, refusals: int, message: str) -> None:
        self.refusals, self.message = refusals, message
        self.submitted: dict[str, Any] = {}

    def submit_job(self, **job: Any) -> str:
        self.submitted = job
        self.refusals -= 1
        if self.refusals >= 0:
            raise RuntimeError(self.message)
        return "clipmill-1"


def test_a_cluster_that_has_just_started_is_waited_for(tmp_path: Path) -> None:
    spec = Spec.model_validate({"input": {"uris": [str(tmp_path)]}, "output": str(tmp_path / "out")})
    no_agent = "Request failed with status code 500: No available agent to submit job, please try again later.."
    jobs = RayJobs()
    jobs._connected = YoungCluster(1, no_agent)  # type: ignore[assignment]
    assert jobs.submit(spec) == "clipmill-1"
    jobs._connected = YoungCluster(1, "Request failed with status code 500: quota")  # type: ignore[assignment]
    with pytest.raises(RayUnreachable, match="quota"):
        jobs.submit(spec)


def submitted(spec: Spec, installed: bool) -> dict[str, Any]:
    """What Ray is asked to run."""
    jobs, ray = RayJobs(), YoungCluster(0, "")
    jobs._connected = ray  # type: ignore[assignment]
    jobs.submit(spec, installed=installed)
    return ray.submitted


@given(name=st.text(), output=st.text())
@example(name="a\x85b", output="END\nEND\n")
@examples(50)
def test_where_clipmill_is_installed_the_command_carries_the_spec(name: str, output: str) -> None:
    """Whatever its texts hold: nothing of it is a command to the shell, and no node has anything to unpack."""
    spec = parse_spec({"input": {"uris": [f"s3://{name}", "s3://a\nEND\necho $HOME"]}, "output": f"s3://{output}"}, "x")
    job = submitted(spec, installed=True)
    assert job["runtime_env"].keys() == {"env_vars"}
    command = job["entrypoint"].replace(
        "exec python -P -m pipelines.commands.main curate - --address auto <<", "exec cat <<", 1
    )
    shown = subprocess.run(["sh", "-c", command], capture_output=True, check=True).stdout
    assert parse_spec(yaml.safe_load(shown.decode()), "shown") == spec


@pytest.mark.parametrize("installed", [True, False])
def test_scores_are_a_command_of_their_own(installed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")  # else the cluster at the default address is asked
    spec = Spec.model_validate({"input": {"uris": ["s3://films"]}, "output": "s3://out"})
    jobs, ray = RayJobs(), YoungCluster(0, "")
    jobs._connected = ray  # type: ignore[assignment]
    jobs.submit(spec, installed=installed, scoring=Scoring(("models.roles={flow: dis}", "scores.text=$(x)"), "moving"))
    words = shlex.split(ray.submitted["entrypoint"])
    assert words[:6] == ["exec", "python", "-P", "-m", "pipelines.commands.main", "score"]
    options = ["--set=models.roles={flow: dis}", "--set=scores.text=$(x)", "--decision=moving", "--address", "auto"]
    assert words[6:] == ["s3://out", *options]


@pytest.mark.parametrize("installed", [True, False])
def test_inputs_can_be_added_to_a_dataset(installed: bool) -> None:
    jobs, ray = RayJobs(), YoungCluster(0, "")
    jobs._connected = ray  # type: ignore[assignment]
    jobs.submit(
        parse_spec({"input": {"uris": ["s3://more"]}, "output": "s3://out"}, "x"), installed=installed, add=True
    )
    assert " --address auto --add" in ray.submitted["entrypoint"].splitlines()[0]


@pytest.mark.parametrize(("films", "installed"), [(2000, True), (1, False)])
def test_a_long_spec_or_one_for_a_cluster_without_clipmill_is_uploaded(films: int, installed: bool) -> None:
    uris = [f"s3://films/{k:060d}" for k in range(films)]
    job = submitted(Spec.model_validate({"input": {"uris": uris}, "output": "s3://out"}), installed)
    assert job["entrypoint"] == "exec python -P -m pipelines.commands.main curate job.yaml --address auto"
    assert "working_dir" in job["runtime_env"]
    assert ("py_modules" in job["runtime_env"]) is not installed


def test_a_job_that_is_not_known_is_one_line(ray_cluster: Cluster) -> None:
    result = clipmill("status", "nosuchjob", "--ray", "--address", ray_cluster.dashboard)
    assert result.exit_code == 2
    assert "nosuchjob" in result.output
    assert result.output.count("\n") == 1
