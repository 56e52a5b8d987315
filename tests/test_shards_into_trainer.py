"""The shards that a job has just written train a model."""

import json
import math

import pytest
import yaml
from click.testing import CliRunner

import clipmill
from model.network.weight_files import read_metadata
from pipelines.api.whole_job import curate
from pipelines.commands.main import main
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_short_films

pytestmark = pytest.mark.quick


def test_a_jobs_shards_train_a_model_and_both_record_the_version(tmp_path):
    with in_process():
        dataset = curate(job(write_short_films(tmp_path / "videos", 2), tmp_path / "out"))
    stage = {"preset": "image-to-video-320", "tiny": True, "name": "first", "height": 32, "width": 32, "frames": 4}
    run = {"output": str(tmp_path / "run"), "stages": [stage | {"steps": 2, "global_batch": 2, "warmup_steps": 1}]}
    run |= {"data": {"shards": [str(tmp_path / "out/shards/default")], "workers": 0}}
    run |= {"model": {"start": str(tmp_path / "start")}, "saving": {"validate_every": 0, "log_every": 1}}
    (tmp_path / "run.yaml").write_text(yaml.safe_dump(run))

    for command in (f"sample init image-to-video {tmp_path}/start --tiny --frames 4", f"train {tmp_path}/run.yaml"):
        done = CliRunner().invoke(main, command)
        assert done.exit_code == 0, done.output

    log = (tmp_path / "run/01-first/metrics.jsonl").read_text().splitlines()
    assert [0 < json.loads(line)["loss"] < math.inf for line in log] == [True, True]
    (weights,) = tmp_path.glob("run/01-first/model/unet/*.safetensors")
    assert read_metadata(weights)["clipmill_version"] == clipmill.__version__
    assert dataset.sources()["clipmill_version"].to_pylist() == [clipmill.__version__] * 2
