"""A cluster of separate hosts, one of which is wrong: the dataset is that of a local run, and the output names it."""

import os
import random
import re
import shutil
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from tests.benchmarks.clusters.sleeping_models import NVML
from tests.media import Shot, make_film
from tests.pipelines.hosts import KEYS, PROJECT, STORE, Hosts, wait_until
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_short_films

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

VIDEOS = 8
SHORT, WITH_LONG = "0*.mp4", "*.mp4"
OPTIONS = ["--preset=none", "--set", "scores.text=off", "--set", "clips.min=1 s", "--set", "clips.max=4 s"]
HUB = os.environ.get("HF_HOME", str(Path.home() / ".cache/huggingface"))
SCORER = '''
import os, time, clipmill
class Probe(clipmill.Scorer):
    """It fails or is slow on a host that has the file of that name."""
    columns, timeout_s, batch = [clipmill.Column("probe", "number")], None, 1
    def score(self, clips):
        if os.path.exists("/srv/failing"):
            raise RuntimeError("CUDA error: unspecified launch failure")
        time.sleep(5 if os.path.exists("/srv/slow") else 0.5)
        open("/srv/scored", "w").close()
        return [1.0] * len(clips)
class OnGpu(Probe):
    name, gpu_memory_gb = "probe", 20
'''


@contextmanager
def repeating(action):
    over = threading.Event()

    def repeat():
        while not over.is_set():
            action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


class Rig:
    """A head, a good worker and the worker `bad`, which is the largest. Each has its own copy of the videos.

    Each worker has two simulated GPUs.
    """

    def __init__(self, hosts, videos, **environment):
        self.hosts, self.videos, self.runs = hosts, videos, 0
        own = {"TMPDIR": "/srv/scratch", "RAY_TMPDIR": "/tmp", "PYTHONPATH": f"{PROJECT}:{hosts.shared}:/srv"}
        own |= {"SLEEPING_GPUS": "2", "SLEEPING_GB": "24"} | environment
        self.head, self.good = (hosts.add(name, HF_HOME=HUB, **own) for name in ("head", "good"))
        self.bad = hosts.add("bad", **own)
        (hosts.shared / "probe.py").write_text(SCORER)
        for host in (self.head, self.good, self.bad):
            host.file("/srv/scratch").mkdir()
            host.file("/srv/pynvml.py").write_text(NVML)
            shutil.copytree(videos, host.file("/srv/videos"))
        self.head.start_head(1)
        self.good.join(self.head, 1, gpus=2)
        self.joining = self.bad.join(self.head, 3, gpus=2)

    def clipmill(self, *words, code=0):
        return self.head.run("clipmill", *words, "--address", "auto", code=code)

    def curate(self, *options, videos=SHORT):
        self.runs += 1
        out = self.hosts.shared / f"out{self.runs}"
        return out, self.clipmill("curate", f"/srv/videos/{videos}", "-o", out, *OPTIONS, *options)

    @contextmanager
    def covered(self, path, *mount):
        self.bad.run("mount", *(mount or ("-t", "tmpfs", "none")), path)
        try:
            yield
        finally:
            self.bad.run("umount", "--lazy", path)

    def kill_at_work(self):
        """Kill the raylet of `bad` if it has work, and wait until that host has rejoined by itself."""
        if self.bad.processes("Worker.score") or self.bad.processes("Worker.step"):
            joined = self.joining.output.count("Joined")
            for raylet in self.bad.processes("raylet/raylet"):
                raylet.kill()
            self.joining.wait_for("Joined", joined + 1)
        time.sleep(0.1)

    def throttle(self):
        """Let the actors of `bad` run for a tenth of a second in one."""
        actors = self.bad.processes("Worker")
        for action, seconds in ((psutil.Process.suspend, 0.9), (psutil.Process.resume, 0.1)):
            for actor in actors:
                with suppress(psutil.Error):
                    action(actor)
            time.sleep(seconds)

    @contextmanager
    def fault(self, name):
        with ExitStack() as stack:
            if name == "no input mount":
                stack.enter_context(self.covered("/srv/videos"))
            elif name == "no output mount":
                stack.enter_context(self.covered(self.hosts.shared))
            elif name == "full disk":
                stack.enter_context(self.covered("/srv/scratch", "-t", "tmpfs", "-o", "size=64k", "none"))
            elif name == "another version":
                source = PROJECT / "curation/errors.py"
                self.bad.file("/srv/errors.py").write_text(source.read_text() + "\n# another commit\n")
                stack.enter_context(self.covered(source, "--bind", "/srv/errors.py"))
            elif name == "stale copies":
                names = sorted(path.name for path in self.videos.iterdir())
                self.bad.file("/srv/stale").mkdir(exist_ok=True)
                for old, new in zip(names, [*names[1:], names[0]], strict=True):
                    shutil.copy(self.videos / old, self.bad.file(f"/srv/stale/{new}"))
                stack.enter_context(self.covered("/srv/videos", "--bind", "/srv/stale"))
            elif name in ("killed", "throttled"):
                stack.enter_context(repeating(self.kill_at_work if name == "killed" else self.throttle))
            else:
                self.bad.file(f"/srv/{name}").touch()
                stack.callback(self.bad.file(f"/srv/{name}").unlink)
            yield


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    folder = write_short_films(tmp_path_factory.mktemp("videos") / "videos", VIDEOS)
    make_film(folder / "long.mp4", [Shot("bikes.1", 400), Shot("bikes.2", 400)] * 6, size=(64, 36), rate=100)
    return folder


@pytest.fixture(scope="module")
def rig(videos, tmp_path_factory):
    with Hosts(tmp_path_factory.mktemp("cluster")) as hosts:
        yield Rig(hosts, videos)


@pytest.fixture(scope="module")
def local(videos, tmp_path_factory):
    return local_result(videos / SHORT, tmp_path_factory)


@pytest.fixture(scope="module")
def local_with_long(videos, tmp_path_factory):
    return local_result(videos, tmp_path_factory)


def local_result(videos, tmp_path_factory):
    with in_process():
        return result_of(curate(job(videos, tmp_path_factory.mktemp("local") / "out")).storage.root)


def result_of(root):
    """Each video's status, and each clip with its video's name, a score and its bytes."""
    dataset = Dataset(root)
    sources = [(Path(row["source_uri"]).name, row["source_id"], row["status"]) for row in dataset.sources().to_pylist()]
    clips = dataset.clips().to_pylist()
    assert not any(row.get("probe_error") for row in clips)
    return sources, [(row["clip_id"], row["motion_coarse"], dataset.clip_bytes(row)) for row in clips]


FAULTS = {
    "no input mount": "bad gets no videos to read: it cannot read the input /srv/videos/000.mp4",
    "no output mount": "bad gets only models to run: it does not see the folder",
    "full disk": "bad gets only models to run: it has no room in /srv/scratch",
    "another version": "bad gets no work: it runs another version of Clipmill",
    "stale copies": "bad failed in stage source where another succeeded: unreadable",
    "failing": "bad failed in stage probe where another succeeded: internal_error: RuntimeError: CUDA error",
}


@pytest.mark.parametrize("fault", FAULTS)
def test_one_fault_costs_nothing_and_is_named(rig, local, fault):
    with rig.fault(fault):
        out, said = rig.curate(*["--scorer", "probe:Probe"] * (fault == "failing"))
    assert FAULTS[fault] in said, said
    assert "good " not in said.partition("\n\n")[0], said
    assert result_of(out) == local
    assert "bad (" in (out / "report.html").read_text()


def test_a_gpu_that_fails_every_call_costs_nothing_and_is_named(rig, local_with_long):
    with rig.fault("failing"):
        out, said = rig.curate("--scorer", "probe:OnGpu", "--set", "resources.scorers.probe.actors=3", videos=WITH_LONG)
    assert re.search(r"bad, GPU \d, failed in stage probe where another succeeded", said), said
    assert result_of(out) == local_with_long


def test_a_node_that_is_ten_times_slower_is_left_and_named(rig, local_with_long):
    with rig.fault("throttled"):
        out, said = rig.curate(videos=WITH_LONG)
    assert "bad is set aside" in said, said
    assert "times as long as the others" in said, said
    assert result_of(out) == local_with_long


def test_an_output_on_the_heads_own_disk_gets_every_clip(rig, local):
    said = rig.clipmill("curate", f"/srv/videos/{SHORT}", "-o", "/srv/own", *OPTIONS, "--set", "shards.clips=2")
    assert "does not see the folder /srv/own" in said
    assert result_of(rig.head.file("/srv/own")) == local
    rig.clipmill("export", "/srv/own", "--shard-clips", "3")
    assert "NOT WHOLE" not in rig.clipmill("verify", "/srv/own")
    assert not rig.bad.file("/srv/own").exists()
    assert not rig.good.file("/srv/own").exists()


def test_a_node_without_weights_scores_nothing(rig):
    out, _ = rig.curate()
    said = rig.clipmill(
        "score", out, "--set", "models.roles.similarity=clip_vit_b32_openai", "--set=resources.images.gpus=0"
    )
    assert "bad is set aside for stage images, and tried again later: lacks weights" in said, said
    assert Dataset(out).clips()["embedding"].null_count == 0


def test_doctor_names_the_bad_node(rig):
    with rig.fault("no input mount"):
        said = rig.clipmill("doctor", "--input", "/srv/videos/000.mp4", "--output", rig.hosts.shared, code=1)
    assert "bad   FAILED  cannot read the input" in said
    assert said.count("cannot read the input") == 1
    assert "head  ok" in said
    assert "1 of 3 nodes are fit" in said, "torch cannot use the simulated GPUs of the two workers"


def test_a_job_from_a_fourth_host_gives_a_local_runs_clips_although_one_node_lacks_the_inputs(rig, local):
    laptop, datasets = rig.hosts.add("laptop"), rig.hosts.shared / "datasets"
    token = rig.head.run("clipmill", "token", "make", "ann").strip()
    service = rig.head.start("clipmill", "serve", datasets, "--input", "/srv/videos", "--host", "0.0.0.0")
    service.wait_for("Ctrl-C")
    laptop.file("/srv/home/job.yaml").write_text(f"input: {{uris: [/srv/videos/{SHORT}]}}\noutput: corpus")
    with rig.fault("no input mount"):
        submit = ["clipmill", "submit", "job.yaml", *OPTIONS, "--wait", "--address", "http://head:8080"]
        said = laptop.run(*submit, CLIPMILL_TOKEN=token)
    service.send_signal(15)
    assert FAULTS["no input mount"] in said
    assert result_of(datasets / "corpus") == local


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", 3))))
def test_random_combinations_of_faults_lose_nothing(rig, local, local_with_long, seed):
    draw = random.Random(seed)
    faults = draw.sample([*(name for name in FAULTS if name != "no output mount"), "slow", "throttled", "killed"], 2)
    videos, expected = (WITH_LONG, local_with_long) if draw.random() < 0.3 else (SHORT, local)
    coordinators = ["--set", f"resources.coordinators={draw.choice([1, 2])}"]
    with ExitStack() as stack:
        for name in [*faults, *["no output mount"] * (draw.random() < 0.2)]:
            stack.enter_context(rig.fault(name))
        out, _ = rig.curate("--scorer", draw.choice(["probe:Probe", "probe:OnGpu"]), *coordinators, videos=videos)
        command = draw.choice(["score", "decide", "export", "merge"])
        if command == "merge":
            rig.clipmill("merge", out, "-o", out := out.with_suffix(".merged"), "--shards")
        else:
            options = {"score": ["--set=scores.text=fast"], "decide": ["--preset=paper"], "export": ["--shard-clips=2"]}
            rig.clipmill(command, out, *options[command])
    assert result_of(out) == expected, (faults, command)
    rig.head.run("clipmill", "verify", out)


@pytest.mark.parametrize(
    ("fault", "words"), [("credentials", "cannot use the dataset"), ("clock", "has a clock that is 12")]
)
def test_a_node_that_the_store_refuses(videos, local, tmp_path, fault, words):
    (library,) = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    ahead = {"LD_PRELOAD": str(library), "FAKETIME": "+2h"}
    with Hosts(tmp_path) as hosts:
        head = hosts.add("head", **STORE, **KEYS)
        bad = hosts.add("bad", **STORE, **(KEYS | ahead if fault == "clock" else {}))
        head.start_store()
        head.start_head(1)
        bad.join(head, 3)
        shutil.copytree(videos, hosts.shared / "videos")
        head.copy(hosts.shared / "videos", "s3://data/videos")
        curating = ["curate", f"s3://data/videos/{SHORT}", "-o", "s3://data/out", *OPTIONS, "--address", "auto"]
        said = head.run("clipmill", *curating)
        head.copy("s3://data/out", hosts.shared / "out")
        assert "bad" in next(line for line in said.splitlines() if words in line)
        assert result_of(hosts.shared / "out") == local


def test_a_node_that_is_killed_again_and_again_costs_no_attempt(videos, local, tmp_path):
    with Hosts(tmp_path) as hosts:
        rig, kills = Rig(hosts, videos), 0
        rig.bad.file("/srv/slow").touch()
        options = [*OPTIONS, "--scorer", "probe:Probe", "--set", "resources.attempts=1", "--address", "auto"]
        running = rig.head.start("clipmill", "curate", f"/srv/videos/{SHORT}", "-o", hosts.shared / "out", *options)
        while running.poll() is None:
            if rig.bad.processes("Worker.score") or rig.bad.processes("Worker.step"):
                rig.bad.reboot()
                kills += 1
                rig.bad.join(rig.head, 3)
            time.sleep(0.02)
        assert (running.poll(), kills > 0, "bad was lost" in running.output) == (0, True, True), running.output
        assert result_of(hosts.shared / "out") == local


def test_a_frozen_worker_costs_no_clip_and_leaves_no_unhandled_error(videos, local_with_long, tmp_path):
    """Its segments wait for a slow scorer, so that steps on the other nodes lose their input."""
    with Hosts(tmp_path) as hosts:
        # Ray would pass these small segments to the driver, whereas real ones stay on their node.
        rig = Rig(hosts, videos, RAY_max_direct_call_object_size="4096")
        nodes = (rig.head, rig.good, rig.bad)
        for host in nodes:
            host.file("/srv/slow").touch()
        out = hosts.shared / "out"
        options = [*OPTIONS, "--scorer", "probe:OnGpu", "--set=resources.scorers.probe.actors=3", "--address", "auto"]
        running = rig.head.start("clipmill", "curate", f"/srv/videos/{WITH_LONG}", "-o", out, *options)
        wait_until(lambda: any(host.file("/srv/scored").exists() for host in nodes), 240, lambda: running.output)
        for process in [*rig.bad.processes("Worker"), *rig.bad.processes("raylet/raylet")]:
            with suppress(psutil.NoSuchProcess):
                process.suspend()
        for host in nodes:
            host.file("/srv/slow").unlink()
        assert running.wait() == 0, running.output
        assert running.output.count("bad was lost") == 1, running.output
        assert "Unhandled error" not in running.output
        assert result_of(out) == local_with_long


def test_a_host_that_reboots_three_times_is_set_aside(videos, local_with_long, tmp_path):
    with Hosts(tmp_path) as hosts:
        rig = Rig(hosts, videos)
        for host in (rig.head, rig.good, rig.bad):  # so that the job outlasts the reboots
            host.file("/srv/slow").touch()
        options = [*OPTIONS, "--scorer", "probe:Probe", "--set", "resources.attempts=1", "--address", "auto"]
        running = rig.head.start("clipmill", "curate", f"/srv/videos/{WITH_LONG}", "-o", hosts.shared / "out", *options)
        running.wait_for("curating")
        for _ in range(3):
            rig.bad.reboot()
            rig.bad.join(rig.head, 3)
        running.wait_for("bad is set aside")
        running.wait()
        assert running.poll() == 0, running.output
        assert result_of(hosts.shared / "out") == local_with_long
