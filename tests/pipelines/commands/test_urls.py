"""Every path on the command line either works as a URL, here on a real S3 server, or is refused as one."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner
from starlette.testclient import TestClient

from curation.storage.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.dashboard.common.registry import Registry
from pipelines.service.app import create_app
from pipelines.service.client import Client
from pipelines.service.jobs.manager import Jobs
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_short_films

pytestmark = pytest.mark.xdist_group("seaweedfs")

NAMES_A_PATH = re.compile(r"dataset|dir|file|folder|input|output|path|picture|shards|spec", re.IGNORECASE)
TAKES_URLS = {
    "ablate": "dataset",
    "browse": "dataset",
    "concept": "dataset",
    "curate": "what more output replace",
    "dashboard": "datasets",
    "decide": "dataset",
    "diff": "names",
    "doctor": "inputs output",
    "marks": "dataset",
    **{f"edit {each}": "dataset" for each in ("caption", "drop", "history", "keep", "replace", "reset", "restore")},
    "edit overlay": "dataset",
    **{f"edit {each}": "dataset" for each in ("tag", "undo", "untag", "trim", "split", "join", "crop", "transcript")},
    "evaluate loss": "shards only",
    "evaluate study make": "models",
    "export": "dataset output",
    "find": "dataset",
    "join": "dataset file",
    "merge": "parts output",
    "plan": "spec sample",
    "prune": "dataset",
    "remove": "dataset",
    "report": "dataset",
    "score": "dataset",
    "serve": "datasets inputs",
    "spec render": "spec",
    "spec validate": "spec",
    "submit": "spec output",
    "train index": "shards",
    "train recipe": "dataset photos",
    "verify": "dataset",
}
"""Parameters by command. A new path is added here and tried with a URL, or has the type `LocalPath`."""


def paths(command: click.Command, *words: str) -> Iterator[tuple[str, click.Parameter]]:
    for each in command.params:
        named = each.type is click.STRING and NAMES_A_PATH.search(f"{each.name} {each.metavar}")
        if named or isinstance(each.type, click.Path | click.File):
            yield " ".join(words), each
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from paths(command.get_command(context, name), *words, name)


def refuses_urls(parameter: click.Parameter) -> bool:
    try:
        parameter.type.convert("s3://bucket/x", parameter, None)
    except click.BadParameter as error:
        return "s3://bucket/x is a URL" in error.message
    return False


def test_every_path_takes_a_url_or_refuses_it() -> None:
    taking = {(command, each.name) for command, each in paths(main) if not refuses_urls(each)}
    assert taking == {(command, name) for command, names in TAKES_URLS.items() for name in names.split()}


@pytest.fixture
def bucket(s3_bucket: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """With `videos/` and `job.yaml`. The working directory must stay empty."""
    storage = Storage(s3_bucket)
    for video in write_short_films(tmp_path / "videos", 3).iterdir():
        storage.write(f"videos/a b {video.name}", video.read_bytes())
    storage.write("job.yaml", job(f"{s3_bucket}/videos", "replaced").as_yaml().encode())
    (tmp_path / "cwd").mkdir()
    monkeypatch.chdir(tmp_path / "cwd")
    yield s3_bucket
    assert os.listdir() == []


def clipmill(line: str, code: int = 0) -> str:
    result = CliRunner().invoke(main, line.split(), catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


@pytest.mark.long
@pytest.mark.timeout(900)  # on a busy machine, it exceeds the default
def test_commands_work_on_an_object_store(bucket: str, tmp_path: Path) -> None:
    spec, out = f"{bucket}/job.yaml", f"{bucket}/out"
    clipmill(f"spec validate {spec}")
    assert f"{bucket}/videos" in clipmill(f"spec render {spec}")
    assert f"{bucket}/none.yaml: No such file" in clipmill(f"spec render {bucket}/none.yaml", 2)
    with in_process():
        clipmill(f"curate {spec} -o {out} --set scores.motion=off")
        clipmill(f"curate -o {out} --add --replace {bucket}/videos")
        clipmill(f"score {out} --set scores.motion=coarse")
    dataset = Dataset(out)
    assert dataset.clips()["motion_coarse"].drop_null().length() == 3
    (tmp_path / "rules.yaml").write_text("rules: {motion.coarse: {min: 0}}")
    clipmill(f"decide {out} --rules {tmp_path}/rules.yaml --name again")
    assert '"both": 3' in clipmill(f"diff {out} default again --json")
    assert "no mark recurs" in clipmill(f"marks {out}")
    clipmill(f"export {out} --decision again")
    clipmill(f"export {out} --decision again --verify")
    assert "shards/again: whole" in clipmill(f"verify {out}")
    assert "3 samples" in clipmill(f"train index {out}/shards/again")
    assert f"clipmill decide {out} --preset finetune" in clipmill(f"train recipe {out} --tiny")
    models = f"a={out}/shards/default b={out}/shards/again"  # on a store, evaluation reads only shards
    assert "3 tasks" in clipmill(f"evaluate study make {models} -o {tmp_path}/study")
    clipmill(f"report {out} --decision again")
    assert dataset.storage.exists("statistics/again.json")
    Storage(bucket).write("mine.csv", f"clip_id,mine\n{dataset.clips()['clip_id'][0]},7\n".encode())
    assert "1 of 3 clips" in clipmill(f"join {out} {bucket}/mine.csv")
    clipmill(f"ablate {out} --axis motion")
    clipmill(f"plan {spec} --measured {out} --hours 10")
    assert "nothing found" in clipmill(f"find {out} bicycle --captions")
    with in_process():
        clipmill(f"score {out} --set models.roles.similarity=clip_vit_b32_openai")
        assert "of 3 scored clips" in clipmill(f"concept {out} taxi --text taxi")
    assert "again" in Registry([out]).get("out").decisions()  # the dashboard's view


def test_the_service_keeps_its_jobs_on_an_object_store(bucket: str, monkeypatch: pytest.MonkeyPatch) -> None:
    ray = FakeRay()

    def serve(jobs: Jobs, *_: object, **__: object) -> None:
        http = TestClient(create_app(jobs, None, dashboard=False), base_url="http://127.0.0.1:8080")
        monkeypatch.setattr("pipelines.commands.submit.Client", lambda address: Client(http=http))
        clipmill(f"submit {bucket}/job.yaml -o first")
        jobs.tick()

    monkeypatch.setattr("pipelines.job.cluster.ray_jobs.RayJobs", lambda address: ray)
    monkeypatch.setattr("pipelines.service.app.serve", serve)
    clipmill(f"serve {bucket}/datasets --input {bucket}/videos --port 0")
    assert [spec.output for spec in ray.specs] == [f"{bucket}/datasets/first"]


@pytest.mark.long
def test_a_job_on_ray_writes_to_the_store_what_a_local_job_writes_to_disk(bucket: str, tmp_path: Path) -> None:
    """On a Ray of its own: the workers of the shared one have another endpoint."""
    command = [sys.executable, "-m", "pipelines.commands.main", "curate", f"{bucket}/job.yaml", "-o", f"{bucket}/out"]
    done = subprocess.run([*command, "--address", "local"], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    with in_process():
        local = curate(job(f"{bucket}/videos", tmp_path / "out")).storage
    remote = Storage(f"{bucket}/out")
    for folder in ("clips", "media", "shards/default"):
        assert remote.list(folder) == local.list(folder) != []
        for name in local.list(folder):
            assert remote.read(f"{folder}/{name}") == local.read(f"{folder}/{name}")
    assert not remote.exists(".lease.json")
