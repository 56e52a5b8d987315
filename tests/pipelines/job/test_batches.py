"""Batches span videos, in local processes and on Ray, and a clip that fails or kills its worker costs no other."""

import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace

import numpy as np
import pyarrow as pa
import pytest
import ray

from clipmill import Column, Frames, Scorer
from curation.dataset.segment import Segment
from curation.scorers.base import BuiltIn
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task, by_stage
from curation.scoring.prefetch import Prefetch
from pipelines.job.execution._queue import Block, Queue
from pipelines.job.execution.executor import BATCH_BYTES, Stage, stream
from pipelines.job.execution.local import LocalExecutor, LocalMeter
from pipelines.job.execution.on_ray import RayExecutor
from pipelines.job.resources.demands import Pool
from pipelines.job.resources.placement import Footprint
from pipelines.spec import parse_spec
from tests.chat_server import MODEL, ChatServer, said, serving
from tests.curation.clip_bytes import mp4
from workers.on_ray import BatchWorker
from workers.process import Entered
from workers.scoring import ScorerActor
from workers.wire import Size, message, messages, pack, unpack

ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])
VIDEO = mp4(np.zeros((3, 64, 64, 3), np.uint8))
ROWS = pa.schema([("clip_id", pa.string()), ("gate", pa.string())])


def segment_of(*names, gate=None):
    clips = [FinishedClip({"clip_id": name, "gate": gate}, VIDEO) for name in names]
    return message("segment", names[0], {"source_id": names[0], "index": 0}, pack(Segment(names[0], 0, clips, ROWS)))


class Reader:
    def __call__(self, block):
        yield segment_of(block["uri"][0].as_py())


class Writer:
    def __call__(self, block):
        rows = [(item, unpack("", 0, clips).clips[0].row) for _, item, _, clips in messages(block)]
        return pa.concat_tables(message("receipt", item, row) for item, row in rows)


class Counting(Scorer):
    columns, batch, timeout_s, frames = (Column("together", "number"),), 4, None, Frames()

    def score(self, clips):
        names = [clip.row["clip_id"] for clip in clips]
        if "deadly" in names:
            os._exit(1)
        if "bad" in names:
            raise ValueError("bad")
        return [len(clips)] * len(clips)


@pytest.mark.long
@pytest.mark.parametrize(
    "way", [pytest.param("ray", marks=[pytest.mark.long, pytest.mark.xdist_group("ray")]), "local"]
)
def test_a_batch_spans_videos_and_a_bad_clip_costs_only_itself(way, request):
    if way == "ray":
        request.getfixturevalue("ray_cluster")
    tasks = [Task(Counting(), Counting.columns, {})]
    stages = [
        Stage("source", Reader, (), Pool(1, 0.5)),
        Stage("together", ScorerActor, (tasks,), Pool(1, 0.5), batch=4, wait_s=600, prefetch_threads=2),
        Stage("writer", Writer, (), Pool(1, 0.1)),
    ]
    names = [*"abcd", *"efg", "bad", *"lmn", "deadly"]
    rows, ends = {}, []
    with closing(RayExecutor(stages, len(names)) if way == "ray" else LocalExecutor(stages, 1)) as executor:
        for kind, item, note in stream(executor, ((name, pa.table({"uri": [name]})) for name in names), attempts=1):
            if kind == "receipt":
                rows[item] = note
            elif kind != "retry":
                ends.append((item, kind))
    assert sorted(ends) == sorted((name, "crashed" if name == "deadly" else "done") for name in names)
    assert [rows[name]["together"] for name in "abcdefglmn"] == [4] * 4 + [1] * 6
    assert rows["bad"]["together_error"] == "internal_error: ValueError: bad"


def test_a_local_process_tells_the_usage_of_its_stages_and_of_its_gpu():
    tasks = [Task(Counting(), Counting.columns, {})]
    stages = [
        Stage("source", Reader, (), Pool(1, 0.5)),
        Stage("together", ScorerActor, (tasks,), Pool(1, 0.5, footprint=Footprint(1, 1, 1)), batch=4),
        Stage("writer", Writer, (), Pool(1, 0.1)),
    ]
    with closing(LocalExecutor(stages, 1)) as executor:
        list(stream(executor, ((name, pa.table({"uri": [name]})) for name in "abcdef"), attempts=1))
    usage = executor.meter.read()
    assert [(each.actors, each.gpus, each.totals.segments) for each in usage.stages] == [
        (1, 0, 6),
        (1, 1, 6),
        (1, 0, 6),
    ]
    assert [each.fill for each in usage.stages] == [None, 6 / 8, None]
    assert 0 < usage.gpu_busy == usage.stages[1].busy < sum(each.busy for each in usage.stages) <= 1
    assert str(usage.nodes[0]).endswith("GPU 0: together")


def test_a_batch_takes_the_segments_that_fill_the_scorers_calls_within_its_bytes():
    def taken(*sizes, alone=None):
        queue = Queue(16)
        for place, size in enumerate(sizes):
            queue.add(Block(str(place), None, Size(*size), alone=place == alone))
        return len(queue.take())

    assert taken(*[(1, 0)] * 20) == 16
    assert taken((10, 0), (10, 0), (11, 0), (10, 0)) == 3
    assert taken((100, 2 * BATCH_BYTES), (1, 0)) == 1
    assert taken(*[(1, BATCH_BYTES // 3)] * 20) == 3
    assert taken(*[(0, 0), (1, 0)] * 20) == 32
    assert (taken(*[(1, 0)] * 20, alone=0), taken(*[(1, 0)] * 20, alone=5)) == (1, 5)


class First(BuiltIn):
    columns, frames, batch = (Column("first", "label"),), Frames(), 2

    def setup(self, context):
        self.prepared = threading.Semaphore(0)

    def prepare_input(self, clip):
        self.prepared.release()
        return replace(clip, source={"thread": threading.current_thread().name})

    def score(self, clips):
        # The first batch ends only once the second is prepared.
        if clips[0].row["clip_id"] == "a":
            assert all(self.prepared.acquire(timeout=60) for _ in range(4))
        return [clip.source["thread"].partition("_")[0] for clip in clips]

    def take_usage(self):
        return {"caption_tokens_in": 40.0}


class Second(BuiltIn):
    columns, needs = (Column("second", "label"),), ("first",)

    def score(self, clips):
        return [clip.row["first"] for clip in clips]


def test_the_next_batch_is_prepared_meanwhile_and_costs_are_divided_by_clips():
    actor = ScorerActor([Task(each, each.columns, {}) for each in (First(), Second())])
    actor.prefetch_with(Prefetch(2))
    answers = messages(actor(pa.concat_tables([segment_of("a"), segment_of(*"bcd"), segment_of("e", gate="motion")])))
    seconds = [clip.row["second"] for *_, clips in answers for clip in unpack("", 0, clips).clips]
    assert seconds == ["prefetch"] * 4 + [None]
    assert [note["timings"]["caption_tokens_in"] for _, _, note, _ in answers] == [10, 30, 0]


def test_a_batch_that_waits_for_a_slow_answer_holds_up_no_later_one():
    arrived, release = threading.Event(), threading.Event()

    def answer(body):
        if not arrived.is_set():
            arrived.set()
            release.wait(60)
        return said("A dog runs on a beach.")

    with serving(ChatServer(answer)) as server, ThreadPoolExecutor(2) as calls:
        models = {"roles": {"caption_spatial": "chat"}, "chat": {"base_url": server.url, "model": MODEL}}
        spec = parse_spec({"input": {"uris": ["x"]}, "models": models}, "test")
        worker = BatchWorker(2)
        assert worker.load(ScorerActor, (by_stage(spec.scoring_tasks())["captions"],)) is None
        slow = calls.submit(worker.score, segment_of("slow"))
        assert arrived.wait(60)
        try:
            assert calls.submit(worker.score, segment_of("quick")).result(30)[0].tokens == 3
            assert not slow.done()
        finally:
            release.set()
        assert slow.result(60)[0].tokens == 3


def test_a_local_process_without_progress_is_named():
    meter = LocalMeter([Stage(name, Reader, (), Pool(1, 1)) for name in ("source", "writer")])
    meter.note("idle", Entered(None, time.monotonic() - 600, 0, 0, 0), "done.mp4")
    meter.note("hung", Entered(0, time.monotonic() - 180, 0, 0, 0), "https://host/a.mp4?Signature=secret")
    (stall,) = meter.read().stalls
    assert str(stall).startswith("No progress for 3 min in stage source on ")
    assert ("a.mp4" in stall.item, "secret" in stall.item) == (True, False)
