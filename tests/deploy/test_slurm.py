"""The two Slurm scripts on a real Slurm of two nodes, each of which claims 64 CPUs and eight GPUs."""

import json
import os
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from model.training.checkpoints.manifest import steps_in
from pipelines.catalog.dataset import Dataset
from tests.model.training.training_runs import write_config
from tests.model.training.training_shards import make_shards
from tests.pipelines.hosts import PROJECT, Hosts, wait_until
from tests.pipelines.service.service_films import write_films

pytestmark = [pytest.mark.long, pytest.mark.timeout(3000), pytest.mark.xdist_group("hosts")]

_CONFIG = """
ClusterName=test
SlurmctldHost=a
SlurmUser=root
AuthInfo=socket=/tmp/munge
StateSaveLocation=/srv/state
SlurmdSpoolDir=/srv/spool
SlurmctldPidFile=/tmp/slurmctld.pid
SlurmdPidFile=/tmp/slurmd.pid
MailProg=/bin/true
MpiDefault=none
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
DefMemPerCPU=100
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
GresTypes=gpu
NodeName=a,b CPUs=64 RealMemory=100000 Gres=gpu:8
PartitionName=normal Nodes=a,b Default=YES PriorityTier=1 GraceTime=60
PartitionName=urgent Nodes=a,b PriorityTier=2
"""


class Slurm:
    """A controller on host `a`, and a node on each of `a` and `b`. Jobs start in the shared folder."""

    def __init__(self, hosts: Hosts) -> None:
        assert shutil.which("slurmctld"), "no Slurm: run deploy/system-packages.sh long"
        self.folder = hosts.shared
        (self.folder / "slurm.conf").write_text(_CONFIG)
        (self.folder / "gres.conf").write_text("Name=gpu File=/srv/gpu[0-7]\n")
        (self.folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")  # unused; version 2 would ask systemd
        (self.folder / "munge.key").write_bytes(os.urandom(128))
        self.nodes = [hosts.add(name, SLURM_CONF=str(self.folder / "slurm.conf")) for name in "ab"]
        for node in self.nodes:
            for index in range(8):
                node.file(f"/srv/gpu{index}").symlink_to("/dev/null")
            files = [f"--{name}-file=/tmp/munge.{name}" for name in ("pid", "seed", "log")]
            node.run("munged", "--force", "--socket=/tmp/munge", f"--key-file={self.folder}/munge.key", *files)
        daemons = [self.nodes[0].start("slurmctld", "-D"), *(node.start("slurmd", "-D") for node in self.nodes)]
        self._logs = lambda: "\n".join(each.output[-3000:] for each in daemons)
        self.wait(lambda: self.run("sinfo", "--noheader", "--partition=normal", "--format=%D %t") == "2 idle")

    def run(self, *words: object) -> str:
        return self.nodes[0].run("env", "-C", self.folder, *words).strip()

    def submit(self, *words: object) -> str:
        return self.run("sbatch", "--parsable", *words)

    def show(self, kind: str, name: str) -> dict[str, str]:
        return dict(word.partition("=")[::2] for word in self.run("scontrol", "show", kind, name).split())

    def wait(self, condition: Callable[[], object]) -> None:
        def logs() -> str:
            return "\n".join([self._logs(), *(path.read_text()[-3000:] for path in self.folder.glob("*.log"))])

        wait_until(condition, 600, logs, every_s=0.5)

    def wait_for_state(self, job: str, state: str) -> None:
        self.wait(lambda: self.show("job", job)["JobState"] == state)

    def restart_at_once(self, job: str) -> None:
        """Wait until the job is queued again, and spare it Slurm's pause of two minutes."""
        self.wait_for_state(job, "PENDING")
        self.run("scontrol", "update", f"JobId={job}", "StartTime=now+3")  # a node refuses it in the same second


@pytest.fixture
def slurm(tmp_path: Path) -> Iterator[Slurm]:
    with Hosts(tmp_path) as hosts:
        yield Slurm(hosts)


def test_training_saves_at_its_limit_on_preemption_and_when_cancelled(slurm: Slurm) -> None:
    shards = make_shards(slurm.folder / "shards", shards=3, clips=3, size=(32, 48))
    write_config(slurm.folder / "run.yaml", slurm.folder / "run", shards, steps=10**6, every=10**6)
    job = slurm.submit("--nodes=2", "--ntasks-per-node=1", PROJECT / "deploy/slurm-train.sh", "run.yaml")

    def steps() -> list[int]:
        text = "".join(path.read_text() for path in slurm.folder.glob("run/*/metrics.jsonl"))
        return [json.loads(line)["step"] for line in text.split("\n")[:-1]]

    def saved() -> int:
        [folder] = slurm.folder.glob("run/*/checkpoints")
        assert steps_in(folder)[-1] == steps()[-1], "the step that was reached is the one that was saved"
        return steps()[-1]

    slurm.wait(steps)
    assert slurm.show("step", f"{job}.0")["TresPerStep"] == "cpu:16", "eight for each rank"
    slurm.run("scontrol", "update", f"JobId={job}", "TimeLimit=10")  # the warning is due
    slurm.wait_for_state(job, "PENDING")
    at_limit = saved()
    slurm.run("scontrol", "update", f"JobId={job}", "TimeLimit=600")
    slurm.restart_at_once(job)

    slurm.wait(lambda: steps()[-1] > at_limit)
    slurm.submit("--partition=urgent", "--nodes=2", "--exclusive", "--output=urgent.log", "--wrap", "true")
    slurm.wait_for_state(job, "PENDING")
    preempted = saved()
    slurm.restart_at_once(job)

    slurm.wait(lambda: steps()[-1] > preempted)
    slurm.run("scancel", job)
    slurm.wait_for_state(job, "CANCELLED")
    assert steps() == list(range(1, saved() + 1))
    assert slurm.show("job", job)["Restarts"] == "2"


def test_training_restarts_after_a_kill_and_a_hang_and_ends_at_a_permanent_error(slurm: Slurm) -> None:
    shards = make_shards(slurm.folder / "shards", shards=3, clips=3, size=(32, 48))
    config = write_config(slurm.folder / "run.yaml", slurm.folder / "run", shards, steps=10**6, every=2)
    config.write_text(config.read_text() + "recovery: {hang_after_s: 30}\n")
    began = time.monotonic()
    job = slurm.submit("--nodes=2", "--ntasks-per-node=1", PROJECT / "deploy/slurm-train.sh", "run.yaml")
    log = slurm.folder / f"clipmill-train-{job}.log"

    def has_stepped(restarts: int) -> bool:
        attempts = log.read_text().split("interrupted after step") if log.exists() else []
        return len(attempts) > restarts and "/1000000 " in attempts[restarts]

    slurm.wait(lambda: has_stepped(0))
    print(f"\nplain start: {time.monotonic() - began:.0f} s")
    slurm.wait(lambda: list(slurm.folder.glob("run/*/checkpoints/*/manifest.json")))
    for restarts, (node, which) in enumerate([(1, signal.SIGKILL), (0, signal.SIGSTOP)], start=1):
        [rank] = [each for each in slurm.nodes[node].processes("bin/clipmill train") if each.name() != "srun"]
        began = time.monotonic()
        rank.send_signal(which)
        slurm.wait(partial(has_stepped, restarts))
        print(f"{which.name}: {time.monotonic() - began:.0f} s")
    for shard in shards.glob("*.tar"):
        shard.write_bytes(b"")
    slurm.wait_for_state(job, "FAILED")
    assert slurm.show("job", job)["ExitCode"] == "1:0"
    killed, frozen, last = json.loads((slurm.folder / "run/attempts.json").read_text())["attempts"]
    assert (killed["host"], frozen["host"]) == ("b", "a")
    assert "was killed" in killed["cause"]
    assert "does not respond" in frozen["cause"]
    assert last["saved"] == last["reached"], "both ranks saved before they gave up"
    assert "Error: " in log.read_text()


def test_an_array_with_a_requeued_task_and_its_merge_give_every_clip_once(slurm: Slurm) -> None:
    write_films(slurm.folder / "videos", 6)
    options = ["--set", "scores.text=off", "--set", "clips.min=1 s"]
    script = PROJECT / "deploy/slurm-array.sh"
    array = slurm.submit("--array=0-1", "--cpus-per-task=1", script, "videos", "run", 2, *options)
    merge = slurm.submit(f"--dependency=afterany:{array}", "--mem=64G", "--output=merge.log", "--wrap",
                         "clipmill merge 'run/part-*' -o run/all --shards")  # fmt: skip
    slurm.wait((slurm.folder / "run/part-0/progress.json").exists)
    slurm.run("scontrol", "requeue", f"{array}_0")
    slurm.restart_at_once(f"{array}_0")
    slurm.wait_for_state(merge, "COMPLETED")
    task = slurm.show("job", f"{array}_0")
    assert (task["JobState"], task["Restarts"]) == ("COMPLETED", "1")
    assert "interrupted" in (slurm.folder / f"clipmill-{array}_0.log").read_text()
    merged = Dataset(slurm.folder / "run/all")
    sources, clips = merged.sources(), merged.clips()["clip_id"].to_pylist()
    assert sources["status"].to_pylist() == ["ok"] * 6
    assert len(set(clips)) == len(clips) == sum(sources["clips"].to_pylist()) > 0
