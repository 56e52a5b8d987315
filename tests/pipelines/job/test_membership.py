"""Jobs on a real Ray hear of each other, check their nodes, and keep work off a bad one."""

import socket
import subprocess
import sys
import time
from concurrent.futures import Future
from types import SimpleNamespace

import pytest
import ray
from click.testing import CliRunner

from curation.storage.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.commands.main import main
from pipelines.errors import Refused
from pipelines.job.cluster import membership
from pipelines.job.cluster.membership import Membership
from pipelines.job.resources.share import Claim
from tests.pipelines.job.jobs import job, write_short_films
from tests.pipelines.service.service_rig import free_port

on_ray = pytest.mark.xdist_group("ray")


def wait_for_cpus(member, cpus):
    deadline = time.monotonic() + 90
    while member.negotiate(Claim()).share.cpus != cpus:
        assert time.monotonic() < deadline
        time.sleep(0.05)


@on_ray
def test_a_share_follows_the_other_jobs_also_one_that_was_killed(ray_cluster, monkeypatch):
    monkeypatch.setattr(membership, "_EVERY_S", 0.1)
    monkeypatch.setattr(membership, "_SILENT_S", 2.0)
    with Membership(None, print) as first:
        wait_for_cpus(first, 2)
        with Membership(None, print) as second:
            wait_for_cpus(second, 1)
            wait_for_cpus(first, 1)
        wait_for_cpus(first, 2)
        membership.Claims().exchange(Claim())
        wait_for_cpus(first, 1)
        wait_for_cpus(first, 2)


@on_ray
def test_a_job_makes_room_for_a_placement_group_as_of_a_training_run(ray_cluster, monkeypatch):
    monkeypatch.setattr(membership, "_EVERY_S", 0.1)
    with Membership(None, print) as member:
        wait_for_cpus(member, 2)
        group = ray.util.placement_group([{"CPU": 1}])
        try:
            wait_for_cpus(member, 1)
        finally:
            ray.util.remove_placement_group(group)
        wait_for_cpus(member, 2)


@on_ray
def test_a_job_is_refused_if_no_node_has_its_version(ray_cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(membership, "code_digest", lambda: "another")
    with pytest.raises(Refused, match=r"no node can run stage source; \S+: runs another version of Clipmill"):
        curate(job(write_short_films(tmp_path / "videos", 1), tmp_path / "out"))
    assert not (tmp_path / "out").exists()


@on_ray
def test_a_node_that_is_checked_after_the_work_has_ended_is_not_blamed(ray_cluster, tmp_path, monkeypatch):
    answer, questions, warnings = Future(), [], []

    def ask_slow_node(node, check, needs):
        questions.append((check, needs))
        return SimpleNamespace(future=lambda: answer)

    monkeypatch.setattr(membership, "ask_node", ask_slow_node)
    with Membership(Storage(tmp_path), warnings.append):
        [(check, needs)] = questions
        assert check(needs).problem is None
    answer.set_result(check(needs))
    assert warnings == []


@on_ray
def test_doctor_checks_every_node(ray_cluster, tmp_path):
    doctor = ["doctor", "--address", ray_cluster.address, "--output", str(tmp_path), "--input", __file__]
    result = CliRunner().invoke(main, doctor)
    assert (result.exit_code, "ok      2 CPUs, 0 GPUs\n\n1 of 1 node is fit" in result.output) == (0, True)
    result = CliRunner().invoke(main, [*doctor, "--input", "/not/mounted"])
    assert (result.exit_code, "FAILED  cannot read the input /not/mounted" in result.output) == (1, True)
    assert not list(tmp_path.iterdir())


_ONE_BAD_NODE = """
import os, sys, time, clipmill, ray, workers.tasks
from ray.cluster_utils import Cluster
from curation.ray_usage import no_usage_requests
from curation.cluster.connection import cluster
from pipelines.job.cluster.membership import Membership
from workers.tasks import each, using

def healthy(*_):
    if "IS_BAD" in os.environ:
        raise OSError("the disk is failing")
    return 1

def is_on_bad_node():
    time.sleep(0.1)
    return "IS_BAD" in os.environ

def after_the_bad_node_has_begun(work, flag):
    # Otherwise the good node could finish all tasks while the workers of the other one start.
    if "IS_BAD" in os.environ:
        open(flag, "w").close()
    while not os.path.exists(flag):
        time.sleep(0.05)
    return work()

def on_both_nodes(work, number):
    return each(after_the_bad_node_has_begun, [(work, os.path.abspath(work.__name__))] * number)

def slow():
    time.sleep(600 if "IS_BAD" in os.environ else 0.1)
    return 1

class Fussy(clipmill.Scorer):
    columns, timeout_s = [clipmill.Column("fussy", "number")], None
    def score(self, clips): return [healthy() / (clip.row["frames"] - 30) for clip in clips]

def small():
    # A node ends if its agents take over 15 s to choose their ports, as they can on a busy machine.
    ports = ("dashboard_agent_listen_port", "metrics_agent_port", "metrics_export_port", "runtime_env_agent_port")
    return {"object_store_memory": 100 << 20} | {name: int(sys.argv.pop()) for name in ports}

nodes = Cluster(enable_token_auth=False)
with no_usage_requests():
    nodes.add_node(num_cpus=1, include_dashboard=False, **small())
    os.environ["IS_BAD"] = "yes"
    nodes.add_node(num_cpus=3, **small())
    del os.environ["IS_BAD"]
try:
    job = dict(preset="none", scorers=[Fussy], address=nodes.address, clips={"min": "1 s"}, scores={"text": "off"})
    print(clipmill.curate("videos", "out", **job).to_arrow().select(["fussy", "fussy_error"]).to_pylist())
    with cluster(nodes.address):
        answer, segment = ray.remote(num_returns=2)(lambda: 1 / 0).remote()  # as a step that has lost its input
        answer.future().exception()
        del segment
        with Membership(None, print) as member, using(lambda: 4, member.trust):
            print(sum(on_both_nodes(healthy, 12)), "tasks")
            print(sum(each(is_on_bad_node, [()] * 8)), "later tasks on the bad node")
        with Membership(None, print) as member, using(lambda: 4, member.trust):
            workers.tasks._SLOW_S = 3
            print(sum(on_both_nodes(slow, 6)), "tasks")
finally:
    nodes.shutdown()
"""


@pytest.mark.long
@on_ray
@pytest.mark.timeout(900)
def test_what_fails_on_one_node_is_done_on_the_other(tmp_path, monkeypatch):
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")
    monkeypatch.delenv("RAY_IGNORE_UNHANDLED_ERRORS", raising=False)
    write_short_films(tmp_path / "videos", 3)
    ports = set()
    while len(ports) < 8:
        ports.add(str(free_port()))
    done = subprocess.run([sys.executable, "-c", _ONE_BAD_NODE, *ports], cwd=tmp_path, capture_output=True, text=True)
    assert all(f"'fussy': {value}," in done.stdout for value in (1.0, 0.5)), done.stdout + done.stderr
    assert f"(on {socket.gethostname()})" in done.stdout, "the clip that fails everywhere"
    assert "times as long as the others\n6 tasks" in done.stdout, done.stderr
    assert "failed in stage fussy where another succeeded: internal_error: OSError: the disk is failing" in done.stderr
    assert "failed in Ray tasks where another succeeded: the disk is failing" in done.stdout, done.stderr
    assert "tried again later: fails where others succeed (the disk is failing)\n12 tasks" in done.stdout
    assert "0 later tasks on the bad node" in done.stdout
    assert "Unhandled error" not in done.stderr
    assert "failed attempt" in (tmp_path / "out/report.html").read_text()
