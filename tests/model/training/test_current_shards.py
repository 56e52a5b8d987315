"""Whatever begins to read a dataset's shards finds them as the decision is now, or refuses them."""

import json
import shutil
from dataclasses import replace

import pytest
from click.testing import CliRunner

import clipmill
from curation.fetch.input_policy import VARIABLE, InputPolicy
from curation.storage.storage import Storage
from model.commands.train import train
from model.data.shards import DataError
from model.data.table import SampleTable
from model.training.launch.failures import Interrupted
from model.training.launch.signals import StopRequest
from model.training.run import run, shards_to_update, update_data
from model.training.stage_data import updates
from model.training.stage_data.updates import update_shards
from model.training.tools.precompute import precompute
from pipelines.export.shards.write import export
from tests.model.training.test_training_versions import config_of
from tests.model.training.training_configs import written
from tests.model.training.training_runs import finish, start
from tests.pipelines.decisions import decide
from tests.pipelines.job.kill_points import files
from tests.synthetic import make_dataset


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    def captioned(i, row):
        row.update(caption_spatial=f"clip {i}", caption_spatial_repair="none")

    root = make_dataset(tmp_path_factory.mktemp("current") / "data", clips=12, change=captioned)
    decide(str(root), {}, "default")
    export(str(root), "default", shard_clips=5)
    return root


@pytest.fixture
def root(original, tmp_path):
    return shutil.copytree(original, tmp_path / "data")


def drop_one(root):
    """Return the ids of the clips that are kept then."""
    clipmill.open(root, "default")[:1].drop()
    return {clip.clip_id for clip in clipmill.open(root, "default")}


def in_shards(folder):
    return set(SampleTable.open([str(folder)]).table["key"].to_pylist())


def trained_on(output):
    return {line.split()[0] for line in (output / "01-a/clips.txt").read_text().splitlines()}


@pytest.mark.long
def test_a_new_run_trains_on_the_reviewed_clips_and_one_that_has_begun_keeps_its_own(root, tmp_path, caplog):
    kept, output = drop_one(root), tmp_path / "run"
    run(config_of(root, output, 1))
    assert trained_on(output) == kept
    later = drop_one(root)
    run(config_of(root, output, 2))
    assert "the decision has changed since; the run stays on version" in caplog.text
    assert CliRunner().invoke(train, ["validate", written(tmp_path, config_of(root, output))]).exit_code == 0
    assert trained_on(output) == in_shards(root / "shards/default") == kept
    update_data(config_of(root, output))
    run(config_of(root, output, 3))
    assert trained_on(output) == later


@pytest.mark.parametrize(
    "command", ["recipe", *(pytest.param(each, marks=pytest.mark.long) for each in ("validate", "preview"))]
)
def test_the_trainers_commands_update_the_shards(root, tmp_path, monkeypatch, command):
    monkeypatch.chdir(tmp_path)
    kept = drop_one(root)
    arguments = [str(root), "--mini"] if command == "recipe" else [written(tmp_path, config_of(root, tmp_path / "run"))]
    assert CliRunner().invoke(train, [command, *arguments]).exit_code == 0
    assert in_shards(root / "shards/default") == kept


def test_a_new_run_does_not_enlarge_clips_that_an_export_has_scaled_down(root, tmp_path):
    export(str(root), "default", size=(16, 16))
    config = config_of(root, tmp_path / "run")
    larger = replace(config, stages=(replace(config.stages[0], width=64, height=32),))
    with pytest.raises(DataError, match=r"exported at 16x16.*--codec auto"):
        run(larger)
    export(str(root), "default", codec="auto")
    assert shards_to_update(larger)


def test_batches_have_the_corrected_captions_also_behind_a_wildcard(root):
    clips = clipmill.open(root)
    clips.set_captions({clip.clip_id: "a cockatoo" for clip in clips})
    shape = {"frames": 1, "height": 16, "width": 16, "workers": 0}
    (batch,) = clipmill.batches(f"{root}/shards/*/*.tar", steps=1, global_batch=4, **shape)
    assert {sample.caption for sample in batch} == {"a cockatoo"}


def test_current_shards_kept_versions_and_shards_away_from_their_dataset_start_no_export(root, tmp_path, monkeypatch):
    monkeypatch.setattr(updates, "_EXPORT", ["false"])
    update_shards([f"{root}/shards/default"])
    drop_one(root)
    away = shutil.copytree(root / "shards", tmp_path / "away/shards")
    update_shards([f"{away}/default", f"{root}/versions/default/march"])
    with pytest.raises(DataError, match="is outdated"):
        update_shards([f"{root}/shards/default"])


@pytest.mark.long
def test_a_run_of_the_service_writes_only_its_owners_shards(root, monkeypatch):
    kept, before = drop_one(root), files(root / "shards")
    monkeypatch.setenv(VARIABLE, InputPolicy((str(root),)).dumps())
    with pytest.raises(DataError, match=r"outdated, as the decision has changed since\. This run may not write there"):
        update_shards([f"{root}/shards/default"])
    assert files(root / "shards") == before
    monkeypatch.setenv(VARIABLE, InputPolicy((str(root),), writable=(str(root),)).dumps())
    update_shards([f"{root}/shards/default"])
    assert in_shards(root / "shards/default") == kept


def test_a_run_can_be_stopped_while_it_waits_for_its_shards(root, tmp_path, monkeypatch):
    monkeypatch.setattr(updates, "_EXPORT", ["sh", "-c", "exec sleep 600"])
    drop_one(root)
    stop = StopRequest()
    stop.ask("a test")
    with pytest.raises(Interrupted, match="while its shards were updated"):
        run(config_of(root, tmp_path / "run"), stop=stop)


def test_outdated_latents_are_refused_until_they_are_computed_again(root, tmp_path):
    config, latents = config_of(root, tmp_path / "run"), str(tmp_path / "latents")
    precompute(config, None, latents)
    update_shards([latents])
    assert json.loads((tmp_path / "latents/latents.json").read_text())["made_from"]
    kept = drop_one(root)
    clipmill.open(root).set_captions({min(kept): "a cockatoo"})
    with pytest.raises(DataError, match=r"latents of 2 clips that .* run `clipmill train precompute` again"):
        run(replace(config, data=replace(config.data, shards=(latents,))))
    precompute(config, None, latents)
    update_shards([latents])
    assert in_shards(latents) == kept


@pytest.mark.long
@pytest.mark.xdist_group("seaweedfs")
def test_shards_stay_current_in_a_copy_on_an_object_store_and_are_updated_there(root, s3_bucket, monkeypatch):
    store = Storage(f"{s3_bucket}/data")
    for name in files(root):
        store.write(name, (root / name).read_bytes())
    with monkeypatch.context() as patch:
        patch.setattr(updates, "_EXPORT", ["false"])
        update_shards([store.url("shards/default")])
    kept = drop_one(store.url())
    update_shards([store.url("shards/default")])
    assert in_shards(store.url("shards/default")) == kept


@pytest.mark.long
def test_two_ranks_wait_for_the_shards_together(root, tmp_path):
    kept, output = drop_one(root), tmp_path / "run"
    assert finish(start(written(tmp_path, config_of(root, output)), 2, tmp_path / "log")) == [0, 0]
    assert trained_on(output) == kept
