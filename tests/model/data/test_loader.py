"""The processes that decode: they change no sample, and end with the trainer."""

import gc
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from model.data.loader import load_batches
from model.data.transfer import SharedSlots
from tests.model.data.small_dataset import small_dataset


@pytest.mark.parametrize(("world", "workers"), [(1, 0), (2, 0), pytest.param(2, 1, marks=pytest.mark.long), (4, 0)])
def test_samples_are_the_same_on_any_ranks_and_workers_and_after_a_resume(
    shards: Path, world: int, workers: int
) -> None:
    dataset = small_dataset(shards)
    expected = {o: dataset[(o // 4, o % 4)] for o in range(12)}
    for rank in range(world):
        loader = load_batches(
            dataset, first_step=1, last_step=3, micro_batch=1, rank=rank, world=world, workers=workers
        )
        for sample in (s for batch in loader for s in batch):
            other = expected.pop(sample.ordinal)
            assert (sample.key, sample.caption, sample.fps) == (other.key, other.caption, other.fps)
            assert np.array_equal(sample.frames, other.frames)
    assert sorted(expected) == [0, 1, 2, 3], "steps 1 and 2 were loaded, once"


@pytest.mark.long
def test_a_decoding_process_frees_none_of_the_trainers_garbage(tmp_path: Path) -> None:
    """On a GPU it may hold a CUDA event, and freeing that after a fork aborts the process."""

    class Collecting:
        plan = SimpleNamespace(global_batch=1)

        def __getitem__(self, where):
            return gc.collect()

    class Garbage:
        def __del__(self):
            (tmp_path / str(os.getpid())).touch()

    gc.disable()
    try:
        garbage = Garbage()
        garbage.cycle = garbage
        del garbage
        assert len(list(load_batches(Collecting(), first_step=0, last_step=1, micro_batch=1, workers=1))) == 1
    finally:
        gc.enable()
    gc.collect()
    assert [path.name for path in tmp_path.iterdir()] == [str(os.getpid())]


def test_decoding_processes_leave_stopping_to_the_trainer(shards: Path) -> None:
    """Whatever is sent to all processes of a run: the trainer may need a few more samples before it has saved."""
    loader = load_batches(small_dataset(shards), first_step=0, last_step=3, micro_batch=1, workers=1)
    next(loader)
    (process,) = multiprocessing.active_children()
    for which in (signal.SIGTERM, signal.SIGINT, signal.SIGUSR1):
        os.kill(process.pid, which)
    assert len(list(loader)) == 11


@pytest.mark.skipif(sys.platform != "linux", reason="prctl")
def test_decoding_processes_go_when_the_trainer_is_killed(shards: Path) -> None:
    ours, theirs = multiprocessing.Pipe()

    def trainer() -> None:
        # More is prepared than a pipe holds: torch's own watch over the parent ends in writing to it for ever.
        loader = iter(
            load_batches(small_dataset(shards), first_step=0, last_step=99, micro_batch=1, workers=1, prefetch=32)
        )
        next(loader)
        time.sleep(1)
        theirs.send(multiprocessing.active_children()[0].pid)
        time.sleep(600)

    process = multiprocessing.get_context("fork").Process(target=trainer)
    process.start()
    assert ours.poll(60)
    stat = Path(f"/proc/{ours.recv()}/stat")
    process.kill()
    process.join()
    end = time.monotonic() + 10
    while stat.exists() and stat.read_text().rpartition(")")[2].split()[0] != "Z":  # a zombie, where init does not reap
        assert time.monotonic() < end, "still there"
        time.sleep(0.01)


@pytest.mark.long
def test_a_trainer_that_fails_ends_with_its_decoding_processes(shards: Path) -> None:
    script = (
        "import sys; from pathlib import Path; from tests.model.data.small_dataset import small_dataset\n"
        "from model.data.loader import load_batches\n"
        "dataset = small_dataset(Path(sys.argv[1]))\n"
        "batches = load_batches(dataset, first_step=0, last_step=9, micro_batch=1, workers=1)\n"
        "next(batches)\n"
        "sys.exit('failed on purpose')\n"
    )
    done = subprocess.run([sys.executable, "-c", script, str(shards)], capture_output=True, text=True, timeout=120)
    assert done.returncode == 1
    assert "failed on purpose" in done.stderr


def test_the_copying_thread_selects_its_gpu_before_it_copies(shards: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    selected = threading.local()
    monkeypatch.setattr(torch.cuda, "Stream", lambda _: "a stream")
    monkeypatch.setattr(torch.cuda, "set_device", lambda device: setattr(selected, "device", device))
    monkeypatch.setattr(SharedSlots, "take", lambda *_: {"on": selected.device})
    device = torch.device("cuda", 3)
    preparation = SimpleNamespace(device=device, arrays=lambda _: {}, most_bytes=lambda _: 0)
    options = {"micro_batch": 4, "workers": 1, "preparation": preparation}
    (batch,) = load_batches(small_dataset(shards), first_step=0, last_step=1, **options)
    assert batch[0].tensors == {"on": device}
