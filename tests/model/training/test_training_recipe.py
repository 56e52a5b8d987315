"""`clipmill train recipe` and `preview`: from a dataset to a run file, and what that gives the model."""

import base64
import io
import re

import numpy as np
import pytest
import yaml
from click.testing import CliRunner
from PIL import Image

from curation.rules import presets
from model.commands.train import train
from model.families.svd.starting_point import starting_point
from model.training.run_file.config_file import ConfigError, parse_config
from model.training.stage_data.samples import stage_data
from model.training.tools.recipe import recipe
from tests.model.training.training_configs import small_run, written
from tests.model.training.training_shards import clip, write_shard


def decide(dataset, name, preset=None, kept=4):
    rules = {key: {"rule": rule} for key, rule in (presets.read(preset)["rules"] if preset else {}).items()}
    (dataset / "decisions").mkdir(exist_ok=True)
    record = {"clips": {"candidates": 4, "kept": kept}, "rules": rules}
    record["crop"] = preset and presets.read(preset).get("crop")
    (dataset / f"decisions/{name}.yaml").write_text(yaml.safe_dump(record))


def export(dataset, name, clips):
    (folder := dataset / "shards" / name).mkdir(parents=True)
    write_shard(folder / "000000.tar", clips)
    (folder / "index.json").write_text("{}")


def test_the_recipe_names_missing_exports_and_then_fits_each_stage_to_its_clips(tmp_path):
    with pytest.raises(ConfigError, match="no dataset with a decision"):
        recipe(str(tmp_path), {}, tiny=False)
    decide(tmp_path, "default")
    decide(tmp_path, "best", "finetune")
    sizes = [(32, 56), (32, 56), (56, 32)]
    clips = [
        (*clip(n, frames=8, size=size, caption_spatial="", caption_temporal="")[:3], "") for n, size in enumerate(sizes)
    ]
    export(tmp_path, "default", clips)
    assert recipe(str(tmp_path), {}, tiny=False).missing == [
        f"clipmill decide {tmp_path} --preset clean --name clean --validation 1",
        f"clipmill export {tmp_path} --decision best",
    ]
    decide(tmp_path, "moving", "paper")
    export(tmp_path, "moving", clips)
    export(tmp_path, "best", [clip(0, size=(32, 56))])
    done = CliRunner().invoke(train, ["recipe", str(tmp_path)])
    stages = parse_config(done.stdout).stages
    assert [stage.data.shards[0].rpartition("/")[2] for stage in stages] == ["default"] * 2 + ["moving"] * 2 + ["best"]
    assert [(stage.frames, stage.aspect_buckets, stage.uncaptioned) for stage in stages[3:]] == [
        (8, True, "train"),
        (14, False, "skip"),
    ]
    assert {stage.height for stage in stages} == {64}
    assert "video-320: frames: 8, since 100% of the clips are too short for 14" in done.stderr
    assert "text-to-video-576: 1 sample" in done.stderr
    tiny = recipe(str(tmp_path), {}, tiny=True)
    config = parse_config(tiny.text)
    first, _, last = config.stages
    multiple = starting_point(config, first, None).size_multiple
    trained = stage_data(config.data, first, seed=config.seed, size_multiple=multiple)
    assert any(trained.summary in note for note in tiny.notes), "the notes name the shapes that training uses"
    assert last.learning_rate < first.learning_rate


def test_the_two_tiers_are_stages_two_and_three(tmp_path):
    decide(tmp_path, "default", "clean")
    export(tmp_path, "default", [clip(0)])
    (command,) = recipe(str(tmp_path), {}, tiny=True).missing
    assert "--preset finetune" in command
    decide(tmp_path, "finetune", "finetune")
    export(tmp_path, "finetune", [clip(1)])
    stages = parse_config(recipe(str(tmp_path), {}, tiny=True).text).stages
    assert [stage.data.shards[0].rpartition("/")[2] for stage in stages] == ["default", "default", "finetune"]


def test_the_preview_has_the_very_frames_of_the_first_step(tmp_path):
    write_shard(tmp_path / "0.tar", [clip(0, size=(32, 64), caption_spatial="<b>a square", caption_temporal="")])
    config = small_run(tmp_path / "run", tmp_path / "0.tar", "preset: image-to-video-320")
    done = CliRunner().invoke(
        train, ["preview", written(tmp_path, config), "--samples", "1", "-o", f"{tmp_path}/p.html"]
    )
    assert done.exit_code == 0, done.output
    page = (tmp_path / "p.html").read_text()
    images = [np.array(Image.open(io.BytesIO(base64.b64decode(each)))) for each in re.findall('base64,(.*?)"', page)]
    sample = stage_data(config.data, config.stages[0], seed=0, size_multiple=8).dataset[0, 0]
    assert images[0].shape == (32, 64, 3)
    assert np.array_equal(images[1:5], sample.frames)
    assert np.abs(np.array(images[5:], int) - sample.frames).max() <= 1, "a wavelet transform loses nothing"
    for text in ("keeps 50 % of the image", f"{sample.fps:.3g} fps, motion bucket", "&lt;b&gt;a square"):
        assert text in page
    assert not (tmp_path / "run").exists()


def test_the_recipe_warns_of_a_stage_that_is_less_clean_than_the_one_before(tmp_path):
    decide(tmp_path, "default", "clean")
    decide(tmp_path, "paper", "paper-exact")
    decide(tmp_path, "finetune", "finetune")
    (warning,) = (note for note in recipe(str(tmp_path), {}, tiny=True).notes if note.startswith("warning"))
    assert "paper may keep bars, logos or flaws that default removes, as it lacks the crop, black" in warning


def test_the_mini_recipe_fits_its_own_network(tmp_path):
    for name in ("default", "paper", "finetune"):
        decide(tmp_path, name)
        export(tmp_path, name, [clip(0)])
    config = parse_config(CliRunner().invoke(train, ["recipe", str(tmp_path), "--mini"]).stdout)
    assert [(stage.frames, stage.width) for stage in config.stages] == [(1, 16), (4, 16), (4, 16)]
    assert starting_point(config, config.stages[0], None).size_multiple == 4


def test_the_mini_recipe_needs_only_the_jobs_decision_and_names_no_other_size(tmp_path):
    decide(tmp_path, "default")
    export(tmp_path, "default", [clip(0)])
    result = CliRunner().invoke(train, ["recipe", str(tmp_path), "--mini"])
    assert result.exit_code == 0
    config = parse_config(result.stdout)
    assert [stage.name for stage in config.stages] == ["images", "videos", "finetune"]
    assert all(stage.global_batch % (2 * config.compute.micro_batch) == 0 for stage in config.stages), "for two ranks"
    assert result.stdout.count("shards/default") == 3
    assert "576x1024" not in result.stdout
