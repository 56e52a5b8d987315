"""The actors of `tests.benchmarks.clusters.gpus`, which also run with an earlier release. They import little."""

import os
import sys
import time
from dataclasses import replace
from pathlib import Path

import pyarrow as pa

from curation.dataset.segment import Segment
from curation.scoring.column import Column
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.scorer import Scorer
from workers.wire import message, messages, pack, unpack

try:
    from curation.scoring.prefetch import PreparesInput
except ImportError:  # a release that prepares clips in `score`
    PreparesInput = object

_SLICE_S = 0.05
_ROWS = pa.schema([("clip_id", pa.string()), ("gate", pa.string())])

NVML = """
import os, sys, types
class NVMLError(Exception): pass
nvmlInit = nvmlShutdown = lambda: None
nvmlDeviceGetCount = lambda: int(os.environ.get("SLEEPING_GPUS", 0))
nvmlDeviceGetHandleByIndex = lambda index: index
nvmlDeviceGetMemoryInfo = lambda index: types.SimpleNamespace(
    **dict.fromkeys(["total", "free"], 1e9 * float(os.environ["SLEEPING_GB"])))
class RunsKernels(types.ModuleType):
    def __getattribute__(self, name):  # Python skips a module's property from a line's second run on
        return (lambda index: None) if name == "device_problem" else super().__getattribute__(name)
if "curation.gpu" in sys.modules:
    sys.modules["curation.gpu"].__class__ = RunsKernels
"""
"""A module that stands in for the NVIDIA driver's bindings, and makes its GPUs pass their check."""


def use_card(folder: str, seconds: float) -> None:
    """Sleep for so many seconds of this process's card, whose time is divided among the processes that use it."""
    devices = os.environ.get("CUDA_VISIBLE_DEVICES")
    if not devices:
        sys.exit("a model was given no GPU")
    card = Path(folder, f"card-{os.environ['SLEEPING_NODE']}-{devices}")
    card.mkdir(exist_ok=True)
    mine, left_s = card / str(os.getpid()), seconds / float(os.environ["SLEEPING_SPEED"])
    mine.touch()
    while left_s > 0:
        users, began = sum(Path("/proc", name).exists() for name in os.listdir(card)), time.monotonic()
        time.sleep(min(_SLICE_S, left_s * users))
        left_s -= (time.monotonic() - began) / users
    mine.unlink()


def note_stored(folder: str, clips: int) -> None:
    with open(Path(folder, "stored"), "a") as file:
        file.write(f"{time.time()} {clips}\n")


class SleepingScorer(Scorer, PreparesInput):
    timeout_s = None

    def __init__(self, stage: str, costs: dict, folder: str) -> None:
        self.columns, self.stage, self.batch = (Column(f"slept_{stage}", "number"),), stage, costs["batch"]
        self.gpu_memory_gb = costs["memory_gb"] - 0.5  # the job adds CUDA's context
        self._costs, self._folder = costs, folder

    def setup(self, context) -> None:
        time.sleep(self._costs["load_s"])

    def prepare_input(self, clip):
        time.sleep(self._costs["prepare_s"])
        return replace(clip, source={"is_prepared": True})

    def score(self, clips):
        if os.environ["CUDA_VISIBLE_DEVICES"] == os.environ.get("SLEEPING_BAD_GPU"):
            raise RuntimeError("CUDA error: unspecified launch failure")
        time.sleep(self._costs["prepare_s"] * sum("is_prepared" not in clip.source for clip in clips))
        use_card(self._folder, self._costs["a"] + self._costs["b"] * len(clips))
        return [len(clips)] * len(clips)


class LoggedScorer(Scorer):
    """A user's scorer whose calls take the same time for any number of clips, and are noted in $SLEEPING_LOG."""

    columns, batch, gpu_memory_gb, timeout_s = (Column("slept", "number"),), 4, 20, None
    LOAD_S, CALL_S = 10, 8

    def setup(self, context) -> None:
        time.sleep(self.LOAD_S)

    def score(self, clips):
        began = time.time()
        time.sleep(self.CALL_S)
        with open(os.environ["SLEEPING_LOG"], "a") as file:
            print(os.environ["CLIPMILL_JOB"], os.environ["CUDA_VISIBLE_DEVICES"], began, len(clips), file=file)
        return [1.0] * len(clips)


class Reader:
    def __call__(self, block: pa.Table):
        (video,) = block.to_pylist()
        for index, number in enumerate(video["segments"]):
            time.sleep(number * video["read_s"])
            # Above 100 kB, so that it goes through the object store as a real segment does.
            clips = [FinishedClip({"clip_id": str(k)}, bytes(110_000), b"") for k in range(number)]
            note = {"source_id": video["uri"], "index": index}
            yield message("segment", video["uri"], note, pack(Segment(video["uri"], index, clips, _ROWS)))


class Writer:
    def __init__(self, folder: str) -> None:
        self._folder = folder

    def __call__(self, block: pa.Table) -> pa.Table:
        ((_, uri, note, clips),) = messages(block)
        rows = [clip.row for clip in unpack(uri, 0, clips).clips]
        assert not any(value for row in rows for name, value in row.items() if name.endswith("_error"))
        note_stored(self._folder, len(rows))
        return message("receipt", uri, note)


def read_rows(batch):
    """For Ray Data, where a row is a clip."""
    for segments, read_s in zip(batch["segments"], batch["read_s"], strict=True):
        for number in segments:
            time.sleep(number * read_s)
            yield pa.table({"data": [bytes(110_000)] * int(number)})


class SleepingRows:
    """For Ray Data. It is not charged for preparing clips, as if a stage on idle CPUs did that."""

    def __init__(self, models: list[dict], folder: str) -> None:
        self._models, self._folder = models, folder
        time.sleep(sum(costs["load_s"] for costs in models))

    def __call__(self, batch: pa.Table) -> pa.Table:
        use_card(self._folder, sum(costs["a"] + costs["b"] * len(batch) for costs in self._models))
        return batch
