"""Commands work in a folder that holds a `workers/`, `curation/`, `model.py` and `pipelines.py` of somebody else's."""

import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from model.families.svd.starting_point import starting_point
from model.training.launch.failures import NonFiniteLoss
from model.training.run import run
from model.training.run_file.config_file import parse_config
from pipelines.catalog.dataset import Dataset
from pipelines.service.client import Client, Unreachable
from tests.media import small_bikes
from tests.model.smallest_network import smallest_network
from tests.model.training.training_runs import result, same_bits, write_config
from tests.model.training.training_shards import make_shards
from tests.pipelines.conftest import Cluster
from tests.pipelines.service.service_rig import free_port, reached

pytestmark = [pytest.mark.xdist_group("ray"), pytest.mark.timeout(900)]

JOB = "input: {uris: [film.mp4]}\noutput: out\nscores: {text: off, motion: off}\nclips: {min: 1 s}\n"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """The user's own modules, which end whoever imports them."""
    for name in ("workers/__init__.py", "curation/__init__.py", "model.py", "pipelines.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("import os\nos._exit(99)\n")
    shutil.copy(small_bikes(), tmp_path / "film.mp4")
    (tmp_path / "job.yaml").write_text(JOB)
    return tmp_path


def started(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """The command, run in the folder as a user runs it."""
    command = [sys.executable, "-P", "-c", "from pipelines.commands.main import main; main()", *arguments]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True)


def clipmill(folder: Path, *arguments: str) -> str:
    """What it prints when all goes well."""
    done = started(folder, *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def wait_for(service: Client, patience_s: float = 120.0) -> None:
    """Until the service answers."""
    deadline = time.monotonic() + patience_s
    while True:
        try:
            service.jobs()
            return
        except Unreachable:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


@pytest.mark.long
def test_a_program_of_the_users_own_with_the_installed_wheel_and_then_score_from_a_checkout(
    ray_cluster: Cluster, folder: Path, wheel: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    program = tmp_path_factory.mktemp("programs") / "mine.py"
    program.write_text(
        "import sys\nimport pipelines\nfrom pipelines.api.whole_job import curate\n"
        "from pipelines.spec import read_spec\n"
        "curate(read_spec('job.yaml'), sys.argv[1])\nprint(pipelines.__file__)\n"
    )
    command = [sys.executable, str(program), ray_cluster.address]
    environment = os.environ | {"PYTHONPATH": str(wheel)}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert done.stdout == f"{wheel}/pipelines/__init__.py\n"
    media = Dataset(folder / "out")  # not in the folder that Ray was started in
    assert set(media.clips(["media_file"])["media_file"].to_pylist()) == set(media.storage.list("media")) != set()
    clipmill(folder, "score", "out", "--set", "scores.motion=coarse", "--address", ray_cluster.address)
    assert media.clips()["motion_coarse"].null_count == 0


@pytest.mark.long
def test_two_ray_workers_train_to_the_same_bits_as_one_process_and_say_what_went_wrong_as_it_does(
    ray_cluster: Cluster, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second stage learns so fast that it breaks."""
    shards = make_shards(folder / "shards", shards=1, clips=3, size=(32, 48))
    with smallest_network():
        first = parse_config(write_config(folder / "start.yaml", folder, shards).read_text())
        starting_point(first, first.stages[0], None).save(folder / "start")
    for name, output in (("run", Path("run")), ("alone", folder / "alone")):
        config = write_config(folder / f"{name}.yaml", output, shards, steps=2)
        text = re.sub("model: .*", f"model: {{start: {folder / 'start'}}}", config.read_text())
        stage = text.partition("stages:\n")[2]
        config.write_text(text + stage.replace("name: stage", "name: fast, learning_rate: 1.0e+30"))
    asked = ["run.yaml", "--ray", "--workers", "2", "--retries", "0", "--address", ray_cluster.address]
    monkeypatch.setenv("RAY_TRAIN_ENABLE_PREEMPTION_WATCHER", "0")  # a process more, and nobody takes nodes away here
    on_ray = started(folder, "train", *asked)
    with pytest.raises(NonFiniteLoss) as alone:
        run(parse_config((folder / "alone.yaml").read_text()))
    assert on_ray.returncode == 1, on_ray.stderr
    assert on_ray.stderr.splitlines()[-1] == f"Error: {alone.value}".replace(str(folder / "alone"), str(folder / "run"))
    assert same_bits(result(folder / "run"), result(folder / "alone")) == []
    assert (folder / "run" / "ray").is_dir(), "what Ray Train notes lies with the run"


@pytest.mark.long
def test_serve_and_submit(ray_cluster: Cluster, folder: Path) -> None:
    port = str(free_port())
    serve = ["serve", "datasets", "--input", ".", "--port", port, "--address", ray_cluster.dashboard]
    command = [sys.executable, "-P", "-c", "from pipelines.commands.main import main; main()", *serve]
    service = subprocess.Popen(command, cwd=folder)
    try:
        client = Client(f"http://127.0.0.1:{port}")
        wait_for(client)
        clipmill(folder, "submit", "job.yaml", "--address", f"http://127.0.0.1:{port}")
        reached(client, "out", ("running",))  # so Ray has unpacked this code
        client.cancel("out")
        assert reached(client, "out") == "cancelled"
    finally:
        service.terminate()
        service.wait()
