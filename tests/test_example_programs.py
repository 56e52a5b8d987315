"""The programs in docs/examples work. tests/test_walk_throughs.py also runs them as commands, with a real Ray."""

import re
import runpy
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import torch

import clipmill
from curation.fetch.input_policy import InputPolicy
from pipelines.service.auth.tokens import TokenStore
from pipelines.service.jobs.manager import Jobs
from tests import media
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.in_process import in_process
from tests.pipelines.service.service_thread import serving

EXAMPLES = Path(__file__).parents[1] / "docs/examples"
Run = Callable[..., str]


@pytest.fixture(scope="module")
def dataset(tmp_path_factory: pytest.TempPathFactory) -> Path:
    out = tmp_path_factory.mktemp("examples") / "out"
    decision = {"preset": "none", "rules": {"motion.coarse": {"drop_lowest": "40%"}}}
    with in_process():
        clips = clipmill.curate(media.film("bikes.mp4"), out, scores={"text": "off"}, decision=decision)
    assert 0 < len(clips.decision("default")) < len(clips)
    return out


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Run:
    def printed(program: str, *arguments: object) -> str:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setattr(sys, "argv", [program, *map(str, arguments)])
        torch.manual_seed(0)
        runpy.run_path(str(EXAMPLES / program), run_name="__main__")
        return capfd.readouterr().out

    return printed


def test_the_query_counts_the_kept_clips(run: Run, dataset: Path) -> None:
    kept = len(clipmill.open(dataset, "default"))
    assert re.search(rf"bikes\.mp4\W+{kept} ", run("duckdb_query.py", dataset, "default"))


def test_the_loader_gives_every_clip_in_a_batch_of_one_shape(run: Run, dataset: Path) -> None:
    kept = clipmill.open(dataset, "default")
    kept.write_shards(buckets=True, size=(96, 48))
    shapes = re.findall(r"^\((\d+), \d+, \d+, \d+, 3\)", run("webdataset_loop.py", dataset / "shards/default"), re.M)
    assert sum(map(int, shapes)) == len(kept)


def test_the_model_finds_the_clip_that_it_was_not_trained_on(run: Run, dataset: Path) -> None:
    with in_process():
        run("own_model.py", dataset)
    clips = clipmill.open(dataset)
    assert max(clip.unusual for clip in clips) > max(clip.unusual for clip in clips.decision("default")) > 0


def test_the_job_is_submitted_and_awaited(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    videos = tmp_path / "videos"
    videos.mkdir()
    ray = FakeRay(fate="SUCCEEDED")
    tokens = TokenStore(tmp_path / "tokens.json")
    with serving(Jobs(str(tmp_path / "datasets"), ray, InputPolicy.of([str(videos)])), tokens) as address:
        monkeypatch.setenv("CLIPMILL_ADDRESS", address)
        monkeypatch.setenv("CLIPMILL_TOKEN", tokens.make("example", "submit"))
        assert f"The dataset is in {tmp_path}/datasets/one" in run("http_job.py", videos, "one")
        with pytest.raises(SystemExit, match="not below any of the inputs"):
            run("http_job.py", tmp_path / "elsewhere", "two")
    assert [spec.decision.preset for spec in ray.specs] == ["clean"]
