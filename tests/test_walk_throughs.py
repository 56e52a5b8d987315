"""The guide's walk-throughs work as written, in an empty folder. Only their servers get other ports."""

import json
import os
import re
import shlex
import subprocess
import sys
import tarfile
import tempfile
import time
import tomllib
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import av
import pytest

from pipelines.commands.demo import write_films
from tests.pipelines.hosts import KEYS, STORE, Hosts
from tests.pipelines.service.service_rig import free_port
from tests.references import FENCED, ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]


class Reader:
    """Follows a page: saves each block that begins with `# FILE`, and runs each shell command."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self._stack = folder, stack
        ray, ray_dashboard, service, dashboard = (free_port() for _ in range(4))
        self._server_options = {
            "cluster": f"--port {ray} --dashboard-port {ray_dashboard}",
            "serve": f"--port {service}",
            "dashboard": f"--port {dashboard}",
        }
        self.service, self.dashboard = (f"http://127.0.0.1:{port}" for port in (service, dashboard))
        inherited = {name: value for name, value in os.environ.items() if name not in ("RAY_ADDRESS", "RAY_AUTH_MODE")}
        self._environment = inherited | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "CLIPMILL_ADDRESS": self.service,
            "CLIPMILL_TOKENS": str(folder / "tokens.json"),
            "RAY_API_SERVER_ADDRESS": f"http://127.0.0.1:{ray_dashboard}",
            "RAY_AUTH_TOKEN_PATH": str(folder / "ray-token"),
            "RAY_TMPDIR": stack.enter_context(tempfile.TemporaryDirectory()),  # short enough for Ray's sockets
        }

    def follow(self, page: str) -> str:
        """Returns what the commands printed."""
        return "".join(map(self.run, self._commands(page)))

    def follow_in_one_shell(self, page: str) -> str:
        """The same for a page that starts and stops a training run, which then exits with 143."""
        traps = ["trap '[ $? = 143 ] || exit 1' ERR", "trap 'jobs -p | xargs -r kill' EXIT"]
        (self.folder / "page.sh").write_text("\n".join([*traps, *self._commands(page)]))
        return self.run("timeout 1200 bash page.sh")

    def _commands(self, page: str) -> Iterator[str]:
        for language, code in FENCED.findall((ROOT / "docs" / page).read_text()):
            if name := re.match(r"# (\S+)\n", code):
                (self.folder / name[1]).write_text(code)
            elif language == "sh":
                yield from code.replace("\\\n", " ").splitlines()

    def run(self, line: str) -> str:
        options = {"shell": True, "cwd": self.folder, "env": self._environment, "stderr": subprocess.STDOUT}
        command = shlex.split(line)[1]
        if ports := self._server_options.get(command):
            server = self._stack.enter_context(subprocess.Popen(f"exec {line.removesuffix('&')} {ports}", **options))
            self._stack.callback(server.terminate)
            if command == "serve":  # on a busy machine, Ray takes longer to start than `submit` waits
                wait_for(f"{self.service}/api/health", '"ray":"up"')
            return ""
        done = subprocess.run(line, stdout=subprocess.PIPE, text=True, **options)
        assert done.returncode == 0, f"{line}\n{done.stdout}"
        return done.stdout


class ReaderOnHosts(Reader):
    """Follows the corpus page on a head and two workers, with all data in a shared folder or on S3."""

    def __init__(self, hosts: Hosts, *, on_s3: bool) -> None:
        self.folder, self._on_s3 = hosts.shared, on_s3
        self.head, *self._workers = (hosts.add(name, **STORE, **KEYS) for name in ("head", "one", "two"))
        if on_s3:
            self.head.start_store()

    def run(self, line: str) -> str:
        command = shlex.split(line)[1]
        if command == "cluster":
            self.head.start_head(1)
            return "".join(worker.join(self.head, 2).output for worker in self._workers)
        if self._on_s3:
            line = re.sub(r" (datasets|demo-out-films)\b", r" s3://data/\1", line)
        if self._on_s3 and command == "spec":
            spec = self.folder / "job.yaml"
            spec.write_text(spec.read_text().replace("[demo-out-films]", "[s3://data/demo-out-films]"))
        line += " --address auto" * (command in ("decide", "report", "export"))
        words = ["env", "-C", self.folder, *shlex.split(line.removesuffix("&"))]
        if command == "serve":
            self.head.start(*words).wait_for("Ctrl-C")
            return ""
        printed = self.head.run(*words)
        if self._on_s3 and command == "demo":
            self.head.copy(self.folder / "demo-out-films", "s3://data/demo-out-films")
        return printed


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    (tmp_path / "docs").symlink_to(ROOT / "docs")  # as in a clone
    with ExitStack() as stack:
        yield Reader(tmp_path, stack)


def wait_for(url: str, text: str) -> None:
    """Until a server that is starting answers with this text."""
    for _ in range(300):
        with suppress(OSError), urllib.request.urlopen(url) as answer:
            if text in answer.read().decode():
                return
        time.sleep(1)
    pytest.fail(f"{url} does not answer with {text}")


def test_a_lora_set_on_a_laptop(reader):
    reader.run("HF_HUB_OFFLINE=0 clipmill models pull --role caption_spatial --implementation smolvlm2_500m_cautious")
    reader.follow("lora.md")
    wait_for(f"{reader.dashboard}/d/out/export", "Export for a trainer")

    buckets = tomllib.loads((reader.folder / "wan-set/dataset.toml").read_text())["datasets"]
    assert buckets
    for bucket in buckets:
        pieces = list(Path(bucket["video_directory"]).glob("*.mp4"))
        assert pieces
        for piece in pieces:
            assert re.match(r"mystyle, \w+ \w+", piece.with_suffix(".txt").read_text())
            with av.open(piece) as container:
                stream = container.streams.video[0]
                assert (stream.average_rate, [stream.frames]) == (16, bucket["target_frames"])


def test_a_corpus_on_a_cluster_and_training_on_its_shards(reader):
    printed = reader.follow("corpus.md")
    assert "succeeded" in printed
    wait_for(f"{reader.service}/d/corpus/statistics", "Statistics")
    for split in ("train", "validation"):
        with tarfile.open(reader.folder / f"datasets/corpus/shards/moving/{split}/000000.tar") as shard:
            assert {Path(name).suffix for name in shard.getnames()} == {".mp4", ".json", ".txt"}

    reader.follow("training.md")
    stages = sorted(reader.folder.glob("runs/three-stages/0*"))
    assert len(stages) == 3
    for stage in stages:
        lines = [json.loads(line) for line in (stage / "metrics.jsonl").read_text().splitlines()]
        assert lines[-1]["step"] == (60 if stage == stages[-1] else 240)
        assert list(stage.glob("samples/*.mp4"))
        assert lines[-1]["held_out_ema/loss"] < lines[0]["held_out_ema/loss"]
    with av.open(reader.folder / "video.mp4") as container:
        assert len(list(container.decode(video=0))) == 4


@pytest.mark.parametrize("on_s3", [False, True])
def test_a_corpus_on_separate_hosts(tmp_path, on_s3):
    with Hosts(tmp_path) as hosts:
        reader = ReaderOnHosts(hosts, on_s3=on_s3)
        printed = reader.follow("corpus.md") + reader.run("clipmill verify datasets/corpus")
        if on_s3:
            reader.head.copy("s3://data/datasets", hosts.shared / "datasets")
    assert "succeeded" in printed
    assert not re.search("gets no|gets only|set aside|Traceback", printed), printed
    for split in ("train", "validation"):
        with tarfile.open(hosts.shared / f"datasets/corpus/shards/moving/{split}/000000.tar") as shard:
            assert {Path(name).suffix for name in shard.getnames()} == {".mp4", ".json", ".txt"}


def test_the_python_page(reader):
    write_films(reader.folder / "videos")
    first_sections = (ROOT / "docs/python.md").read_text().partition("\n## A scorer with a model\n")[0]
    blocks = [code for _, code in FENCED.findall(first_sections)]
    (reader.folder / "page.py").write_text("".join(blocks) + "assert 0 < len(bright) < len(clips)\n")
    reader.run("python page.py")
    assert list(reader.folder.glob("wan-set/*/*.mp4"))
    assert (reader.folder / "out/shards/mine/000000.tar").exists()


def test_the_example_programs(reader):
    printed = reader.follow("examples/README.md")
    assert re.search(r"succeeded: [1-9]\d* videos, [1-9]\d* clips", printed)
    assert re.search(r"^0\.\d{4}  \w+\.mp4 at ", printed, re.M)
    assert (reader.folder / "datasets/by-http/shards/default/000000.tar").exists()


def test_from_deliveries_to_training(reader):
    films = reader.folder / "films"
    write_films(films)
    bunny = ["ffmpeg", "-v", "error", "-i", films / "bigbuckbunny.mp4"]
    subprocess.run([*bunny, "-vf", "vflip", films / "upside-down.mp4"], check=True)  # so both sides have a large clip
    deliveries = [{"bikes.mp4": "north", "bigbuckbunny.mp4": "north"}, {"upside-down.mp4": "south"}]
    for number, suppliers in enumerate(deliveries, start=1):
        folder = reader.folder / f"delivery-{number}"
        folder.mkdir()
        rows = ["file_name,supplier", *map(",".join, suppliers.items())]
        (folder / "metadata.csv").write_text("\n".join(rows))
        for name in suppliers:
            (films / name).rename(folder / name)
    printed = reader.follow_in_one_shell("first-week.md")
    assert "This delivery has 1 video" in printed
    assert len(list(reader.folder.glob("runs/three-stages/0*/metrics.jsonl"))) == 3
    for tier in ("default", "finetune"):
        assert json.loads((reader.folder / f"lab/shards/{tier}/train/index.json").read_text())["buckets"]
    assert len((ROOT / "docs/first-week.md").read_text().split()) < 700


def test_a_second_week(reader):
    printed = reader.follow_in_one_shell("second-week.md")
    assert "continuing without them" in printed
    stopped_at = re.search(r"stopped at step (\d+)", (reader.folder / "train.log").read_text())[1]
    assert f"resumes from step {stopped_at}" in printed
    samples = []
    for path in reader.folder.glob("growing/shards/default/*.tar"):
        with tarfile.open(path) as shard:
            samples += [json.load(shard.extractfile(each)) for each in shard if each.name.endswith(".json")]
    assert {Path(sample["source_uri"]).name for sample in samples} == {"bikes.mp4", "bigbuckbunny.mp4"}
    assert all(sample["niqe"] for sample in samples)
    assert not list(reader.folder.glob("growing/versions/**/*.tar")), "the old version is deleted"
