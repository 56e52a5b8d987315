"""What a run shows on its way: clips sampled from the model as it is, and numbers."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from model.commands.train import train as command
from model.data.shards import DataError
from model.families.svd.starting_point import starting_point
from model.training._checks import checked_data
from model.training.checkpoints.manifest import Manifest, write_manifest
from model.training.run import run
from model.training.tools.precompute import precompute
from model.video_io import film_frames
from tests.model.training.training_configs import FEW, small_run, written
from tests.model.training.training_shards import clip, write_shard


@pytest.mark.long
def test_clips_are_sampled_at_the_size_of_their_bucket(tmp_path: Path) -> None:
    clips = write_shard(tmp_path / "0.tar", [clip(0, size=(64, 32)), clip(1, size=(32, 48)), clip(2, size=(64, 32))])
    config = small_run(
        tmp_path / "text", clips, f"preset: video-256, aspect_buckets: true, frames: 3, steps: 1, {FEW}", validate=1
    )
    config = replace(config, saving=replace(config.saving, validation_clips=2))
    run(config)
    assert "3 clips encoded" in precompute(config, None, str(tmp_path / "latents"))
    config = replace(config, output=str(tmp_path / "b"), data=replace(config.data, shards=(str(tmp_path / "latents"),)))
    run(config)
    for output in ("text", "b"):
        films = sorted((tmp_path / output).rglob("*.mp4"))
        found = [next(iter(film_frames(film))).shape[1:] for film in films]
        assert found == ([(40, 48), (24, 80)] if output == "text" else [(40, 24), (24, 40)]), output


def test_a_clip_that_cannot_be_decoded_is_replaced_in_validation_too(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    key, _, facts, caption = clip(0, size=(32, 48))
    clips = write_shard(tmp_path / "0.tar", [(key, b"no video", facts, caption), clip(1, size=(32, 48))])
    config = small_run(tmp_path / "run", clips, f"preset: image-to-video-320, frames: 3, steps: 1, {FEW}", validate=1)
    with pytest.raises(DataError, match=r"clip0000.*cannot be decoded"):
        run(config)
    run(replace(config, data=replace(config.data, bad_sample="replace")))
    assert "clip0000" in caplog.text
    assert [path.name.split("-")[2] for path in (tmp_path / "run").rglob("*.mp4")] == ["clip0001"]


def test_a_run_on_an_export_with_splits_samples_held_out_clips(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    for number, split in enumerate(("train", "validation")):
        (tmp_path / "shards" / split).mkdir(parents=True)
        write_shard(tmp_path / "shards" / split / "0.tar", [clip(number, size=(32, 48))])
    run(
        small_run(
            tmp_path / "run", tmp_path / "shards", f"preset: image-to-video-320, frames: 3, steps: 1, {FEW}", validate=1
        )
    )
    assert [path.name.split("-")[2] for path in (tmp_path / "run").rglob("*.mp4")] == ["clip0001"]
    assert "validating on training clips" not in caplog.text


def test_a_sample_of_a_clip_in_a_folder_of_its_shard_lies_with_the_others(tmp_path: Path) -> None:
    clips = [("a/../../../../b", *clip(0, size=(32, 48))[1:])]
    config = small_run(
        tmp_path / "run",
        write_shard(tmp_path / "0.tar", clips),
        f"preset: image-to-video-320, steps: 1, {FEW}",
        validate=1,
    )
    run(config)
    found = list(tmp_path.rglob("*.mp4"))
    assert [path.parent.name for path in found] == ["samples"]
    assert found[0].name == "step-00000001-a-..-..-..-..-b-0.mp4"


@pytest.mark.long
def test_sampling_on_the_way_changes_no_update(tmp_path: Path, shards: Path) -> None:
    losses = []
    for validate_every in (0, 1):
        config = small_run(
            tmp_path / str(validate_every),
            shards,
            f"preset: image-to-video-320, frames: 3, {FEW}",
            validate=validate_every,
        )
        run(replace(config, compute=replace(config.compute, precision="bf16")))
        lines = next((tmp_path / str(validate_every)).rglob("metrics.jsonl")).read_text().splitlines()
        losses.append([json.loads(line)["loss"] for line in lines])
    assert losses[0] == losses[1]


def test_a_model_that_cannot_be_sampled_on_the_way_is_one_line(tmp_path: Path, shards: Path, caplog) -> None:
    config = small_run(tmp_path / "run", shards, f"preset: image-to-video-320, learning_rate: 1e30, {FEW}", validate=1)
    CliRunner().invoke(command, [written(tmp_path, config)])
    assert "step 1 of image-to-video-320 cannot be sampled for validation (video 1): the network prod" in caplog.text
    assert "validate_every: 0" in caplog.text
    assert "Traceback" not in caplog.text


def test_numbers_reach_tensorboard(tmp_path: Path) -> None:
    event_accumulator = pytest.importorskip("tensorboard.backend.event_processing.event_accumulator")
    from model.training.reports.metrics import Metrics

    metrics = Metrics(tmp_path, every=10, steps=2)
    metrics.step(1, {"loss": 2.0, "grad_norm": 1.0, "samples_per_s": 3.0, "mfu": float("nan")})
    metrics.close()
    events = event_accumulator.EventAccumulator(str(tmp_path / "tensorboard"))
    events.Reload()
    assert events.Scalars("loss")[0].value == 2.0
    assert "mfu" not in events.Tags()["scalars"], "what is not known is no number"


def test_a_stage_keeps_the_colors_that_it_began_with(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path, shards, "preset: image-to-video-320, name: a")
    model = starting_point(config, config.stages[0], None)

    def resumed_from(step, settings):
        write_manifest(tmp_path / "01-a/checkpoints", Manifest(step, settings, 0, {}))
        return checked_data(config, config.stages[0], model)

    new = checked_data(config, config.stages[0], model)
    of_0_9 = resumed_from(1, new.shards.settings())
    stages = (new, resumed_from(2, new.settings), of_0_9, resumed_from(3, of_0_9.settings))
    levels = [each.dataset[0, 0].frames.mean() for each in stages]
    assert levels[0] == levels[1] > levels[2] == levels[3]
