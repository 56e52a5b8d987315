"""The clips of each step are recorded, and the run's page reads what the trainer writes."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from curation.runs.curves import whole_lines
from curation.runs.files import files_by_step, read_videos
from model.training.launch.lockstep import BatchClip
from model.training.reports import stage_log
from model.training.reports.stage_log import BatchLog
from model.training.run import run
from pipelines.dashboard.run.charts import Charts, series
from pipelines.dashboard.run.folder import RunFolder, is_run
from pipelines.dashboard.run.routes import read_step
from pipelines.dashboard.run.status import read_status
from tests.model.training.training_configs import FEW, small_run
from tests.model.training.training_shards import clip, write_shard


def test_the_page_reads_a_real_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stage_log, "CACHE_EVERY", 2)
    broken, good = clip(0, size=(32, 48)), clip(1, size=(32, 48))
    shard = write_shard(tmp_path / "0.tar", [(broken[0], b"no video", *broken[2:]), good])
    config = small_run(tmp_path / "run", shard, f"preset: video-256, frames: 3, steps: 2, {FEW}", validate=2)
    run(replace(config, data=replace(config.data, bad_sample="replace")))
    folder = RunFolder(str(tmp_path / "run"))
    (stage,) = folder.stages
    assert is_run(str(tmp_path / "run"))
    assert read_status(folder).state == "succeeded"
    assert (tmp_path / "run" / stage.folder / "curves.parquet").exists()
    losses = series(Charts().columns(folder, stage), 0, None)["loss"]["peaks"]
    assert [step for step, _ in losses] == [1, 2]
    for step, loss in losses:
        clips = read_step(folder, stage, step)
        assert {each.key for each in clips} == {good[0]}, "the clip that replaced the broken one"
        assert np.mean([each.loss for each in clips]) == pytest.approx(loss, rel=1e-3)
    files = files_by_step(folder.storage.below(stage.folder))
    assert list(files) == [2]
    assert [video.prompt for video in read_videos(folder.storage.below(stage.folder), files[2])] == ["square 1"]


def test_a_step_that_is_taken_again_has_one_line(tmp_path: Path) -> None:
    for key, steps in (("first", range(1, 104)), ("second", range(100, 103))):
        log = BatchLog(tmp_path)
        for step in steps:
            log.append(step, [BatchClip(0, key, "s3://me:secret@b/0.tar", 0.0)], np.array([np.nan]), np.ones(1))
        log.close()
    lines = whole_lines(b"".join(path.read_bytes() for path in sorted(tmp_path.glob("batches/*"))))
    assert [line["step"] for line in lines] == list(range(1, 103))
    assert [line["key"] for line in lines[98:]] == [["first"]] + [["second"]] * 3
    assert lines[0]["loss"] == [None]
    assert "secret" not in str(lines[0])
    log.remove_complete()
    assert [path.name for path in tmp_path.glob("batches/*")] == ["00000101.jsonl"]
