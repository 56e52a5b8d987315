"""Naming a stalled rank, and which failures are worth a restart."""

import errno
import json
import os
import signal
import threading

import pytest
import torch
from torch.distributed import DistBackendError

from model.data.shards import ShardError
from model.training.launch import stalls
from model.training.launch.failures import describe, is_from_another_rank, is_permanent
from model.training.run_file.config_file import ConfigError
from tests.model.training import training_runs
from tests.model.training.training_runs import finish, signal_when, start, write_config

REASON = "socketPollConnect: connect returned No route to host"


def nccl_error(kind, error_type=RuntimeError):
    stack = "Exception raised from create at NCCLUtils.cpp:93 (most recent call first):\nframe #0: c10::Error"
    return error_type(f"NCCL error in: NCCLUtils.cpp:93, {kind}\nA call failed.\nLast error:\n{REASON}\n{stack}")


def train_with_a_network_error(config, environment, log):
    """The second rank meets it. The first waits as in NCCL, and the third notices that the second has gone."""

    def first_collective(*_, **__):
        if environment["RANK"] == "1":
            raise nccl_error("remote process exited or there was a network error")
        if environment["RANK"] == "2":
            torch.distributed.recv(torch.zeros(1), src=1)
        threading.Event().wait()

    stalls._BEAT_S = 0.5
    pytest.MonkeyPatch().setattr("model.training.run.prepare", first_collective)
    training_runs.train(config, environment, log)


@pytest.mark.xdist_group("ranks")
def test_a_network_error_is_printed_and_recorded_and_its_consequences_are_not(tmp_path, shards, monkeypatch):
    monkeypatch.setattr(training_runs, "train", train_with_a_network_error)
    config = write_config(tmp_path / "run.yaml", tmp_path / "run", shards)
    processes = start(config, 3, tmp_path / "log")
    finish(processes[1:2])
    processes[0].terminate()  # as torchrun does
    assert finish(processes) == [75] * 3
    assert REASON in (tmp_path / "log.1.log").read_text()
    assert "has lost contact" not in (tmp_path / "log.2.log").read_text()
    cause = json.loads((tmp_path / "run/fault.json").read_text())["cause"]
    assert cause.startswith("rank 1 (")
    assert cause.endswith(REASON)


def test_a_ranks_own_error_of_nccl_keeps_its_reason():
    assert describe(nccl_error("unhandled system error")).endswith(f"Last error: {REASON}")


@pytest.mark.parametrize("error_type", [RuntimeError, DistBackendError])
def test_a_lost_peer_is_known_by_nccls_words_in_either_type(error_type):
    assert is_from_another_rank(nccl_error("remote process exited or there was a network error", error_type))
    assert not is_from_another_rank(nccl_error("unhandled system error", error_type))


def train_while_nccl_hangs(config, environment, log):
    def hang(*_, attempt, **__):
        attempt.watch.mark(stalls.STARTING_NCCL)
        threading.Event().wait()

    stalls.STALL_S, stalls._NCCL_START_S = 2.0, 3.0
    pytest.MonkeyPatch().setattr("model.training.run.prepare", hang)
    training_runs.train(config, environment, log)


@pytest.mark.long
@pytest.mark.xdist_group("ranks")
def test_a_hang_while_nccl_starts_ends_the_attempt_with_advice(tmp_path, shards, monkeypatch):
    monkeypatch.setattr(training_runs, "train", train_while_nccl_hangs)
    config = write_config(tmp_path / "run.yaml", tmp_path / "run", shards)
    assert finish(start(config, 2, tmp_path / "log")) == [75, 75]
    cause = json.loads((tmp_path / "run/fault.json").read_text())["cause"]
    assert "every rank is still starting NCCL" in cause
    assert "NCCL_SOCKET_IFNAME" in cause


def train_with_a_stall(config, environment, log):
    """The second rank's loader hangs in the second step, until the test has seen the message."""
    from model.data.dataset import ClipDataset

    stalls.STALL_S, read = 1.5, ClipDataset.__getitem__

    def hanging(dataset, where):
        if environment["RANK"] == "1" and where == (1, 1):
            signal.sigwait([signal.SIGUSR2])
        return read(dataset, where)

    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
    signal.signal(signal.SIGUSR2, lambda *_: None)
    ClipDataset.__getitem__ = hanging
    training_runs.train(config, environment, log)


@pytest.mark.long
@pytest.mark.xdist_group("ranks")
def test_a_rank_that_waits_for_data_or_is_frozen_is_named(tmp_path, shards, monkeypatch):
    monkeypatch.setattr(training_runs, "train", train_with_a_stall)
    config = write_config(tmp_path / "run.yaml", tmp_path / "run", shards, steps=2)
    config.write_text(config.read_text() + "recovery: {hang_after_s: 0}\n")
    processes = start(config, 2, tmp_path / "log")
    log, second = tmp_path / "log.0.log", processes[1:]

    def said(words):
        return lambda: log.exists() and f"pid {second[0].pid}) {words}" in log.read_text()

    try:
        signal_when(second, said("is still loading data"), signal.SIGSTOP, timeout_s=300)
        signal_when(second, said("does not respond"), signal.SIGCONT, timeout_s=60)
        os.kill(second[0].pid, signal.SIGUSR2)
        assert finish(processes, timeout_s=300) == [0, 0]
    finally:
        finish(processes, timeout_s=0)
    assert "rank 1 (" in log.read_text()


@pytest.mark.parametrize(
    ("error", "cause", "expected"),
    [
        (ConfigError("cannot fit"), None, True),
        (ShardError("no shard there"), None, True),
        (ShardError("cannot be listed"), ConnectionError(), False),
        (OSError(errno.EIO, "Input/output error"), None, False),
        (OSError("a store's client gave up"), ValueError(), False),
        (OSError(errno.ENOSPC, "No space left on device"), None, True),
        (RuntimeError("connection closed by peer"), None, False),
        (RuntimeError("CUDA error: an illegal memory access was encountered"), None, False),
    ],
)
def test_only_what_may_pass_is_worth_a_restart(error, cause, expected):
    error.__cause__ = cause
    assert is_permanent(error) == expected


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (RuntimeError("[gloo/transport/tcp/pair.cc:544] Connection closed by peer"), True),
        (DistBackendError("NCCL error, remote process exited or there was a network error"), True),
        (DistBackendError("NCCL error, unhandled cuda error"), False),
        (RuntimeError("CUDA error: an illegal memory access was encountered"), False),
    ],
)
def test_a_ranks_own_error_is_not_taken_for_the_end_of_another(error, expected):
    assert is_from_another_rank(error) == expected
