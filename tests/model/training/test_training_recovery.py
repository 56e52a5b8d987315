"""What happens when a run is started again: after it was finished, killed, changed, or ran out of disk."""

import fcntl
import json
import resource
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch
from click.testing import CliRunner

from curation.storage.storage import Storage
from model.commands.train import train
from model.data.table import SampleTable
from model.errors import CheckpointError
from model.tasks import VideoModel
from model.training.checkpoints.checkpoint import Checkpointer
from model.training.checkpoints.manifest import CheckpointProblem, path_of, steps_in
from model.training.launch.failures import NonFiniteLoss
from model.training.run import run
from model.training.run_file.config import SavingConfig, StageConfig, TrainConfig
from model.training.run_file.config_file import ConfigError
from model.training.stage import StageTrainer
from model.training.tools.precompute import precompute
from tests.model.training.training_configs import FEW, small_run, written
from tests.model.training.training_shards import clip, make_shards, write_shard


@pytest.fixture(scope="module")
def finished(tmp_path_factory: pytest.TempPathFactory, shards: Path) -> Path:
    output = tmp_path_factory.mktemp("finished") / "run"
    run(_config(output, shards))
    return output


@pytest.fixture
def output(tmp_path: Path, finished: Path) -> Path:
    """A copy of a finished run of two steps."""
    return Path(shutil.copytree(finished, tmp_path / "run"))


def _config(output: Path, shards: Path, **stage: Any) -> TrainConfig:
    config = small_run(output, shards, f"preset: image-to-video-320, name: a, global_batch: 1, {FEW}", every=1)
    return replace(config, stages=(replace(config.stages[0], **stage),))


def _more(config: TrainConfig, **changes: Any) -> TrainConfig:
    """The same chain with another stage behind it."""
    second: StageConfig = replace(config.stages[-1], name="b", **changes)
    return replace(config, stages=(*config.stages, second))


def _logged(output: Path, what: str = "step") -> list[Any]:
    return [json.loads(line)[what] for line in (output / "01-a" / "metrics.jsonl").read_text().splitlines()]


@contextmanager
def _full_disk() -> Iterator[None]:
    """Writing past 100 kB of a file fails, as on a full disk."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


def test_a_finished_stage_goes_on_when_more_steps_are_asked(output: Path, shards: Path) -> None:
    with open(output / "01-a" / "metrics.jsonl", "a") as log:  # what a killed attempt leaves beyond its checkpoint
        log.write('{"step": 3, "loss": 1.0}\n{"step": 4, "lo')
    model = output / "01-a" / "model" / "unet" / "diffusion_pytorch_model.safetensors"
    before = model.read_bytes()
    run(_config(output, shards, steps=3, learning_rate=1e-5))
    assert _logged(output) == [1, 2, 3], "no step is there twice"
    assert _logged(output, "learning_rate") == [1e-3, 1e-3, 1e-5], "a rate may be lowered on the way"
    assert steps_in(output / "01-a" / "checkpoints") == [1, 2, 3]
    assert model.read_bytes() != before


def test_a_finished_stage_of_another_configuration_is_not_taken_for_this_one(
    output: Path, shards: Path, tmp_path: Path
) -> None:
    other_shards = make_shards(tmp_path / "others", shards=1, clips=1, size=(32, 48))
    with pytest.raises(CheckpointProblem, match=r"01-a was written by another.*p_mean: 0.0 then, 0.2 now"):
        run(_config(output, shards, p_mean=0.2))
    config = _config(output, shards)
    for changed, message in (
        (replace(config, model=replace(config.model, autoencoder="haar-1")), r'model\.autoencoder: "haar" then'),
        (
            replace(config, model=replace(config.model, channels=(32, 64))),
            r"channels: null then, \[32, 64\] now",
        ),
        (replace(config, data=replace(config.data, shards=(str(other_shards),))), r'data: "4 samples.*"1 sample'),
        (replace(config, data=replace(config.data, window_shards=1)), r"data\.window_shards: 16 then, 1 now"),
    ):
        with pytest.raises(CheckpointProblem, match=rf"01-a was written by another.*{message}"):
            run(changed)
    with pytest.raises(CheckpointProblem, match=r"trained for 2 steps, 1 is asked"):
        run(_config(output, shards, steps=1))
    (output / "02-b").mkdir()
    with pytest.raises(CheckpointProblem, match=r"02-b started from its result: remove"):
        run(_more(_config(output, shards, steps=3)))
    shutil.rmtree(output / "01-a" / "model")
    with pytest.raises(CheckpointProblem, match=r"learning_rate: 0.001 then, 1e-05 now; p_mean"):
        run(_config(output, shards, learning_rate=1e-5, p_mean=0.1))  # nor are the checkpoints of one that is not done


def test_the_same_samples_in_other_shards_are_another_order(output: Path, shards: Path, tmp_path: Path) -> None:
    packed = tmp_path / "packed"
    packed.mkdir()
    clips = [clip(i, size=(32, 48)) for i in range(4)]
    write_shard(packed / "0.tar", clips[:1])
    write_shard(packed / "1.tar", clips[1:])
    before, after = SampleTable.open([str(shards)]), SampleTable.open([str(packed)])
    for column in ("key", "media_crc32"):
        assert before.table[column].to_pylist() == after.table[column].to_pylist()
    with pytest.raises(CheckpointProblem, match=r'data: "4 samples in 1 shard, .*then, "4 samples in 2 shards, .*now'):
        run(_config(output, packed, steps=3))
    precompute(_config(output, shards), None, str(tmp_path / "latents"))
    assert precompute(_config(output, packed), None, str(tmp_path / "latents")).startswith("0 clips encoded")


def test_ctrl_c_saves_the_step_that_was_reached(output: Path, shards: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As SIGTERM does, which ranks get in test_training_ranks.py."""
    original = StageTrainer.update

    def update(trainer: StageTrainer, loader: Any) -> Any:
        signal.raise_signal(signal.SIGINT)
        return original(trainer, loader)

    monkeypatch.setattr(StageTrainer, "update", update)
    config = replace(_config(output, shards, steps=5), saving=SavingConfig(every=100, validate_every=0, log_every=1))
    found = CliRunner().invoke(train, [written(output, config)])
    assert found.exit_code == 143
    assert "stopped at step 3 of a, saved; run again to resume" in found.output
    assert steps_in(output / "01-a" / "checkpoints")[-1] == 3


def test_a_second_run_keeps_off_until_the_first_is_gone(output: Path, shards: Path) -> None:
    """Its first act would be to throw away what the other is writing. A lock file that nobody holds is no lock."""
    config = _config(output, shards, steps=3)
    written = output / "01-a" / "checkpoints" / "step-00000003"
    written.mkdir()
    (written / "__0_0.distcp").touch()
    with open(output / ".lock", "a") as other:
        fcntl.flock(other, fcntl.LOCK_EX)
        with pytest.raises(ConfigError, match=r"run: another `clipmill train` is running there"):
            run(config)
        assert written.is_dir()
    run(config)
    assert steps_in(written.parent) == [1, 2, 3]


def test_a_full_disk_while_the_result_is_written_leaves_the_checkpoints(output: Path, shards: Path) -> None:
    config = _config(output, shards)
    shutil.rmtree(output / "01-a" / "model")
    with _full_disk(), pytest.raises(CheckpointProblem, match=r"result of a could not be written to .*model.*free"):
        run(config)
    left = [p.name for p in sorted((output / "01-a").iterdir())]
    assert left == [".unfinished", "batches", "checkpoints", "clips.txt", "metrics.jsonl", "result.json", "tensorboard"]
    assert run(config).is_dir()


def test_a_kill_while_an_earlier_result_is_replaced_leaves_no_half_of_it(
    output: Path, shards: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_from = Storage.create_from

    def killed(storage: Storage, name: str, source: Path) -> None:
        if storage.path(name).endswith("/model/unet/config.json"):
            raise SystemExit
        create_from(storage, name, source)

    with monkeypatch.context() as patched:
        patched.setattr(Storage, "create_from", killed)
        with pytest.raises(SystemExit):
            run(_config(output, shards, steps=3))
    with pytest.raises(CheckpointError, match=r"config\.json"):
        VideoModel.load(output / "01-a" / "model")
    assert VideoModel.load(run(_config(output, shards, steps=3)))


def test_half_a_checkpoint_is_never_taken_for_one(output: Path, shards: Path) -> None:
    folder = output / "01-a" / "checkpoints"
    shutil.rmtree(output / "01-a" / "model")
    newest = path_of(folder, 2)
    (newest / "manifest.json").unlink()  # killed while it was thrown away, or while it was copied elsewhere
    shutil.copytree(newest, path_of(folder, 3))  # killed while it was written
    run(_config(output, shards))
    assert sorted(folder.iterdir()) == [path_of(folder, 1), newest]
    assert steps_in(folder) == [1, 2]
    assert _logged(output) == [1, 2]


def test_an_earlier_checkpoint_is_exported_when_it_is_asked_for(output: Path, shards: Path, tmp_path: Path) -> None:
    asked = ["export", written(tmp_path, _config(output, shards)), "--step", "1", "-o", str(tmp_path / "m")]
    exported = CliRunner().invoke(train, asked)
    assert exported.exit_code == 0, exported.output
    assert VideoModel.load(tmp_path / "m").description.task == "image_to_video"


def test_a_full_disk_leaves_the_earlier_checkpoints_and_says_so(
    output: Path, shards: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config, checkpoints = _config(output, shards, steps=4), output / "01-a" / "checkpoints"
    with _full_disk(), pytest.raises(CheckpointProblem, match=r"step 4 could not be written.*newest .* is step 2"):
        run(config)
    assert steps_in(checkpoints) == [1, 2]
    assert len(list(checkpoints.iterdir())) == 2
    assert "trying once more" in caplog.text
    assert VideoModel.load(run(config)), "and it recovers"


def test_whatever_stops_the_writer_is_reported(
    output: Path, shards: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def broken(*_: Any) -> None:
        raise TypeError("cannot pickle this")

    monkeypatch.setattr(Checkpointer, "_write_files", broken)
    with pytest.raises(CheckpointProblem, match=r"step 4 could not be written.*cannot pickle this"):
        run(_config(output, shards, steps=4))
    assert "checkpoint of step 3 could not be written" in caplog.text, "training went on, and tried again"
    assert steps_in(output / "01-a" / "checkpoints") == [1, 2]


def test_a_gpu_without_memory_is_said_with_the_way_out(
    tmp_path: Path, shards: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: Any, **__: Any) -> None:
        raise torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 2.00 GiB.\nMore lines.")

    monkeypatch.setattr("model.training.stage.StageTrainer.run", full)
    found = CliRunner().invoke(train, [written(tmp_path, _config(tmp_path / "run", shards))])
    assert found.exit_code == 1
    assert found.output.splitlines()[-1].startswith(
        "Error: CUDA out of memory. Tried to allocate 2.00 GiB. With compute.micro_batch: 1"
    )


def test_a_loss_that_is_not_finite_stops_before_the_update_with_the_sample_ids(tmp_path: Path, shards: Path) -> None:
    with pytest.raises(NonFiniteLoss, match=r"step 2 .*clip000\d"):
        run(_config(tmp_path / "run", shards, learning_rate=1e30))
    folder = tmp_path / "run" / "01-a"
    report = json.loads((folder / "non-finite-step-00000002.json").read_text())
    assert report
    assert all(r["sample"].startswith("clip") and r["sigma"] > 0 for r in report)
    assert steps_in(folder / "checkpoints") == [1], "what was saved is from before"
