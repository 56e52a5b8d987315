"""When restarts end, which hosts are avoided, what counts as a hang, and how torchrun's ranks find each other."""

import os
import queue
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
import torch.distributed as dist
from click.testing import CliRunner

from curation.cluster.nodes import RayNode
from model.commands.train import train
from model.data import faults
from model.training._groups import Ranks
from model.training.launch import stalls
from model.training.launch.failures import KeepsFailing
from model.training.launch.history import Fault, History, Position, Record, leave_fault
from model.training.launch.torchrun import fresh_prefix
from model.training.ray_launch._ray_nodes import Placement, Room
from model.training.run_file.config_file import ConfigError, parse_config


def fail(output, step, *, saved=0, launch="job", host=None):
    """An attempt fails after this step, and the next one finds it."""
    history = History(str(output))
    attempt = f"attempt-{len(history.records)}"
    history.records.append(Record(attempt, launch, 4, saved=Position(1, saved, "a")))
    history.write()
    leave_fault(str(output), Fault(attempt, "CUDA error", host, Position(1, step, "a")))
    leave_fault(str(output), Fault(attempt, "what a later rank saw"))
    history = History(str(output))
    return history.announce_restart(history.close_last(), retries=2)


def test_retries_renew_with_every_new_step_or_checkpoint(tmp_path):
    assert [fail(tmp_path, step) for step in (10, 10, 11, 9, 50)] == [0, 10, 0, 10, 0]
    assert [fail(tmp_path, 40, saved=saved) for saved in (10, 20, 30)] == [0, 0, 0]


def test_a_run_that_keeps_failing_at_one_step_stops_until_a_person_starts_it(tmp_path):
    fail(tmp_path, 10)
    fail(tmp_path, 10)
    with pytest.raises(KeepsFailing, match="3 times without making progress, the last time after step 10 of a: CUDA"):
        fail(tmp_path, 10)
    assert fail(tmp_path, 10, launch="another job") == 0


def test_a_host_that_keeps_failing_is_named(tmp_path, caplog):
    for step, host in enumerate(["w1", "w2", "w1"]):
        fail(tmp_path, step, host=host)
    assert "has caused" not in caplog.text
    fail(tmp_path, 9, host="w1")
    assert "w1 has caused 3 failures" in caplog.text


def test_restarts_count_as_lost_time_and_a_persons_pause_does_not(tmp_path):
    history = History(str(tmp_path))
    for launch, began, ended in [("a", 0, 40), ("a", 60, 100), ("b", 5000, 5100)]:
        history.records.append(Record("", launch, 1, began=began, ended=ended))
    history.kept_s = {"images": 50, "videos": 100}
    assert history.kept_fraction() == 0.75


@pytest.mark.parametrize("text", ["", "[1]", '{"attempts": [{}]}', '{"attempts": 3}'])
def test_a_damaged_record_does_not_stop_a_run(tmp_path, caplog, text):
    (tmp_path / "attempts.json").write_text(text)
    assert fail(tmp_path, 1) == 0
    assert "attempts.json is damaged" in caplog.text


def nodes(*hosts, draining=""):
    return [RayNode(f"id-{host}", host, {"CPU": 20, "GPU": 8}, is_draining=host == draining) for host in hosts]


def test_a_range_of_workers_follows_the_nodes_and_avoids_a_bad_host_if_it_can():
    room = Room(8, 30, {"CPU": 2, "GPU": 1})
    for live, workers in [(nodes(*"abcd"), 30), (nodes(*"abc"), 24), (nodes(*"abc", draining="c"), 16), ([], 8)]:
        room.see(live)
        assert room.placement() == Placement(workers)
    room.see(nodes(*"de"))
    room.set_aside("d", "CUDA error")
    assert room.placement() == Placement(8, frozenset({"id-d"}))
    room.set_aside("e", "CUDA error")
    assert room.placement() == Placement(8)


def test_a_range_asks_for_fewer_workers_where_others_hold_some():
    room, asked = Room(8, 32, {"GPU": 1}), []
    room.see(nodes(*"abcd"))
    for _ in range(6):
        asked.append(room.placement().workers)
        room.ask_for_fewer(asked[-1])
    assert asked == [32, 20, 14, 11, 9, 8]
    room.see([*nodes(*"abcd"), RayNode("id-cpu", "cpu", {"CPU": 64})])
    assert room.placement().workers == 8, "a node without GPUs brings no room"
    room.see(nodes(*"abcde"))
    assert room.placement().workers == 16


def test_a_range_takes_the_gpus_that_others_have_given_up():
    room = Room(8, 32, {"CPU": 2, "GPU": 1})
    room.see(nodes(*"abcd"))
    room.ask_for_fewer(32)
    assert room.with_free(20) == 20
    room.see([*nodes(*"ab"), *(node._replace(free_cpus=9, free_gpus=6) for node in nodes(*"cd"))])
    assert room.with_free(20) == 28, "each rank needs its CPUs and its GPU on one node"
    room.ask_for_more(28)
    assert room.placement().workers == 28


@pytest.mark.parametrize("workers", ["0", "4:2", "2:", "a", "-1"])
def test_a_bad_number_of_workers_is_refused(workers):
    refused = CliRunner().invoke(train, ["run.yaml", "--ray", f"--workers={workers}"])
    assert refused.exit_code == 2
    assert "--workers" in refused.output


@pytest.mark.parametrize(
    "key",
    ["saving.every_minutes: -1", "recovery.hang_after_s: .nan", "recovery.spike_factor: 1", "recovery.most_skipped: 0"],
)
def test_a_bad_limit_is_refused_with_its_key(key):
    section, _, setting = key.partition(".")
    with pytest.raises(ConfigError, match=key.partition(":")[0]):
        parse_config(f"{{output: o, data: {{shards: [x]}}, stages: [{{name: a}}], {section}: {{{setting}}}}}")


def test_a_hang_is_a_measured_step_or_a_read_that_stands_still(monkeypatch):
    monkeypatch.setattr(stalls, "STALL_S", 0.1)
    monkeypatch.setattr(faults, "PATIENCE_S", 0.1)
    for activity, kind, hangs in [
        ("in a pass", "video", True),
        ("in a pass", "image, which compiles", False),
        ("validating or saving", None, False),
        (stalls.LOADING, None, True),
    ]:
        ended = queue.SimpleQueue()
        watch = stalls.StallWatch(Ranks(0, 1, 1, torch.device("cpu"), None), None, ended.put)
        watch.measured("video", 0.02)
        assert watch.limit_s == pytest.approx(0.2)
        watch.mark(activity, kind)
        with watch.watching():
            if hangs:
                assert ended.get(timeout=60).cause.endswith(f"every rank is still {activity}")
            else:
                with pytest.raises(queue.Empty):
                    ended.get(timeout=0.6)


def test_ranks_that_torchrun_restarts_do_not_meet_their_predecessors():
    store, prefixes = dist.HashStore(), []
    for world in (3, 2, 3):
        with ThreadPoolExecutor(world) as ranks:
            (prefix,) = set(ranks.map(fresh_prefix, [store] * world, range(world), [world] * world))
        prefixes.append(prefix)
    assert len(set(prefixes)) == 3


_FREEZING_RANK = """
import os, signal, time
from model.training.launch import torchrun

torchrun._BEAT_S, torchrun._TO_BE_NAMED_S = 0.05, 1.0
with torchrun.killed_if_frozen(lambda: 1.0):
    time.sleep(3)
    print("a rank that only waits lives", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: None)
    os.killpg(0, signal.SIGTERM)  # as its agent does
    os.kill(os.getpid(), signal.SIGSTOP)
"""


@pytest.mark.long
def test_a_frozen_rank_does_not_keep_its_agent_waiting(tmp_path):
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    command = [sys.executable, "-c", _FREEZING_RANK]
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, process_group=0)
    assert (ended.returncode, ended.stdout) == (-signal.SIGKILL, "a rank that only waits lives\n"), ended.stderr
