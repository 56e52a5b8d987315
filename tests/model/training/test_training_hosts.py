"""Training on two machines behind the manual's firewall, each of which finds its own name at 127.0.1.1."""

import json
import re
import shutil
import signal
import time
from dataclasses import replace
from pathlib import Path

import pytest

from model.training.run_file.config import StageComputeConfig
from tests.model.training.training_configs import FEW, small_run, written
from tests.pipelines.firewall import close_other_ports
from tests.pipelines.hosts import Hosts, wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.xdist_group("hosts")]
# As after `ray start --head`: it has a dashboard and no token, and is noted as the machine's current cluster.
OPEN_CLUSTER = """
import signal, ray
from ray._private.utils import write_ray_address
from curation.cluster.connection import start
start(1, include_dashboard=True)
write_ray_address(ray.get_runtime_context().gcs_address)
print("is up", flush=True)
signal.pause()
"""


@pytest.mark.parametrize("launcher", ["environment", "ray"])
def test_ranks_name_a_closed_port_and_train_behind_the_documented_firewall(tmp_path, shards, launcher):
    with Hosts(tmp_path) as hosts:
        head, worker = hosts.add("head"), hosts.add("worker")
        close_other_ports(head, trains=True)
        close_other_ports(worker)
        if launcher == "ray":  # on a network without a gateway, Ray needs the names to find its nodes' addresses
            head.start_head(cpus=1)
            worker.join(head, cpus=1)
        for own, other in ((head, worker), (worker, head)):
            names = f"127.0.0.1 localhost\n127.0.1.1 {own.name}\n{other.address} {other.name}\n"
            own.file("/srv/hosts").write_text(names)
            own.run("mount", "--bind", "/srv/hosts", "/etc/hosts")
        data = shutil.copytree(shards, hosts.shared / "shards")
        config = small_run(hosts.shared / "run", data, f"preset: image-to-video-320, {FEW}")
        train = ["clipmill", "train", written(hosts.shared, config)]

        def launch():
            if launcher == "ray":
                options = ["--ray", "--address", "auto", "--workers", 2, "--retries", 0]
                return [head.start(*train, *options, RAY_AUTH_MODE="token", TORCHINDUCTOR_CACHE_DIR="/srv/kernels")]
            group = {"WORLD_SIZE": "2", "MASTER_ADDR": "head", "MASTER_PORT": "29500"}
            return [head.start(*train, RANK="0", **group), worker.start(*train, RANK="1", **group)]

        blocked = launch()
        assert 0 not in [each.wait() for each in blocked]
        print(blocked[0].output)
        assert re.search(rf"head cannot reach worker \({worker.address}\) on TCP port \d+", blocked[0].output)
        assert "Traceback" not in blocked[0].output
        close_other_ports(worker, trains=True)
        for command in launch():
            assert command.wait() == 0, command.output
        if launcher == "ray":
            assert worker.file("/srv/kernels").is_dir(), "torch makes it on a rank that has the command's variable"
            assert list(worker.file("/tmp/ray").glob("session_2*/logs/worker-*.out"))
        assert list(hosts.shared.glob("run/*/checkpoints/step-00000002/__1_*.distcp"))


@pytest.mark.parametrize("launcher", ["alone", "environment", "ray", "torchrun"])
def test_a_run_on_one_machine_listens_only_on_loopback(tmp_path, shards, launcher):
    with Hosts(tmp_path) as hosts:
        scratch = f"/srv/{'scratch-of-a-scheduler/' * 5}tmp"
        host = hosts.add("head", TMPDIR=scratch, OMP_NUM_THREADS="1")
        host.file(scratch).mkdir(parents=True)
        data = shutil.copytree(shards, hosts.shared / "shards")
        config = small_run(hosts.shared / "run", data, f"preset: image-to-video-320, {FEW}")
        train = ["clipmill", "train", written(hosts.shared, config)]
        if launcher == "environment":
            group = {"WORLD_SIZE": "2", "LOCAL_WORLD_SIZE": "2", "MASTER_ADDR": "head", "MASTER_PORT": "29500"}
            commands = [host.start(*train, RANK=rank, LOCAL_RANK=rank, **group) for rank in "01"]
        elif launcher == "torchrun":  # as the manual has it
            torchrun = ["torchrun", "--rdzv-backend", "c10d", "--rdzv-conf", "store_type=file", "--nproc-per-node", 2]
            commands = [host.start(*torchrun, "--no-python", *train, TORCH_DISABLE_SHARE_RDZV_TCP_STORE="1")]
        else:
            commands = [host.start(*train, *(["--ray", "--workers", 2] if launcher == "ray" else []))]
        assert host.open_ports(until=lambda: all(each.poll() is not None for each in commands)) == set()
        for command in commands:
            assert command.wait() == 0, command.output


def test_a_run_on_its_own_ray_outlasts_the_start_of_an_open_cluster_on_its_host(tmp_path, shards):
    with Hosts(tmp_path) as hosts:
        host = hosts.add("head", RAY_AUTH_MODE="disabled")
        data = shutil.copytree(shards, hosts.shared / "shards")
        config = small_run(hosts.shared / "run", data, f"preset: image-to-video-320, steps: 100000, {FEW}")
        options = ["--ray", "--address", "local", "--workers", 1, "--retries", 0]
        command = host.start("clipmill", "train", written(hosts.shared, config), *options)
        command.wait_for("loading the model")
        host.start("python", "-c", OPEN_CLUSTER).wait_for("is up")
        time.sleep(10)  # Ray Train looks for its controller every second
        assert command.poll() is None, command.output
        command.send_signal(signal.SIGINT)
        assert command.wait() == 143, command.output
        assert "saved" in command.output


def test_the_link_between_two_hosts_carries_the_counted_bytes_and_the_losses_are_those_of_one_rank(tmp_path, shards):
    """Two ranks on each host, with three micro-steps a step."""
    steps = 8
    with Hosts(tmp_path) as hosts:
        head, worker = hosts.add("head"), hosts.add("worker")
        data = shutil.copytree(shards, hosts.shared / "shards")
        stage = f"preset: image-to-video-320, global_batch: 12, steps: {steps}"
        config = small_run(hosts.shared / "run", data, stage)
        config = replace(config, compute=replace(config.compute, exact=False))
        config = replace(config, stages=(replace(config.stages[0], compute=StageComputeConfig(micro_batch=1)),))
        torchrun = ["torchrun", "--nnodes=2", "--nproc-per-node=2", "--master-addr=head", "--master-port=29500"]
        train = ["-m", "model.commands.train", written(hosts.shared, config)]
        first = head.start(*torchrun, "--node-rank=0", *train)
        second = worker.start(*torchrun, "--node-rank=1", *train)
        metrics, sent = hosts.shared / "run/01-image-to-video-320/metrics.jsonl", {}

        def has_ended():
            if metrics.exists() and (step := metrics.read_text().count("\n")) not in sent:
                sent[step] = sent_bytes(worker)
            return first.poll() is not None

        wait_until(has_ended, 800, lambda: first.output, every_s=0.02)
        assert (first.wait(), second.wait()) == (0, 0), first.output
        head.run("clipmill", "train", written(hosts.shared, replace(config, output=str(hosts.shared / "alone"))))
    assert "replicate 2 x 2 shards" in first.output
    counted = 2 * 1e9 * float(re.search(r"a rank sends (\S+) GB", first.output)[1])
    measured = (sent[steps - 1] - sent[1]) / (steps - 2)
    print(f"a host sent {measured:,.0f} bytes a step; counted: {counted:,.0f}")
    assert measured == pytest.approx(counted, rel=0.2)
    alone = hosts.shared / "alone/01-image-to-video-320/metrics.jsonl"
    ours, theirs = ([json.loads(line)["loss"] for line in each.read_text().splitlines()] for each in (metrics, alone))
    assert ours == pytest.approx(theirs, rel=1e-4)


def sent_bytes(host):
    (line,) = [each for each in Path(f"/proc/{host._pid}/net/dev").read_text().splitlines() if "eth0" in each]
    return int(line.split()[9])
