"""The next attempt of a run takes over from a frozen one at once, and the frozen one changes nothing when it wakes."""

import multiprocessing
import os
import signal
import time
from contextlib import ExitStack

import psutil
import pytest
import torch

from curation.storage import locks
from curation.storage.locks import file_locked
from curation.storage.storage import Storage
from model.training import output_lock
from model.training._output import file_sizes, output_folder, read_file, write_file
from model.training.checkpoints.checkpoint import Checkpointer, publish
from model.training.checkpoints.manifest import steps_in
from model.training.launch.ranks import process_group
from model.training.output_lock import RUN_ID, Replaced, check_current, confirm_current, own_output
from model.training.run_file.config_file import ConfigError
from model.training.stage_data.run_data import RunData
from tests.model.training.training_runs import finish, signal_when, start, write_config

pytestmark = pytest.mark.xdist_group("seaweedfs")


@pytest.fixture(params=["disk", "mount with local locks", "store"])
def output(request, tmp_path, monkeypatch):
    monkeypatch.setenv(RUN_ID, "launch")
    monkeypatch.setattr(locks, "RENEW_S", 0.1)
    if request.param == "mount with local locks":
        monkeypatch.setattr(locks, "shares_locks", lambda _: False)
    root = request.getfixturevalue("s3_bucket") if request.param == "store" else tmp_path
    with process_group(threads=0, cpu=True):
        yield output_folder(f"{root}/run")


def owning(output, **options):
    return own_output(str(output), None, "wait", **options)


def save(output, step, value):
    checkpointer = Checkpointer(output / "checkpoints", keep=1, asynchronous=False)
    checkpointer.save(step, {"weight": torch.full((4,), value)}, {}, 0)


def contents(output):
    return {name: read_file(output / name) for name in file_sizes(output) if "lease" not in name}


def test_a_decoding_process_that_outlives_its_rank_does_not_keep_the_next_launch_out(tmp_path):
    context = multiprocessing.get_context("fork")
    meeting = context.Barrier(2, timeout=60)
    decoder = context.Process(target=lambda: (meeting.wait(), meeting.wait()))
    lock = tmp_path / ".lock"
    with file_locked(lock, wait=False):
        decoder.start()
        meeting.wait()
        with pytest.raises(BlockingIOError), file_locked(lock, wait=False):
            pass
        assert str(lock) not in [file.path for file in psutil.Process(decoder.pid).open_files()]
    meeting.wait()
    decoder.join()


def test_a_replaced_attempt_changes_nothing(output, tmp_path, monkeypatch):
    monkeypatch.setattr(output_lock, "_TRUSTED_S", 0.0)
    (result := tmp_path / "result").mkdir()
    (result / "weights").write_text("first")
    with owning(output):
        save(output, 1, 1.0)
        check_current()
        with owning(output):
            save(output, 2, 2.0)
            publish(result, output / "model", last="weights")
            write_file(output / "data.json", b'{"id": "a", "updates": 1, "exports": []}')
        before = contents(output)
        for change in (
            lambda: save(output, 2, 1.0),
            lambda: save(output, 3, 1.0),
            lambda: publish(result, output / "model", last="weights"),
            lambda: write_file(output / "config.yaml", b""),
            RunData(output).release,
            check_current,
        ):
            with pytest.raises(Replaced, match="a later attempt has taken over"):
                change()
    assert contents(output) == before


def test_a_successor_of_an_earlier_version_stops_an_attempt_without_revoking_its_claim(output):
    with owning(output):
        Storage(str(output)).write(".attempt.json", b'{"number": 2, "id": "b", "run": "launch"}')
        with pytest.raises(Replaced):
            save(output, 1, 1.0)
    assert not steps_in(output / "checkpoints")


def test_a_writer_that_freezes_after_its_last_check_cannot_replace_a_checkpoint(output, monkeypatch):
    create, before = Storage.create, {}

    def late(storage, name, data):
        if name == ".metadata":
            monkeypatch.setattr(Storage, "create", create)
            with owning(output):
                save(output, 1, 2.0)
            before.update(contents(output))
        create(storage, name, data)

    with owning(output):
        monkeypatch.setattr(Storage, "create", late)
        with pytest.raises(Replaced):
            save(output, 1, 1.0)
    assert "checkpoints/step-00000001/manifest.json" in before
    assert contents(output) == before


def test_others_stay_out_after_a_takeover_and_after_the_replaced_attempt_has_ended(output, monkeypatch):
    monkeypatch.setattr(output_lock, "_attempt", None)  # the blocks do not end in order
    with ExitStack() as first:
        first.enter_context(owning(output))
        with owning(output):
            first.close()
            with pytest.raises(ConfigError, match="; wait"), owning(output, takes_over=False):
                pass
            monkeypatch.setenv(RUN_ID, "another launch")
            with pytest.raises(ConfigError, match="; wait"), owning(output):
                pass


def test_a_late_renewal_does_not_take_the_lease_back(s3_bucket, monkeypatch):
    monkeypatch.setattr(locks, "RENEW_S", 0.05)
    store, late = Storage(s3_bucket), b'{"id": "predecessor"}'
    with process_group(threads=0, cpu=True), owning(s3_bucket):
        store.write(locks.NAME, late)
        while store.read(locks.NAME) == late:
            time.sleep(0.02)
        confirm_current()
    assert not store.exists(locks.NAME)


def test_a_replaced_holder_leaves_the_lease_that_it_has_renewed_too_late(tmp_path):
    with locks.leased(Storage(tmp_path), is_current=lambda: False):
        pass
    assert (tmp_path / locks.NAME).exists()


@pytest.mark.long
@pytest.mark.parametrize("place", ["disk", "store"])
def test_frozen_ranks_that_wake_after_the_run_has_ended_change_nothing(place, request, tmp_path, shards, monkeypatch):
    monkeypatch.setenv(RUN_ID, "launch")
    output = output_folder(f"{request.getfixturevalue('s3_bucket') if place == 'store' else tmp_path}/run")
    config = write_config(tmp_path / "run.yaml", output, shards, steps=4)
    frozen = start(config, 2, tmp_path / "frozen")
    try:
        signal_when(frozen, lambda: bool(steps_in(output / "01-stage/checkpoints")), signal.SIGSTOP)
        assert finish(start(config, 1, tmp_path / "next")) == [0]
        assert "waiting up to" not in (tmp_path / "next.0.log").read_text()
        before = contents(output)
    finally:
        for process in frozen:
            os.kill(process.pid, signal.SIGCONT)
    assert 0 not in finish(frozen)
    assert "a later attempt has taken over" in (tmp_path / "frozen.0.log").read_text()
    assert contents(output) == before
