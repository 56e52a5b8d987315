"""`clipmill cluster --join` on separate hosts, behind a firewall that opens only the documented ports."""

import signal
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
import yaml

from pipelines.catalog.dataset import Dataset
from tests.pipelines.firewall import close_other_ports, dropped_packets
from tests.pipelines.hosts import HOME, TOKEN, Command, Host, Hosts
from tests.pipelines.service.service_films import write_films

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.xdist_group("hosts")]

_SCORER = """
import clipmill

@clipmill.scorer(frames=clipmill.Frames(fps=1, short_side=64))
def brightness(frames):
    return frames.mean()
"""
_ON_WORKER = """
import ray, socket, time
from curation.cluster.connection import cluster
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy as On

class Actor:
    def large(self, data):
        return socket.gethostname(), data

def workers():
    return [each["NodeID"] for each in ray.nodes() if each["Alive"] and each["NodeManagerHostname"] == "worker"]

with cluster("auto"):
    while len(workers()) > 1:  # the head lists a rebooted host's old node until its health checks have failed
        time.sleep(0.5)
    [node] = workers()
    options = {"scheduling_strategy": On(node, False), "runtime_env": {"env_vars": {"A": "1"}}}
    actor = ray.remote(Actor).options(num_cpus=1, **options).remote()
    print("ran on", ray.get(actor.large.remote(ray.put(bytes(10**7))), timeout=120)[0])
"""
_UNTIL_DRAINING = """
    while node not in ray._private.state.state.get_draining_nodes():
        time.sleep(0.1)
    time.sleep(3)
    print("draining, and still on", ray.get(actor.large.remote(b""))[0])
"""


@dataclass
class Cluster:
    hosts: Hosts
    head: Host
    worker: Host
    started: Command


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A head that runs, and a worker that has not joined."""
    with Hosts(tmp_path_factory.mktemp("joining")) as hosts:
        head, worker = hosts.add("head"), hosts.add("worker")
        close_other_ports(head)
        yield Cluster(hosts, head, worker, head.start_head(cpus=1))


@pytest.fixture
def worker(cluster: Cluster) -> Host:
    cluster.worker.reboot()
    close_other_ports(cluster.worker)
    return cluster.worker


def test_a_wrong_token_is_refused_in_one_line(cluster: Cluster, worker: Host) -> None:
    said = worker.run("clipmill", "cluster", "--join", "head", code=2, RAY_AUTH_TOKEN="wrong")
    assert said.count("\n") == 1
    assert "the head at head:6379 refuses the token in RAY_AUTH_TOKEN: copy" in said


def test_a_job_runs_behind_the_documented_firewall(cluster: Cluster, worker: Host) -> None:
    head, shared = cluster.head, cluster.hosts.shared
    assert f"run: clipmill cluster --join {head.address}:6379\n" in cluster.started.output
    joined = worker.join(head, cpus=2)
    assert "ran on worker" in head.run("python", "-c", _ON_WORKER)
    spec = {"input": {"uris": [str(write_films(shared / "videos", 2))]}, "output": str(shared / "out")}
    spec |= {"clips": {"min": "1 s"}, "scores": {"text": "off"}, "scorers": ["mine:brightness"]}
    head.file(f"{HOME}/job.yaml").write_text(yaml.safe_dump(spec))
    head.file(f"{HOME}/mine.py").write_text(_SCORER)
    head.run("clipmill", "submit", "job.yaml", "--ray", "--installed", "--wait")
    assert Dataset(shared / "out").sources()["status"].to_pylist() == ["ok", "ok"]
    assert Dataset(shared / "out").clips()["brightness"].null_count == 0
    assert (dropped_packets(head), dropped_packets(worker)) == (0, 0)
    assert joined.output == f"Joined the cluster at head:6379 as {worker.address}   (Ctrl-C leaves it)\n"


def test_a_worker_drains_on_sigterm(cluster: Cluster, worker: Host) -> None:
    joined = worker.join(cluster.head, cpus=1)
    driver = cluster.head.start("python", "-c", _ON_WORKER + _UNTIL_DRAINING)
    driver.wait_for("ran on worker")
    joined.send_signal(signal.SIGTERM)
    driver.wait_for("draining, and still on worker")
    assert joined.wait() == 0
    assert "running work has 25 s" in joined.output
    assert worker.processes("raylet") == []


def test_a_worker_joins_again_after_its_raylet_or_the_head_has_ended(cluster: Cluster, worker: Host) -> None:
    joined = worker.join(cluster.head, cpus=1)
    [raylet] = worker.processes("raylet/raylet ")
    raylet.terminate()
    joined.wait_for("Joined", times=2)
    cluster.head.reboot()
    close_other_ports(cluster.head)
    cluster.started = cluster.head.start_head(cpus=1)
    joined.wait_for("Joined", times=3)
    assert joined.output.count("Lost the cluster") == 2
    assert "ran on worker" in cluster.head.run("python", "-c", _ON_WORKER)


def test_a_worker_waits_for_a_head_that_is_not_there_yet(tmp_path) -> None:
    with Hosts(tmp_path) as hosts:
        head, worker = hosts.add("head", RAY_AUTH_TOKEN="same"), hosts.add("worker", RAY_AUTH_TOKEN="same")
        joining = worker.start("clipmill", "cluster", "--join", "head:6379", "--cpus", 1)
        joining.wait_for("Waiting for the head at head:6379: Connection refused")
        head.start_head(cpus=1)
        joining.wait_for("Joined")
        assert not worker.file(TOKEN).exists()


def test_until_others_may_join_every_port_is_on_loopback_and_a_long_tmpdir_does_no_harm(tmp_path) -> None:
    with Hosts(tmp_path) as hosts:
        scratch = f"/srv/{'scratch-of-a-scheduler/' * 5}tmp"
        head, worker = hosts.add("head", TMPDIR=scratch), hosts.add("worker", RAY_AUTH_TOKEN="any")
        head.file(scratch).mkdir(parents=True)
        videos = write_films(hosts.shared / "videos", 1)
        options = [videos, "--set", "scores.text=off", "--preset", "none"]

        def run(*words: object) -> None:
            command = head.start("clipmill", *words)
            assert head.open_ports(until=lambda: command.poll() is not None) == set()
            assert command.wait() == 0, command.output

        run("curate", *options, "-o", "own", "--address", "local")
        head.start("clipmill", "cluster", "--cpus", 2).wait_for("To add others, start it with --allow-join")
        head.start("clipmill", "serve", "datasets", "--input", videos, "--installed").wait_for("Ctrl-C")
        run("submit", *options, "-o", "served", "--wait")
        run("doctor", "--address", "auto")
        run("doctor", "--address", "localhost:6379")
        run("status", "--ray", "--address", "127.0.0.1:6379")
        worker.start("clipmill", "cluster", "--join", "head").wait_for("If it runs, start it with --allow-join")
