"""One run on four hosts, with its shards and output on S3, meets every fault and ends without a person.

`pytest -s` shows how long each restart took, beside the plain start.
"""

import json
import re
import shutil
import signal
import time
from pathlib import Path

import pytest
import torch

from model.data.latents import autoencoder_hash, pack_latents
from model.families.svd.starting_point import starting_point
from model.tasks import VideoModel
from model.training.launch.history import History, Record
from model.training.run import run
from model.training.run_file.config_file import parse_config
from model.training.stage_data.latents_check import AUTOENCODER
from tests.model.smallest_network import smallest_network
from tests.model.training.training_shards import clip, write_shard
from tests.pipelines.hosts import KEYS, STORE, Hosts, wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(6000), pytest.mark.xdist_group("hosts")]

STEPS = 200
OUTAGE_S = 120
PATIENCE_S = 900
RUN_FILE = """
output: {root}/run
data: {{shards: [{root}/shards], workers: 1}}
model: {model}
compute: {{precision: fp32, micro_batch: 1, checkpointing: none}}
saving: {{every: 10, validate_every: 0, log_every: 1}}
recovery: {{bad_update: skip}}
stages:
  - {{preset: video-256, tiny: true, name: a, height: 32, width: 32, frames: 4, global_batch: 4, steps: {steps},
     trainable: '(conv_in|conv_out|add_embedding|.*(conv1|norm1|to_q))\\..*'}}
"""
DAMAGE = """
import s3fs
fs = s3fs.S3FileSystem()
newest = max(fs.glob("data/run/01-a/checkpoints/*/manifest.json")).rpartition("/")[0]
file = max(fs.glob(f"{newest}/*.distcp"), key=fs.size)
data = bytearray(fs.cat(file))
data[len(data) // 2 : len(data) // 2 + 65536] = bytes(65536)
fs.pipe(file, bytes(data))
"""


def save_starting_model(root: Path) -> None:
    model = "{size: tiny, autoencoder: haar, text_encoder: words}"  # CLIP would add seconds of imports to each start
    config = parse_config(RUN_FILE.format(root=root, model=model, steps=1))
    with smallest_network():
        starting_point(config, config.stages[0], None).save(root / "start")


def lines_of(output: Path) -> list[dict]:
    return [json.loads(line) for line in (output / "01-a/metrics.jsonl").read_text().splitlines()]


@pytest.fixture(scope="module")
def undisturbed(tmp_path_factory) -> Path:
    """A folder with the shards, the starting model and the run of one process. One sample overflows the loss."""
    root = tmp_path_factory.mktemp("undisturbed")
    (root / "shards").mkdir()
    for shard in range(4):
        seeds = range(20 * shard, 20 * shard + 20)
        clips = [clip(seed, size=(32, 48)) for seed in seeds]
        write_shard(root / f"shards/{shard}.tar", clips)
    save_starting_model(root)
    huge, ends = torch.full((4, 48, 8, 8), 1e30), torch.zeros((2, 32, 32, 3), dtype=torch.uint8)
    facts = clip(0, frames=4, size=(32, 32))[2]
    facts[AUTOENCODER] = autoencoder_hash(VideoModel.load(root / "start").autoencoder)
    write_shard(root / "shards/4.tar", [("huge", pack_latents(huge, 0 * huge, ends, 12), facts, "a")], "latents")
    run(parse_config(RUN_FILE.format(root=root, model=f"{{start: {root}/start}}", steps=STEPS)))
    return root


class OnRay:
    title = "ray::RayTrainWorker"

    def __init__(self, nodes):
        self._head, self.joined = nodes[0], {}
        self._head.start_head(cpus=2)
        for node in nodes[1:]:
            self.join(node)

    def join(self, node):
        self.joined[node.name] = node.join(self._head, cpus=2)

    def start(self, config):
        return self._head.start("clipmill", "train", config, "--ray", "--address", "head:6379", "--workers", "2:4")


class UnderTorchrun:
    title = "-u -m model.commands.train"

    def __init__(self, nodes):
        self._nodes = nodes

    def join(self, node):
        options = ["--nnodes=2:4", "--max-restarts=1000", "--rdzv-backend=c10d", "--rdzv-endpoint=head:29400"]
        command = ["torchrun", *options, "-m", "model.commands.train", self._config]
        return node.start(*command, TORCH_ELASTIC_SHUTDOWN_TIMEOUT="600", TORCH_DISABLE_SHARE_RDZV_TCP_STORE="1")

    def start(self, config):
        self._config = config
        agents = [self.join(node) for node in self._nodes]
        return agents[0]


class Watcher:
    """Follows the log of the first rank."""

    def __init__(self, command, title):
        self.command, self._title = command, title

    def steps(self):
        return [int(step) for step in re.findall(r"step (\d+)/\d+ ", self.command.output)]

    def wait(self, condition):
        def holds():
            assert self.command.poll() is None, self.command.output
            return condition()

        wait_until(holds, PATIENCE_S, lambda: self.command.output, every_s=0.2)

    def advance(self, steps=3):
        """Wait until the run is so many steps beyond all that it has reached."""
        goal = max(self.steps(), default=0) + steps
        self.wait(lambda: goal in self.steps())

    def restart_after(self, fault):
        """Cause a fault, and return the seconds until the next step of the next attempt."""
        since, began = len(self.command.output), time.monotonic()
        fault()
        self.wait(lambda: re.search(r"(?s)resumes from step.*step \d+/\d+ ", self.command.output[since:]))
        seconds = time.monotonic() - began
        self.advance()
        return round(seconds)

    def rank_on(self, node):
        [rank] = [each for each in node.processes(self._title) if each.children()]  # a decoding process has its title
        return rank

    def decoder_on(self, node):
        [decoder] = set(self.rank_on(node).children()) & set(node.processes(self._title))
        return decoder


@pytest.mark.parametrize("launcher_class", [OnRay, UnderTorchrun])
def test_a_run_ends_by_itself_with_the_losses_of_an_undisturbed_one(tmp_path, undisturbed, launcher_class):
    with Hosts(tmp_path) as hosts:
        environment = STORE | KEYS | {"AWS_ENDPOINT_URL": "http://store:8333"}
        nodes = [hosts.add(name, **environment) for name in ("head", "w1", "w2", "w3")]
        store = hosts.add("store", **environment)
        store.start_store()
        launcher = launcher_class(nodes)
        for name in ("shards", "start"):
            shutil.copytree(undisturbed / name, hosts.shared / name)
        store.copy(hosts.shared / "shards", "s3://data/shards")
        config = hosts.shared / "run.yaml"
        config.write_text(RUN_FILE.format(root="s3://data", model=f"{{start: {hosts.shared}/start}}", steps=STEPS))

        began = time.monotonic()
        watcher = Watcher(launcher.start(config), launcher.title)
        watcher.advance(1)
        print(f"\nplain start: {time.monotonic() - began:.0f} s")
        watcher.advance(20)
        for node in [*nodes, nodes[1]]:
            print(f"kill on {node.name}: {watcher.restart_after(watcher.rank_on(node).kill)} s")

        watcher.decoder_on(nodes[2]).kill()
        watcher.advance(10)

        def freeze_and_damage():
            watcher.rank_on(nodes[2]).send_signal(signal.SIGSTOP)
            time.sleep(10)  # a checkpoint under way ends, or never does
            store.run("python", "-c", DAMAGE)

        print(f"frozen rank: {watcher.restart_after(freeze_and_damage)} s")

        store.link(False)
        time.sleep(OUTAGE_S)
        store.link(True)
        watcher.advance(10)

        print(f"lost host: {watcher.restart_after(nodes[3].reboot)} s")
        print(f"returned host: {watcher.restart_after(lambda: launcher.join(nodes[3]))} s")
        assert watcher.command.wait(PATIENCE_S) == 0, watcher.command.output
        store.copy("s3://data/run", hosts.shared / "run")

    output, said = hosts.shared / "run", watcher.command.output
    found, expected = lines_of(output), lines_of(undisturbed / "run")
    assert [line["step"] for line in found] == list(range(1, STEPS + 1))
    assert [line.get("loss") for line in found] == [line.get("loss") for line in expected]
    skipped = [line["step"] for line in found if line.get("skipped")]
    assert skipped == [line["step"] for line in expected if line.get("skipped")] != []
    assert json.loads((output / f"01-a/skipped-step-{skipped[0]:08d}.json").read_text())[0]["sample"] == "huge"
    assert "is set aside, and the run resumes from an earlier one" in said

    attempts = json.loads((output / "attempts.json").read_text())["attempts"]
    assert [each["host"] for each in attempts[:7]] == ["head", "w1", "w2", "w3", "w1", "w2", "w3"], attempts
    assert [each["ranks"] for each in attempts] == [4] * 7 + [3, 4]
    assert [each["outcome"] for each in attempts] == ["failed"] * 7 + ["stopped", "done"]
    assert "does not respond" in attempts[5]["cause"]
    assert sum(len(line.get("interruptions", ())) for line in found) == 8
    assert 0 < found[-1]["kept_time_fraction"] < 1
    if launcher_class is OnRay:
        assert "Traceback" not in said
        assert "waiting for 8 CPUs" not in said, "an attempt counted on the lost host"
        assert list(output.glob("ray/*/errors.log"))


def test_on_ray_bad_hosts_are_avoided_and_preemption_and_ctrl_c_save(tmp_path, shards):
    with Hosts(tmp_path) as hosts:
        notice = {"RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S": "600"}
        head, bad, preempted = nodes = [hosts.add(name, **notice) for name in ("head", "bad", "preempted")]
        launcher = OnRay(nodes)
        shutil.copytree(shards, hosts.shared / "shards")
        save_starting_model(hosts.shared)
        config = hosts.shared / "run.yaml"
        config.write_text(RUN_FILE.format(root=hosts.shared, model=f"{{start: {hosts.shared}/start}}", steps=10**6))
        earlier = History(str(hosts.shared / "run"))
        earlier.records = [Record(name, "earlier", 3, outcome="failed", host="bad") for name in "ab"]
        earlier.write()
        command = head.start("clipmill", "train", config, "--ray", "--address", "head:6379", "--workers", "1:3")
        watcher = Watcher(command, OnRay.title)
        watcher.advance(15)
        watcher.restart_after(watcher.rank_on(bad).kill)
        assert "bad has caused 3 failures" in command.output
        assert not bad.processes(OnRay.title)
        launcher.joined["bad"].send_signal(signal.SIGTERM)  # or it would be tried again after five minutes
        watcher.restart_after(lambda: launcher.joined["preempted"].send_signal(signal.SIGTERM))
        assert not preempted.processes(OnRay.title)
        bare = hosts.add("bare")
        bare.run("mount", "-t", "tmpfs", "none", hosts.shared / "start")
        launcher.join(bare)
        watcher.wait(lambda: "bare is set aside" in command.output)
        watcher.advance()
        command.send_signal(signal.SIGINT)
        assert command.wait() == 143, command.output
    killed, drained, *_, stopped = History(str(hosts.shared / "run")).records[2:]
    assert (killed.ranks, drained.ranks) == (3, 2)
    assert killed.reached.step >= 14, "the step of the kill, not that of the last checkpoint"
    assert "bare cannot take part: " in command.output
    assert (drained.cause, drained.saved) == ("preempted is about to be shut down", drained.reached)
    assert (stopped.cause, stopped.saved) == ("SIGINT", stopped.reached)
    assert command.output.endswith(f"stopped at step {stopped.saved.step} of a, saved; run again to resume\n")
