"""What stops a run before its first step: everything that would stop it later."""

from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from model.commands.train import train as command
from model.data.shards import DataError
from model.training.run import run
from model.training.run_file.config_file import ConfigError
from model.training.tools.validate import validate
from tests.model.training.training_configs import small_run


def test_validation_refuses_replicas_that_do_not_come_out(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path, shards, "preset: image-to-video-320")
    odd = replace(config, compute=replace(config.compute, replicate=3))
    with pytest.raises(ConfigError, match=r"compute\.replicate: 3 copies of the model do not divide 2 ranks"):
        list(validate(odd, ranks=2))


def test_nothing_to_train_and_replicas_that_do_not_come_out_stop_a_run_before_it_starts(
    tmp_path: Path, shards: Path
) -> None:
    config = small_run(tmp_path / "run", shards, "preset: image-to-video-320, trainable: nothing")
    for attempt in (lambda: run(config), lambda: list(validate(config))):
        with pytest.raises(ConfigError, match=r"no parameter matches trainable 'nothing'"):
            attempt()
    config = small_run(tmp_path / "run", shards, "preset: image-to-video-320")
    with pytest.raises(ConfigError, match=r"compute\.replicate: 3 copies of the model do not divide 1 rank"):
        run(replace(config, compute=replace(config.compute, replicate=3)))


def test_a_size_the_network_cannot_take_says_which_would_do(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path / "run", shards, "preset: image-to-video-320")
    odd = replace(config, stages=(replace(config.stages[0], height=30),))
    with pytest.raises(ConfigError, match=r"32x30.*multiples of 8"):
        run(odd)
    assert not list((tmp_path / "run").rglob("step-*"))


def test_a_later_stage_that_cannot_run_is_refused_before_the_first_one_trains(tmp_path: Path, shards: Path) -> None:
    first = "preset: image-to-video-320, learned_c_in: scale"
    for later, message in (
        ("preset: camera-zooming", r"stage camera-zooming: .*are not labelled zooming"),
        ("preset: image-to-video-576, height: 30", r"stage image-to-video-576: size 32x30.*multiples of 8"),
        ("preset: image-to-video-576, learned_c_in: function", r"learned_c_in: function, but it starts .*kind scale"),
    ):
        with pytest.raises((ConfigError, DataError), match=message):
            run(small_run(tmp_path / "run", shards, first, "preset: image-to-video-320, name: between", later))
    assert not list((tmp_path / "run").rglob("step-*"))
    assert not list((tmp_path / "run").rglob("metrics.jsonl"))


def test_an_encoder_that_a_later_stage_needs_is_asked_for_before_the_first_one_trains(
    tmp_path: Path, shards: Path
) -> None:
    config = small_run(tmp_path / "run", shards, "preset: video-320", "preset: image-to-video-320")
    nothing = replace(config, model=replace(config.model, image_encoder="from start"))
    with pytest.raises(ConfigError, match=r"stage image-to-video-320: image_to_video needs model\.image_encoder"):
        run(nothing)
    from transformers import CLIPVisionConfig, CLIPVisionModelWithProjection

    wider = CLIPVisionModelWithProjection(
        CLIPVisionConfig(hidden_size=32, intermediate_size=64, num_hidden_layers=1, num_attention_heads=2,
                         image_size=32, patch_size=16, projection_dim=48)
    )  # fmt: skip
    wider.save_pretrained(tmp_path / "wide" / "image_encoder")
    wide = replace(config, model=replace(config.model, image_encoder=str(tmp_path / "wide")))
    for attempt in (lambda: run(wide), lambda: list(validate(wide))):
        with pytest.raises(ConfigError, match=r"image_encoder gives tokens of 48 channels.*reads 32"):
            attempt()
    assert not list((tmp_path / "run").rglob("step-*"))


def test_shards_of_validation_are_looked_at_before_the_run(tmp_path: Path, shards: Path) -> None:
    config = small_run(tmp_path, shards, "preset: image-to-video-320", validate=1)
    nowhere = replace(config, data=replace(config.data, validation=(str(tmp_path / "nowhere"),)))
    with pytest.raises(DataError, match=r"stage image-to-video-320: .*nowhere: no shard there"):
        list(validate(nowhere))


def test_the_command_line_explains_itself(tmp_path: Path, shards: Path) -> None:
    cli = CliRunner()
    assert "video-256" in cli.invoke(command, ["template"]).output
    written = cli.invoke(command, ["template", "image-to-video-320", "--tiny"]).output
    path = tmp_path / "run.yaml"
    path.write_text(written.replace("demo-out/shards/default", str(shards)).replace("runs/my-run", str(tmp_path / "r")))
    found = cli.invoke(command, ["validate", str(path)])
    assert found.exit_code == 0, found.output
    assert "4 samples" in found.output
    assert "M parameters" in found.output
    refused = cli.invoke(command, ["validate", str(path), "--memory-gib", "0.01"])
    assert refused.exit_code == 1
    assert "cannot fit" in refused.output
    assert "checkpointing: full" in refused.output
    assert "no such file" in cli.invoke(command, [str(tmp_path / "none.yaml")]).output.lower()
