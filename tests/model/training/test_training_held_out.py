"""The held-out loss, the best checkpoint, the learning rate's decay, and stopping within a step."""

import json
import math
import shutil
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
from click.testing import CliRunner
from safetensors.torch import load_file

from model.commands.evaluate import evaluate
from model.commands.train import train
from model.evaluation.held_out_loss import interval
from model.training.checkpoints.manifest import steps_in
from model.training.launch.failures import Interrupted
from model.training.launch.signals import StopRequest
from model.training.run import run
from model.training.run_file.config import StageConfig
from model.training.stage import StageTrainer
from tests.model.training.training_configs import FEW, small_run, written
from tests.model.training.training_runs import finish, same_bits, start
from tests.model.training.training_shards import clip, write_shard

WEIGHTS = "unet/diffusion_pytorch_model.safetensors"


def metrics(output):
    return [json.loads(line) for line in (output / "01-s/metrics.jsonl").read_text().splitlines()]


def held_out(output):
    return [{name: value for name, value in line.items() if name.startswith("held_out")} for line in metrics(output)]


def config_of(output, export, **saving):
    """Its learning rate is so high that the loss rises again."""
    config = small_run(output, export, f"preset: image-to-video-320, name: s, steps: 3, learning_rate: 0.3, {FEW}")
    return replace(config, saving=replace(config.saving, **{"keep": 1, "held_out_every": 1} | saving))


@pytest.fixture(scope="module")
def export(tmp_path_factory, shards):
    folder = tmp_path_factory.mktemp("export")
    shutil.copytree(shards, folder / "train")
    (folder / "validation").mkdir()
    clips = [clip(number, size=(32, 48), source_id=f"video{number // 2}") for number in (10, 11, 12)]
    write_shard(folder / "validation/000000.tar", clips)
    return folder


@pytest.fixture(scope="module")
def measured(tmp_path_factory, export):
    output = tmp_path_factory.mktemp("measured")
    run(config_of(output, export))
    return output


def test_the_loss_has_four_bands_for_the_weights_and_their_average(measured):
    for line in held_out(measured):
        for group in ("held_out", "held_out_ema"):
            bands = [value for name, value in line.items() if name.startswith(f"{group}/sigma_")]
            assert len(bands) == 4
            assert np.mean(bands) == pytest.approx(line[f"{group}/loss"], rel=1e-4)
        assert line["held_out/loss"] != line["held_out_ema/loss"]
    assert any(b"held_out_ema/loss" in path.read_bytes() for path in (measured / "01-s/tensorboard").iterdir())


def test_a_run_that_measures_nothing_and_drops_a_step_when_stopped_ends_on_the_same_bits(
    tmp_path, export, measured, monkeypatch
):
    config, asked, step = config_of(tmp_path, export, held_out_every=0), StopRequest(), StageTrainer._step

    def asked_in_the_second(trainer, *arguments):
        if trainer.step == 1:
            asked.ask("a test")
        return step(trainer, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr("model.training.stage.FINISH_WITHIN_S", 0.0)
        patch.setattr(StageTrainer, "_step", asked_in_the_second)
        with pytest.raises(Interrupted, match="stopped at step 1 of s, saved"):
            run(config, stop=asked)
    assert not same_bits(load_file(run(config) / WEIGHTS), load_file(measured / "01-s/model" / WEIGHTS))
    assert held_out(tmp_path) == [{}] * 3


@pytest.mark.long
@pytest.mark.xdist_group("ranks")
def test_the_loss_is_the_same_on_two_ranks_with_three_clips(tmp_path, export, measured):
    processes = start(written(tmp_path, config_of(tmp_path, export)), 2, tmp_path / "log")
    assert finish(processes) == [0, 0], (tmp_path / "log.0.log").read_text()
    assert held_out(tmp_path) == held_out(measured)
    assert "held-out loss" in (tmp_path / "log.0.log").read_text()


def test_the_best_checkpoint_is_kept_exported_and_measured_alike_by_evaluate(tmp_path, export, measured):
    losses = [line["held_out_ema/loss"] for line in held_out(measured)]
    best = int(np.argmin(losses)) + 1
    assert best < 3
    assert steps_in(measured / "01-s/checkpoints") == [best, 3]
    config = config_of(measured, export)
    done = CliRunner().invoke(train, ["export", written(tmp_path, config), "--best", "-o", str(tmp_path / "best")])
    assert done.exit_code == 0, done.output
    models = [str(tmp_path / "best"), str(measured / "01-s/model")]
    done = CliRunner().invoke(evaluate, ["loss", *models, "--shards", f"file://{export}", "--json"])
    found = json.loads(done.stdout)
    assert (len(found["keys"]), found["videos"]) == (3, 2)
    assert [each["loss"] for each in found["models"]] == pytest.approx([min(losses), losses[-1]], rel=1e-4)
    low, high = found["models"][1]["difference_interval"]
    assert low <= found["models"][1]["difference"] <= high


def test_the_interval_resamples_videos_and_not_clips():
    values = np.repeat([0.0, 1.0], 50)
    assert interval(values, ["a"] * 50 + ["b"] * 50) == [0.0, 1.0]
    assert interval(values, list(map(str, range(100)))) == pytest.approx([0.4, 0.6], abs=0.02)
    assert interval(values, ["a"] * 100) is None


@pytest.mark.parametrize(("schedule", "after_a_quarter"), [("linear", 0.75), ("cosine", (1 + math.sqrt(0.5)) / 2)])
def test_the_learning_rate_decays_after_its_warm_up(schedule, after_a_quarter):
    stage = StageConfig(name="s", steps=10, warmup_steps=2, learning_rate=3, final_learning_rate=1, schedule=schedule)
    rates = [StageTrainer.learning_rate(SimpleNamespace(stage=stage, step=step)) for step in (0, 1, 2, 4, 6, 10)]
    assert rates == pytest.approx([1.5, 3, 3, 1 + 2 * after_a_quarter, 2, 1])
