"""A stage is done only with the result that its run file would produce, wherever the run has been moved."""

import json
import os
import shutil
import stat
from dataclasses import replace
from pathlib import Path

import pytest

from model.training.checkpoints.manifest import CheckpointProblem
from model.training.checkpoints.model_files import by_content, weight_settings
from model.training.checkpoints.results import load_result
from model.training.run import is_done, run
from model.training.tools.trained_models import export_checkpoint
from tests.model.training.training_configs import FEW, small_run
from tests.model.training.training_shards import clip, write_shard

UNET = "unet/diffusion_pytorch_model.safetensors"


def chain(*names, output="run", start="base", **first):
    """Paths are relative, as in a run file that lies beside its data."""
    stages = (f"preset: image-to-video-320, name: {name}, global_batch: 1, {FEW}" for name in names)
    config = small_run(output, "shards", *stages)
    stages = (replace(config.stages[0], **first), *config.stages[1:])
    return replace(config, stages=stages, model=replace(config.model, start=start))


@pytest.fixture(scope="module")
def trained(tmp_path_factory, shards):
    """Stages a and b, their data and their starting model, written under a umask that lets a group share them."""
    folder, umask = tmp_path_factory.mktemp("trained") / "project", os.umask(0o007)
    shutil.copytree(shards, folder / "shards")
    try:
        with pytest.MonkeyPatch.context() as patched:
            patched.chdir(folder)
            run(chain("base", output="first", start="random", steps=1)).rename("base")
            run(chain("a", "b"))
    finally:
        os.umask(umask)
    return folder.rename(folder.with_name("moved"))


@pytest.fixture(autouse=True)
def _in_a_copy(trained, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(trained, tmp_path / "copy"))


def overwrite_the_end(path):
    with open(path, "r+b") as file:
        file.seek(-4, os.SEEK_END)
        file.write(b"four")


def test_the_umask_decides_who_can_read_a_run():
    modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in Path("run").rglob("*")}
    assert modes == {(True, 0o770), (False, 0o660)}


@pytest.mark.long
def test_a_moved_run_resumes(caplog):
    caplog.set_level("INFO", "clipmill.train")
    assert is_done(chain("a", "b"), 2)
    Path("base").rename("renamed")
    run(chain("a", start="renamed", steps=3))
    assert "a resumes from step 2" in caplog.text
    with pytest.raises(CheckpointProblem, match=r"02-b started from 01-a at step 2 .* now has 01-a at step 3"):
        is_done(chain("a", "b", start="renamed", steps=3), 2)


def test_a_moved_run_of_an_earlier_release_is_known_by_the_name_of_its_start():
    Path("run/01-a/result.json").unlink()
    path = Path("run/01-a/checkpoints/step-00000002/manifest.json")
    manifest = json.loads(path.read_text())
    del manifest["crc32"], manifest["settings"]["model.weights"], manifest["settings"]["started_from"]
    path.write_text(json.dumps(manifest))
    assert is_done(chain("a"), 1)
    with pytest.raises(CheckpointProblem, match=r"model\.start: .* then"):
        is_done(chain("a", start="run/02-b/model"), 1)


def test_other_weights_at_the_same_path_are_another_start():
    overwrite_the_end(f"base/{UNET}")
    with pytest.raises(CheckpointProblem, match=r"model\.start: .* then, \"other weights in unet/"):
        is_done(chain("a"), 1)


@pytest.mark.long
def test_training_a_run_further_strands_no_run_that_began_from_it():
    def follower(output, start="run/02-b/model", **stage):
        return chain("c", output=output, start=start, **{"steps": 1} | stage)

    run(follower("whole", trainable=".*"))
    run(follower("part"))
    first = chain("a", "b")
    run(replace(first, stages=(first.stages[0], replace(first.stages[1], steps=3))))
    exported = export_checkpoint(follower("whole", trainable=".*"), None, None, Path("exported"))
    assert (exported / UNET).read_bytes() == Path(f"whole/01-c/model/{UNET}").read_bytes()
    with pytest.raises(CheckpointProblem, match=r"model\.start"):
        is_done(follower("whole", "base", trainable=".*"), 1)

    kept = "run/02-b/model-step-00000002"
    with pytest.raises(CheckpointProblem, match=f"Set `model.start: .*{kept}`"):
        run(follower("part", steps=2))
    assert run(follower("part", kept, steps=2)).exists()

    description = Path("run/02-b/model/clipmill.json")
    description.write_text(json.dumps(json.loads(description.read_text()) | {"motion": None}))
    with pytest.raises(CheckpointProblem, match=kept):
        is_done(follower("whole", trainable=".*"), 1)


def test_a_start_whose_network_is_in_another_file_is_another_start():
    Path("base/vae").mkdir(exist_ok=True)
    Path("base/vae/shared.pt").write_bytes(b"the same")
    then = {"model.start": str(Path("base").absolute())} | weight_settings(chain("a").model)
    Path(f"base/{UNET}").rename("base/unet/other.fp16.safetensors")
    assert by_content(then, then | weight_settings(chain("a").model))["model.start"] == "other weights in unet"


def test_without_checkpoints_and_data_the_other_settings_are_still_compared():
    shutil.rmtree("run/01-a/checkpoints")
    shutil.rmtree("shards")
    assert is_done(chain("a"), 1)
    with pytest.raises(CheckpointProblem, match=r"p_mean: 0\.0 then"):
        is_done(chain("a", p_mean=0.2), 1)


def test_the_same_clips_with_other_captions_are_other_data():
    clips = [clip(seed, size=(32, 48), camera="horizontal", elevation_deg=10.0) for seed in range(4)]
    shutil.rmtree("shards")
    Path("shards").mkdir()
    write_shard(Path("shards/000000.tar"), [(*each[:3], "another caption") for each in clips])
    with pytest.raises(CheckpointProblem, match=r"configuration \(data\.captions: .*train update"):
        is_done(chain("a"), 1)


def test_the_last_result_is_not_done_with_other_bytes_inside():
    overwrite_the_end(f"run/02-b/model/{UNET}")
    assert not is_done(chain("a", "b"), 2)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"p_mean": 0.2}, "p_mean: 0.0 then, 0.2 now"),
        ({"learning_rate": 1e-5}, "all of its 2 steps with other settings .learning_rate"),
        ({"steps": 1}, "trained for 2 steps, 1 is asked"),
    ],
)
@pytest.mark.parametrize("deleted", ["checkpoints", "model"])
def test_either_the_checkpoints_or_the_result_tell_another_run_file(deleted, change, message):
    shutil.rmtree(f"run/01-a/{deleted}")
    assert is_done(chain("a"), 1) == (deleted == "checkpoints")
    with pytest.raises(CheckpointProblem, match=message):
        is_done(chain("a", **change), 1)


def test_a_result_without_checkpoints_is_neither_extended_nor_trained_again_unasked():
    shutil.rmtree("run/01-a/checkpoints")
    with pytest.raises(CheckpointProblem, match="3 are asked, but its checkpoints are deleted"):
        is_done(chain("a", steps=3), 1)
    Path(f"run/01-a/model/{UNET}").unlink()
    with pytest.raises(CheckpointProblem, match="safetensors is missing, and no checkpoint is left"):
        is_done(chain("a"), 1)


def test_a_damaged_result_is_not_built_on_and_is_exported_again(caplog):
    weights = Path(f"run/01-a/model/{UNET}")
    sound = weights.read_bytes()
    overwrite_the_end(weights)
    with pytest.raises(CheckpointProblem, match=r"safetensors is damaged\. Remove run/01-a/model"):
        load_result(Path("run/01-a/model"))
    os.truncate(weights, 100)
    run(chain("a", "b"))  # b still counts as started from this result
    assert "has 100 bytes" in caplog.text
    assert weights.read_bytes() == sound
