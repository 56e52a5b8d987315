"""A run that nobody watches meets signals, dead processes, bad reads, bad batches and a full disk."""

import errno
import json
import multiprocessing
import os
import resource
import signal
import threading
from dataclasses import replace

import pytest
import torch

from model.data.dataset import ClipDataset
from model.data.shards import SampleError
from model.diffusion.loss import DiffusionLoss
from model.training.checkpoints.checkpoint import Checkpointer
from model.training.checkpoints.manifest import CheckpointProblem, steps_in
from model.training.launch import stalls
from model.training.launch.failures import Interrupted, TooManyBadUpdates, is_permanent
from model.training.launch.history import History
from model.training.launch.signals import StopRequest, stop_on_signal
from model.training.reports.metrics import Metrics
from model.training.run import run
from model.training.run_file.config import RecoveryConfig
from model.training.save_schedule import SaveSchedule
from model.training.stage import StageTrainer
from model.training.step import bad_updates
from model.training.step.bad_updates import BadUpdates
from model.video_io import write_video
from tests.model.training import training_runs
from tests.model.training.training_configs import FEW, small_run, written
from tests.model.training.training_runs import finish, signal_when, start

STEPS = 4


def config_of(output, shards, *, workers=0, every=100, steps=STEPS, every_minutes=None, **recovery):
    stage = f"preset: image-to-video-320, name: a, frames: 2, steps: {steps}, {FEW}"
    config = small_run(output, shards, stage, every=every)
    return replace(
        config,
        data=replace(config.data, workers=workers, prefetch=1),
        saving=replace(config.saving, every_minutes=every_minutes),
        recovery=RecoveryConfig(**recovery),
    )


def lines_of(output):
    path = output / "01-a/metrics.jsonl"
    return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []


def losses_of(output):
    return [line.get("loss") for line in lines_of(output)]


def saved_in(output):
    return steps_in(output / "01-a/checkpoints")


def before_step(monkeypatch, step, act):
    """Call `act` as this step begins, counted from 1."""
    update = StageTrainer.update

    def acting(trainer, loader):
        if trainer.step + 1 == step:
            act()
        return update(trainer, loader)

    monkeypatch.setattr(StageTrainer, "update", acting)


def when_reading(monkeypatch, where, act):
    """Call `act` before the sample of this step and place is read; steps count from 0."""
    read = ClipDataset.__getitem__

    def acting(dataset, asked):
        if asked == where:
            act()
        return read(dataset, asked)

    monkeypatch.setattr(ClipDataset, "__getitem__", acting)


def raising(error):
    def act():
        raise error

    return act


@pytest.fixture(scope="module")
def undisturbed(tmp_path_factory, shards):
    output = tmp_path_factory.mktemp("undisturbed")
    run(config_of(output, shards))
    return losses_of(output)


@pytest.mark.long
def test_a_closed_terminal_saves_and_the_resumed_run_says_what_it_lost(tmp_path, shards, undisturbed, monkeypatch):
    config = config_of(tmp_path, shards)
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    try:
        with monkeypatch.context() as patch, pytest.raises(Interrupted, match="stopped at step 2 of a, saved"):  # noqa: PT012
            before_step(patch, 2, lambda: signal.raise_signal(signal.SIGHUP))
            run(config)
    finally:
        signal.signal(signal.SIGHUP, before)
    run(config)
    lines = lines_of(tmp_path)
    assert losses_of(tmp_path) == undisturbed
    assert [(each["step"], each["cause"]) for each in lines[2]["interruptions"]] == [(2, "SIGHUP")]
    assert sum("interruptions" in line for line in lines) == 1
    assert all(0 < line["kept_time_fraction"] < 1 for line in lines)
    run(config)
    assert [record.outcome for record in History(str(tmp_path)).records] == ["stopped", "done"]


def test_under_nohup_a_closed_terminal_stops_nothing():
    request, before = StopRequest(), signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with stop_on_signal(request):
            signal.raise_signal(signal.SIGHUP)
    finally:
        signal.signal(signal.SIGHUP, before)
    assert not request.is_asked()


@pytest.mark.long
def test_a_killed_decoding_process_is_replaced(tmp_path, shards, undisturbed, monkeypatch, caplog):
    write_video(torch.zeros(2, 3, 64, 64), tmp_path / "a.mp4", fps=2)  # as a validation does, which a fork must survive
    is_first = multiprocessing.get_context("fork").Semaphore(1)
    when_reading(monkeypatch, (2, 1), lambda: is_first.acquire(False) and os.kill(os.getpid(), signal.SIGKILL))
    monkeypatch.setattr("torch.utils.data._utils.MP_STATUS_CHECK_INTERVAL", 0.1)
    run(config_of(tmp_path, shards, workers=1))
    assert losses_of(tmp_path) == undisturbed
    assert "a decoding process has died in step 3" in caplog.text


@pytest.mark.parametrize(
    ("error", "permanent"), [(OSError(errno.EIO, "Input/output error"), False), (SampleError("garbled"), True)]
)
def test_a_run_that_cannot_read_on_saves_first(tmp_path, shards, monkeypatch, error, permanent):
    when_reading(monkeypatch, (2, 1), raising(error))
    with pytest.raises(type(error)) as raised:
        run(config_of(tmp_path, shards))
    assert saved_in(tmp_path) == [2]
    assert is_permanent(raised.value) == permanent


def test_an_error_of_a_library_names_the_work_in_which_it_happened(tmp_path, shards, monkeypatch):
    monkeypatch.setattr(DiffusionLoss, "__call__", lambda *_, **__: torch.zeros(0).reshape(0, -1))
    with pytest.raises(RuntimeError, match="cannot reshape"):
        run(config_of(tmp_path, shards))
    cause = json.loads((tmp_path / "fault.json").read_text())["cause"]
    assert cause.startswith("while in the forward or backward pass, RuntimeError: cannot reshape")


def test_a_stop_does_not_wait_for_a_read_that_is_stuck(tmp_path, shards, monkeypatch):
    stop, is_over = StopRequest(), threading.Event()
    when_reading(monkeypatch, (1, 0), lambda: stop.ask("a test") or is_over.wait())
    monkeypatch.setattr("model.training.stage.FINISH_WITHIN_S", 0.1)
    try:
        with pytest.raises(Interrupted, match="stopped at step 1 of a, saved"):
            run(config_of(tmp_path, shards), stop=stop)
    finally:
        is_over.set()
    assert saved_in(tmp_path) == [1]


@pytest.mark.long
def test_checkpoints_by_elapsed_time_do_not_push_out_the_others(tmp_path, shards):
    config = config_of(tmp_path, shards, steps=7, every=4, every_minutes=1e-9)
    run(replace(config, saving=replace(config.saving, asynchronous=False, keep=2)))
    assert saved_in(tmp_path) == [4, 6, 7]


def test_the_default_interval_follows_the_time_of_a_checkpoint(tmp_path, shards):
    checkpoints = Checkpointer.__new__(Checkpointer)
    config = config_of(tmp_path, shards)
    planned = SaveSchedule(checkpoints, config.saving, config.stages[0], print)
    for checkpoints.save_s, interval_s in [(None, 60), (1.0, 60), (45.0, 900)]:
        assert planned.interval_s == interval_s


def test_a_run_whose_checkpoints_keep_failing_stops(tmp_path, shards, monkeypatch, caplog):
    monkeypatch.setattr(Checkpointer, "_write_files", lambda *_: raising(OSError(errno.EROFS, "Read-only"))())
    with pytest.raises(CheckpointProblem, match=r"3 checkpoints in a row have failed: .*step 3 .*Read-only") as raised:
        run(config_of(tmp_path, shards, steps=50, every=1))
    assert is_permanent(raised.value)
    assert caplog.text.count("training continues") == 2


@pytest.mark.long
def test_a_failed_background_save_is_reported_before_the_next_is_due(tmp_path, shards, monkeypatch, caplog):
    write, said_before_the_next = Checkpointer._write_files, []

    def failing_once(checkpoints, state, manifest):
        if manifest.step == 4:
            raise OSError(errno.ENOSPC, "No space left on device")
        write(checkpoints, state, manifest)

    monkeypatch.setattr(Checkpointer, "_write_files", failing_once)
    before_step(monkeypatch, 7, lambda: said_before_the_next.append(caplog.text))
    run(config_of(tmp_path, shards, steps=7, every=4))
    assert "checkpoint of step 4 could not be written" in said_before_the_next[0]
    assert saved_in(tmp_path) == [7]


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")  # TensorBoard's
def test_metrics_that_find_the_disk_full_are_written_later(tmp_path, caplog):
    metrics, limits = Metrics(tmp_path, every=1000, steps=1000), resource.getrlimit(resource.RLIMIT_FSIZE)
    values = {"loss": 1.0, "grad_norm": 1.0, "samples_per_s": 1.0}
    resource.setrlimit(resource.RLIMIT_FSIZE, (1000, limits[1]))
    try:
        for step in range(1, 51):
            metrics.step(step, values)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert metrics.path.read_text().endswith("}\n"), "no line is cut off"
    metrics.step(51, values)
    metrics.close()
    assert [json.loads(line)["step"] for line in metrics.path.read_text().splitlines()] == list(range(1, 52))
    assert caplog.text.count("metrics.jsonl cannot be written") == 1


def spoil_steps(monkeypatch, factors):
    """Multiply the losses of these steps, counted from 1."""
    update, loss, now = StageTrainer.update, DiffusionLoss.__call__, {}

    def noting(trainer, loader):
        now["factor"] = factors.get(trainer.step + 1, 1.0)
        return update(trainer, loader)

    monkeypatch.setattr(StageTrainer, "update", noting)
    monkeypatch.setattr(DiffusionLoss, "__call__", lambda *given, **named: loss(*given, **named) * now["factor"])


@pytest.mark.long
def test_bad_updates_are_skipped_and_recorded_alike_by_a_resumed_run(tmp_path, shards, monkeypatch):
    spoil_steps(monkeypatch, {2: float("nan"), 4: 1e4})
    monkeypatch.setattr(bad_updates, "_FEWEST", 2)
    whole, resumed = tmp_path / "whole", tmp_path / "resumed"
    run(config_of(whole, shards, steps=5, bad_update="skip"))
    for steps in (3, 5):
        run(config_of(resumed, shards, steps=steps, bad_update="skip"))
    assert [line["step"] for line in lines_of(resumed) if line.get("skipped")] == [2, 4]
    assert losses_of(resumed) == losses_of(whole)
    assert losses_of(whole)[-1] < 10, "the weights are sound"
    for step in (2, 4):
        samples = json.loads((resumed / f"01-a/skipped-step-{step:08d}.json").read_text())
        assert [each["ordinal"] for each in samples] == [2 * step - 2, 2 * step - 1]


def test_several_bad_updates_in_a_row_stop_the_run(tmp_path, shards, monkeypatch):
    spoil_steps(monkeypatch, dict.fromkeys([2, 3], float("inf")))
    with pytest.raises(TooManyBadUpdates, match=r"step 3 of a: the loss is NaN or infinite, from samples clip"):
        run(config_of(tmp_path, shards, bad_update="skip", most_skipped=1))


def test_a_spike_is_applied_unless_the_run_file_says_to_skip():
    for bad_update, is_bad in [("stop", False), ("skip", True)]:
        judge = BadUpdates(RecoveryConfig(bad_update=bad_update))
        assert not any(judge.judge(is_loss_finite=True, norm=norm) for norm in [1.0, 9.0, 0.5] * 10)
        assert bool(judge.judge(is_loss_finite=True, norm=11.0)) == is_bad
        assert not judge.judge(is_loss_finite=True, norm=11.0, bucket=1), "another shape has its own recent norms"


def test_skipped_updates_of_one_shape_add_up_across_other_shapes_and_restarts():
    state, counts = {}, []
    for norm in [1.0] * 20 + [12.0] * 3 + [1.0]:
        judge = BadUpdates(RecoveryConfig(bad_update="skip"))
        judge.restore(state)
        judge.judge(is_loss_finite=True, norm=1.0, bucket=0)
        judge.judge(is_loss_finite=True, norm=norm, bucket=1)
        state = judge.state()
        counts.append(judge.in_a_row)
    assert counts[-5:] == [0, 1, 2, 3, 0]


def train_with_faults(config, environment, log):
    """The name of the log says which fault an attempt meets."""
    patch, (folder, name) = pytest.MonkeyPatch(), os.path.split(log)
    patch.setattr(stalls, "_BEAT_S", 0.25)
    patch.setattr("model.training.launch.history._PAUSES_S", (0.0,))
    if environment["RANK"] == "1" and "first" in name:
        when_reading(patch, (1, 1), raising(OSError(errno.EIO, "Input/output error")))
    if "frozen" in name and environment["RANK"] == "0":
        before_step(patch, 3, lambda: os.kill(os.getpid(), signal.SIGSTOP))
    if "killed" in name and environment["RANK"] == "1":
        before_step(patch, 3, lambda: os.kill(os.getpid(), signal.SIGKILL))
    training_runs.train(config, environment | {"CLIPMILL_RUN_ID": folder}, log)


def files_of(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.long
@pytest.mark.xdist_group("ranks")
def test_two_ranks_outlive_a_bad_read_a_kill_and_a_frozen_rank_that_wakes(tmp_path, shards, undisturbed, monkeypatch):
    monkeypatch.setattr(training_runs, "train", train_with_faults)
    output = tmp_path / "run"
    config = written(tmp_path, config_of(output, shards))

    def said(attempt, rank):
        return (tmp_path / f"{attempt}.{rank}.log").read_text()

    assert finish(start(config, 2, tmp_path / "first")) == [75, 75], said("first", 0)
    assert saved_in(output) == [1], "both saved before they gave up"
    assert said("first", 1).endswith("failed: Input/output error\n")

    killed = start(config, 2, tmp_path / "killed")
    assert finish(killed) == [75, -signal.SIGKILL], said("killed", 0)
    assert "interrupted after step 1 of a: rank 1 (" in said("killed", 0)
    assert said("killed", 0).endswith(f"pid {killed[1].pid}) was killed or has crashed\n")

    written(tmp_path, config_of(output, shards, hang_after_s=10))
    frozen = start(config, 2, tmp_path / "frozen")
    try:
        assert finish(frozen[1:]) == [75]
        assert f"pid {frozen[0].pid}) does not respond; ending this attempt" in said("frozen", 1)
        written(tmp_path, config_of(output, shards))
        assert finish(start(config, 1, tmp_path / "last")) == [0], said("last", 0)
        finished = files_of(output)
        signal_when(frozen[:1], lambda: True, signal.SIGCONT)
        assert finish(frozen[:1]) == [75]
    finally:
        finish(frozen, timeout_s=0)
    assert files_of(output) == finished
    assert losses_of(output) == undisturbed
    assert [each["step"] for each in lines_of(output)[1]["interruptions"]] == [1, 2, 2]
    assert "3 interruptions" in said("last", 0)
