"""A run keeps its version of an export, moves on when it is told to, and reads subsets from the same shards."""

import json
import shutil
import signal
from dataclasses import replace

import pytest
import torch
from click.testing import CliRunner
from torch.distributed.checkpoint.format_utils import dcp_to_torch_save

import clipmill
from curation.dataset import shard_summary
from curation.dataset.versions import Versions
from curation.rules.rules import parse_rules
from curation.storage.storage import Storage
from model.commands.train import train
from model.data.shards import DataError
from model.data.table import SampleTable
from model.training.checkpoints.manifest import CheckpointProblem
from model.training.launch.failures import Interrupted
from model.training.launch.signals import StopRequest
from model.training.run import run, update_data
from model.training.run_file.config import DataConfig, StageDataConfig
from model.training.run_file.config_file import ConfigError, parse_config
from model.training.run_file.data_sources import redirected_data
from model.training.stage import StageTrainer
from model.training.stage_data.run_data import DataWatch, RunData
from model.training.tools import validate as validate_module
from model.training.tools.recipe import recipe
from pipelines.api.whole_job import curate
from pipelines.catalog.decisions.files import write_decision
from pipelines.export.shards.write import export
from tests.model.training.training_configs import FEW, small_run, written
from tests.model.training.training_runs import finish, signal_when, start
from tests.pipelines.decisions import decide
from tests.pipelines.export.test_versions import SPLIT, command, exported, read
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from tests.pipelines.together.numbered_videos import write_video
from tests.synthetic import make_dataset

BEST = {"motion.coarse": {"drop_lowest": "50%"}}


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    folder = tmp_path_factory.mktemp("versions") / "data"
    root = make_dataset(folder, sources=10, change=lambda i, row: row.update(caption_spatial=f"clip {i}"))
    exported(root)
    return root


@pytest.fixture
def root(original, tmp_path):
    return shutil.copytree(original, tmp_path / "data")


def config_of(root, output, steps=2, every=100, **data):
    config = small_run(
        output, f"{root}/shards/default", f"preset: image-finetune, name: a, steps: {steps}, {FEW}", every=every
    )
    return replace(config, data=replace(config.data, **data), model=replace(config.model, text_encoder="words"))


def losses(output):
    path = output / "01-a/metrics.jsonl"
    return [json.loads(line)["loss"] for line in path.read_text().split("\n")[:-1]] if path.exists() else []


def holds(root):
    return [hold.version for hold in Versions(Storage(root), "default").holds()]


@pytest.mark.long
def test_a_run_stays_on_its_version_also_in_a_moved_dataset_until_it_is_updated(root, tmp_path, caplog):
    output = tmp_path / "run"
    run(config_of(root, tmp_path / "calm", 3))
    RunData(tmp_path / "calm").release()
    run(config_of(root, output, 1))
    (old,), new = holds(root), exported(root, "60%")["version"]
    root = root.rename(tmp_path / "moved")
    model = run(config_of(root, output, 3))
    assert losses(output) == losses(tmp_path / "calm")
    assert f"has a newer version, {new}" in caplog.text
    assert json.loads((model / "training_data.json").read_text()) == {"versions": [f"default@{old}"]}

    assert f"{old} -> {new}" in CliRunner().invoke(train, ["update", written(tmp_path, config_of(root, output))]).output
    assert holds(root) == [new]
    assert not list(root.glob("versions/**/*.tar"))
    model = run(config_of(root, output, 4))
    recorded = json.loads((model / "training_data.json").read_text())
    assert recorded == {"versions": [f"default@{new}"], "earlier_versions": [f"default@{old}"]}
    checkpoint = output / "01-a/checkpoints/step-00000004"
    assert json.loads((checkpoint / "manifest.json").read_text())["settings"]["data.versions"] == [f"default@{new}"]
    dcp_to_torch_save(checkpoint, tmp_path / "state.pt")
    assert torch.load(tmp_path / "state.pt")["optimizer.conv_out.weight.step"] == 4

    shutil.rmtree(root / "versions")
    exported(root, "10%")
    with pytest.raises(DataError, match=f"{new} was released or deleted. `clipmill train update"):
        run(config_of(root, output, 5))


def test_a_refused_resume_changes_nothing(root, tmp_path):
    other, output, stop = shutil.copytree(root, tmp_path / "other"), tmp_path / "run", StopRequest()
    exported(other, "60%")
    config = config_of(root, output, 4)
    with pytest.raises(Interrupted):
        run(config, stop=stop, on_progress=lambda _: stop.ask("a pause"))

    def files():
        return {path: path.read_bytes() for path in tmp_path.rglob("[!.]*") if path.is_file()}  # all but the locks

    before = files()
    trains_nothing = replace(config.stages[0], name="b", trainable="nothing")
    for wrong in (config_of(other, output, 4), replace(config, stages=(*config.stages, trains_nothing))):
        with pytest.raises((CheckpointProblem, ConfigError), match=r"another configuration|no parameter"):
            run(wrong)
        assert files() == before


def test_a_stage_names_no_data_that_only_a_later_stage_reads(root, tmp_path):
    later, config = exported(root, "60%", "best")["version"], config_of(root, tmp_path / "run")
    second = replace(config.stages[0], name="b", data=StageDataConfig(shards=(f"{root}/shards/best",)))
    config = replace(config, stages=(*config.stages, second))
    data = RunData(config.output)
    data.hold(config)
    own = f"default@{holds(root)[0]}"
    named = [data.settings_of(config, stage)["data.versions"] for stage in config.stages]
    assert named == [[own], [f"best@{later}", own]]


@pytest.mark.long
@pytest.mark.parametrize("column", [None, "source_id"])
def test_an_update_that_would_train_on_held_out_videos_is_refused(root, tmp_path, column):
    split = {"validation_split": SPLIT["validation_split"] | {"split_by": column}}
    version, config = exported(root, rules=split)["version"], config_of(root, tmp_path / "run", 1)
    run(config)
    exported(root)
    with pytest.raises(DataError, match="`--validation 50% --split-by source_id`" if column else "`--validation 50%`"):
        update_data(config)
    assert holds(root) == [version]


@pytest.mark.long
@pytest.mark.parametrize("is_subset", [pytest.param(False, marks=pytest.mark.long), True])
def test_a_running_trainer_continues_without_removed_clips(root, tmp_path, monkeypatch, caplog, is_subset):
    decide(str(root), BEST, "best")
    config = config_of(root, tmp_path / "run", 6, only=f"{root}/decisions/best.parquet" if is_subset else "")
    if is_subset:  # then a failed read tells it
        monkeypatch.setattr(shard_summary, "FROM_SHARDS", 2)
        monkeypatch.setattr(DataWatch, "poll", lambda self: False)
    update, trainers, left = StageTrainer.update, [], set()

    def removing(trainer, loader):
        trainers.append(trainer)
        if len(trainers) == 2:
            videos = {
                key: json.loads(meta)["source_uri"] for key, (meta,) in read(trainer.data.table, ["json"]).items()
            }
            video = videos[trainer.data.dataset[1, 0].key]
            left.update(key for key in videos if videos[key] != video)
            clipmill.remove(root, video)
            SampleTable.open([f"{root}/shards/default/000000.tar"]).index(0)  # closes the open shards
        return update(trainer, loader)

    monkeypatch.setattr(StageTrainer, "update", removing)
    run(config)
    assert len(losses(tmp_path / "run")) == 6
    assert set(read(trainers[-1].data.table)) == left
    assert "reopening it at step 1" in caplog.text
    assert "continuing without them" in caplog.text


def test_a_run_that_cannot_write_to_the_dataset_reads_the_version_that_was_kept_for_it(root, tmp_path, caplog):
    def refuse(*_):
        raise PermissionError("read-only")

    def begin():
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(Versions, "take", refuse)
            RunData(config.output).hold(config)
        return read(*RunData(config.output).pinned(config).data.shards)

    config = config_of(root, tmp_path / "run")
    before = begin()
    command(root, "--keep", "theirs")
    exported(root, "60%")
    assert begin() == before
    assert caplog.text.count("--keep NAME") == 1


@pytest.mark.parametrize("pattern", ["/", "/*.tar", "/{000001..000002}.tar", "/00000[03].tar"])
def test_any_pattern_in_an_export_is_held(root, tmp_path, monkeypatch, pattern):
    monkeypatch.chdir(tmp_path)
    config = config_of(root, "run", shards=(f"data/shards/default{pattern}",))
    before = read(*config.data.shards)
    RunData("run").hold(config)
    export(str(root), "default", layout="sorted")
    assert read(SampleTable.open(RunData("run").pinned(config).data.shards)) == before


def subset(root, name):
    data = DataConfig(shards=(f"{root}/shards/default",), only=f"{root}/decisions/{name}.parquet")
    return redirected_data(data).shards[0]


def test_a_subset_has_the_clips_and_splits_of_its_own_export_and_starts_from_a_summary(root, monkeypatch):
    monkeypatch.setattr(shard_summary, "FROM_SHARDS", 2)
    exported(root, "50%", "best", SPLIT)
    folder, kinds = subset(root, "best"), ["media", "txt"]
    for split in ("train", "validation"):
        assert read(f"{folder}/{split}", kinds) == read(root / "shards/best" / split, kinds)
    assert not list(root.glob("versions/**/*.tar"))
    monkeypatch.setattr(Versions, "index_of", lambda *_: pytest.fail("an index was read"))
    assert not SampleTable.open([subset(root, "best")]).holds_indexes


def test_a_subset_is_refused_where_the_shards_would_give_other_clips(root):
    decide(str(root), {}, "more")
    decide(str(root), BEST, "best")
    for name, words in (("more", r"lacks \d+ clip"), ("typo", "is no decision")):
        with pytest.raises(DataError, match=words):
            subset(root, name)
    with pytest.raises(DataError, match="one export of its dataset"):
        redirected_data(DataConfig(shards=(f"{root}/shards/default",), only="other/decisions/best.parquet"))
    index = root / "shards/default/index.json"
    index.write_text(index.read_text().replace('"crop_limit": null', '"crop_limit": 0.4'))
    with pytest.raises(DataError, match="other crops or masks"):
        subset(root, "best")


def test_the_recipe_needs_one_export_and_validate_reads_a_sample(root, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    scores = clipmill.open(root).catalog.now()  # as 0.12 saved them, with a split in one decision alone
    for name, rules in (("paper", {"motion.coarse": {"drop_lowest": "30%"}} | SPLIT), ("finetune", BEST)):
        write_decision(scores.dataset, scores, parse_rules(rules), name)
    made = recipe("data", {}, tiny=True)
    config = parse_config(made.text)
    assert not made.missing
    assert {stage.data.shards for stage in config.stages} == {("data/shards/default",)}
    monkeypatch.setattr(validate_module, "SAMPLE_CLIPS", 3)
    said = CliRunner().invoke(train, ["validate", written(tmp_path, config)]).output
    assert said.count("are of held-out videos") == 2, said
    assert said.count(": 3 of ") == 3
    assert "--all" not in "".join(validate_module.validate(config, every_clip=True))


@pytest.mark.long
@pytest.mark.timeout(1200)  # three runs of two ranks and three jobs take many minutes on busy cores
@pytest.mark.xdist_group("seaweedfs")
@pytest.mark.parametrize("place", ["disk", "s3"])
def test_two_ranks_have_the_losses_of_an_undisturbed_run_while_the_dataset_changes(
    place, tmp_path, request, monkeypatch
):
    monkeypatch.setattr(shard_summary, "FROM_SHARDS", 100)  # so the decoding processes read indexes late
    root = f"{request.getfixturevalue('s3_bucket') if place == 's3' else tmp_path}/data"
    keys = {
        "clips": {"min": "0.05 s", "max": "0.1 s"},
        "scores": {"text": "off", "motion": "off"},
        "shards": {"clips": 1},
    }

    def add(video):
        write_video(tmp_path / f"{video}.mp4", video)
        (tmp_path / f"{video}.txt").write_text(f"video {video}")
        with in_process():
            curate(job(tmp_path / f"{video}.mp4", root, **keys), add=video > 0)

    def launch(name, steps=40):
        return start(written(tmp_path, config_of(root, tmp_path / name, steps, 5, workers=1)), 2, tmp_path / name)

    def after(step, which):
        signal_when(ranks, lambda: len(losses(tmp_path / "run")) >= step, which)

    def train_halfway(done):
        if done.clips == done.total // 2:
            after(0, signal.SIGCONT)
            after(12, signal.SIGSTOP)

    add(0)
    add(1)
    clips = sorted(read(f"{root}/shards/default"))
    assert len(clips) > 100
    assert finish(launch("calm")) == [0, 0]
    RunData(tmp_path / "calm").release()
    ranks = launch("run")
    try:
        after(3, signal.SIGSTOP)  # or the run would be over before the job
        add(2)
        clipmill.open(root).set_captions(dict.fromkeys(clips[::2], "another caption"))
        export(root, "default", shard_clips=3, layout="sorted", show=train_halfway)
        after(0, signal.SIGCONT)
        after(22, signal.SIGKILL)
        finish(ranks)
        assert len(losses(tmp_path / "run")) < 40
        ranks = launch("run", 60)
        after(41, signal.SIGSTOP)
        assert losses(tmp_path / "run")[:40] == losses(tmp_path / "calm")
        clipmill.remove(root, tmp_path / "1.mp4")
        after(0, signal.SIGCONT)
        assert finish(ranks) == [0, 0]
    finally:
        finish(ranks, 0)
    assert "continuing without them" in (tmp_path / "run.0.log").read_text()
