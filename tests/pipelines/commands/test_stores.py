"""The same commands on S3, Azure and Google Cloud Storage, each against a server on loopback."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from fsspec.config import conf

from curation.fetch.input_policy import VARIABLE, InputPolicy
from curation.fetch.store_urls import canonical, spellings
from curation.storage.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.inputs.found import Reading
from pipelines.inputs.sources import InputError, find_described
from pipelines.spec.changes import stored_job
from pipelines.spec.sections import Input
from tests.cloud_stores import ACCOUNT
from tests.pipelines.inputs.found_sources import find_sources
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_distinct_videos
from tests.pipelines.service.service_rig import Rig
from tests.sweeps import with_long

pytestmark = pytest.mark.xdist_group("seaweedfs")
CLIPMILL = [sys.executable, "-m", "pipelines.commands.main"]
NAMES = ["a #1 100%20+b", "plain", "why?"]


def upload_videos(bucket: str, folder: Path) -> None:
    """Into `videos/`, each with its name as its caption."""
    storage = Storage(bucket)
    for name, video in zip(NAMES, sorted(write_distinct_videos(folder / "videos", len(NAMES)).iterdir()), strict=True):
        storage.write(f"videos/{name}.mp4", video.read_bytes())
        storage.write(f"videos/{name}.txt", name.encode())


def clipmill(*words: str) -> str:
    result = CliRunner().invoke(main, words, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def captions(dataset: str) -> list[str]:
    return sorted(Dataset(dataset).clips()["caption_source"].to_pylist(), key=str)


@pytest.mark.usefixtures("without_reports")
@pytest.mark.parametrize("any_bucket", with_long(["s3", "azure", "gcs"], "azure", "gcs"), indirect=True)
def test_videos_are_curated_recognised_and_removed_under_any_spelling(any_bucket, tmp_path, monkeypatch):
    upload_videos(any_bucket, tmp_path)
    other = max(spellings(any_bucket) - {canonical(any_bucket)})
    monkeypatch.setenv(VARIABLE, InputPolicy.of([f"{other}/videos", str(tmp_path)]).dumps())
    for scheme in ("http", "https"):  # a job leaves its policy's guard there
        monkeypatch.setitem(conf, scheme, {})
    out = f"{any_bucket}/videos/out"
    with in_process():
        curate(job(f"{any_bucket}/videos", out))
    assert captions(out) == NAMES

    clipmill("remove", out, f"{other}/videos/plain.mp4", "--yes")
    sources = Dataset(out).sources()
    (tmp_path / "list.txt").write_text("".join(f"{other}/videos/{name}.mp4\n" for name in NAMES))
    inputs = {"uris": [str(tmp_path / "list.txt"), f"{canonical(any_bucket)}/videos"]}
    with in_process():
        curate(job(f"{other}/videos", out))
        curate(job("", out, input=inputs), add=True)
    assert stored_job(out)["input"]["uris"] == [f"{other}/videos", str(tmp_path / "list.txt")]
    assert Dataset(out).sources() == sources
    assert captions(out) == [NAMES[0], NAMES[2]]


@pytest.mark.usefixtures("without_reports")
def test_a_video_whose_sidecar_an_earlier_release_missed_keeps_its_clips(s3_bucket, tmp_path, monkeypatch):
    upload_videos(s3_bucket, tmp_path)
    spec = job(f"{s3_bucket}/videos/why?.mp4", tmp_path / "out")
    with in_process():
        with monkeypatch.context() as earlier:
            earlier.setattr("curation.source._stage.__version__", "0.7.0")
            earlier.setattr("pipelines.inputs._metadata.files_beside", lambda *_: {})
            sources = curate(spec).sources().drop_columns("input_hash")
        (tmp_path / "out/format.json").unlink()
        shown = []
        assert curate(spec, show=shown.append).sources().drop_columns("input_hash") == sources
    assert any("1 video keeps the clips of an earlier run" in line for line in shown[-1].warnings)


@pytest.mark.parametrize("path", ["v", "v/*.mp4"])
def test_a_partition_has_the_same_videos_under_any_spelling(any_bucket, path):
    for number in range(8):
        Storage(any_bucket).write(f"v/{number}.mp4", b"a")
    partitions = set()
    for url in spellings(f"{any_bucket}/{path}"):
        (found,) = find_described(Reading(Input(uris=[url], partition="0/2"), print), None)
        partitions.add(frozenset(canonical(uri.decode()) for uri in found["uri"].to_pylist()))
    (videos,) = partitions
    assert 0 < len(videos) < 8


def test_azure_names_a_missing_container_and_a_wrong_key_in_one_line(azure_bucket, monkeypatch):
    with pytest.raises(OSError, match=r"missing/job.yaml: .*container does not exist\.$"):
        Storage("az://missing").write("job.yaml", b"a")
    name = "AZURE_STORAGE_CONNECTION_STRING"
    monkeypatch.setenv(name, re.sub("AccountKey=[^;]+", "AccountKey=b3RoZXI=", os.environ[name]))
    monkeypatch.setattr(type(Storage(azure_bucket).fs), "cachable", False)
    with pytest.raises(InputError, match=f"^.*Azure refused the credentials.*{name}.*$"):
        list(find_sources([f"{azure_bucket}/v"]))


def test_azure_urls_keep_their_account_and_no_other_is_read_in_its_place(azure_bucket):
    Storage(azure_bucket).write("v/a.mp4", b"a")
    (found,) = find_sources([f"{azure_bucket}/v"])
    url = f"{azure_bucket}/v/a.mp4".replace("abfss:", "abfs:")
    assert found["uri"].to_pylist() == [url.encode()]
    assert Storage(azure_bucket).url("v/a.mp4") == url
    with pytest.raises(InputError, match=f"names the account other, but Azure's connection string is for {ACCOUNT}"):
        list(find_sources([azure_bucket.replace(ACCOUNT, "other")]))


def test_small_seeks_as_in_a_checkpoint_cost_no_requests_to_gcs(gcs_bucket, monkeypatch):
    storage, requests = Storage(gcs_bucket), []
    storage.write("tensors", bytes(100_000))
    call = storage.fs._call

    async def counted(*arguments, **options):
        requests.append(arguments)
        return await call(*arguments, **options)

    monkeypatch.setattr(storage.fs, "_call", counted)
    with storage.fs.open(storage.path("tensors")) as file:
        for tensor in range(0, 100_000, 2000):
            for offset in (0, 1900, 100):
                file.seek(tensor + offset)
                assert file.read(50) == bytes(50)
    assert 0 < len(requests) < 10


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_submitted_job_feeds_a_training_run_that_resumes(any_bucket, tmp_path):
    upload_videos(any_bucket, tmp_path)
    with Rig(tmp_path, f"{any_bucket}/videos", datasets=f"{any_bucket}/datasets") as rig:
        assert rig.wait(rig.submit("first")) == "succeeded", rig.client.logs("first")
    out = f"{any_bucket}/datasets/first"
    assert captions(out) == NAMES
    assert "whole" in clipmill("verify", out)
    clipmill("export", out, "--for", "folder", "-o", f"{any_bucket}/folder")
    clipmill("verify", f"{any_bucket}/folder")

    clipmill("sample", "init", "image-to-video", f"{tmp_path}/start", "--tiny", "--frames", "4")

    def train(steps: int) -> bytes:
        stage = {"preset": "image-to-video-320", "tiny": True, "name": "a", "height": 32, "width": 32, "frames": 4}
        run = {
            "output": f"{any_bucket}/run",
            "model": {"start": str(tmp_path / "start")},
            "data": {"shards": [f"{out}/shards/default"], "workers": 1},
            "stages": [stage | {"steps": steps, "global_batch": 2, "warmup_steps": 1}],
            "saving": {"validate_every": 0, "log_every": 1},
        }
        (tmp_path / "run.yaml").write_text(yaml.safe_dump(run))
        done = subprocess.run([*CLIPMILL, "train", tmp_path / "run.yaml"], capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        assert len(done.stderr.splitlines()) < 60, done.stderr  # the GCS emulator lacks moveTo, which adds a traceback
        return Storage(any_bucket).read("run/01-a/metrics.jsonl")

    first, resumed = train(1), train(3)
    assert resumed.startswith(first), "step 1 was not taken again"
    assert [json.loads(line)["step"] for line in resumed.splitlines()] == [1, 2, 3]
