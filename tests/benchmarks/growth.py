"""The bytes that 1 % more videos make a job write, by shard layout, and the CPU time of the steps after scoring.

    python -m tests.benchmarks.growth --sources 500

Each source has ten clips of 200 kB of random bytes, so all are small and get packed. They are stored and committed as
a job does it, and the job's steps after scoring run in this process. Bytes are all that the process writes.
"""

import argparse
import hashlib
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import psutil
from fsspec.implementations.local import LocalFileSystem

from curation.dataset.segment import FinishedClip, Segment, write_segment
from curation.video.probe import probe
from model.data.shards import find_shards, open_shard
from pipelines.catalog.dataset import Dataset, _schema_of
from pipelines.export.shards import write as export
from pipelines.job.curate import finish
from pipelines.job.preflight import open_output
from pipelines.job.spec import Spec, parse_spec
from pipelines.job.status.live import Progress
from pipelines.job.store import _clip_files, small_sources
from pipelines.job.store.commit import Committer, compact
from pipelines.job.store.duplicates import near_duplicates_of
from tests.curation.clips.deliveries import cropped
from tests.media import film

CLIPS, CLIP_BYTES = 10, 200_000


def add(dataset: Dataset, numbers: range) -> None:
    committer = Committer(dataset)
    for number in numbers:
        random, source = np.random.default_rng(number), hashlib.md5(str(number).encode()).hexdigest()
        clips = []
        for k in range(CLIPS):
            row = {"clip_id": hashlib.md5(f"{number} {k}".encode()).hexdigest(), "source_id": source, "start_pts": k}
            row |= {
                "source_uri": source,
                "duration_s": 4.0,
                "frames": 96,
                "rate_fps": 24.0,
                "width": 640,
                "height": 360,
            }
            row |= {"motion_coarse": random.random(), "fingerprint_model": "fingerprint@1"}
            row["fingerprint"] = (random.normal(size=128) / 128**0.5).astype(np.float16).tolist()
            clips.append(FinishedClip(row, random.bytes(CLIP_BYTES), b""))
        write_segment(dataset.storage, Segment(source, 0, clips))
        committer.receipt(source, 0)
        committer.report(source, {"source_id": source, "source_uri": source, "status": "ok", "clips": CLIPS}, 1)
    committer.flush()


def after_scoring(spec: Spec, dataset: Dataset) -> Counter[str]:
    """CPU seconds by step. Those of the functions that a cluster runs as tasks are taken out of their steps."""
    spent, now = Counter[str](), ["deduplicating", time.process_time()]

    def switch(step: str) -> str:
        before = now[0]
        spent[before] += time.process_time() - now[1]
        now[:] = step, time.process_time()
        return before

    def as_task(function: Callable[..., Any]) -> Callable[..., Any]:
        def timed(*arguments: Any, **options: Any) -> Any:
            step = switch(f"task {function.__name__}")
            result = function(*arguments, **options)
            switch(step)
            return result

        return timed

    with (
        patch.object(small_sources, "_pack", as_task(small_sources._pack)),
        patch.object(_clip_files, "_read_together", as_task(_clip_files._read_together)),
        patch("pipelines.catalog.dataset._schema_of", as_task(_schema_of)),
        patch.object(export, "write_shard", as_task(export.write_shard)),
    ):
        complete = near_duplicates_of(spec, dataset)
        switch("compacting")
        compact(dataset, complete)
        finish(spec, dataset, Progress(), lambda progress: switch(progress.stage))
    switch("")
    return spent


def reads_to_open(dataset: Dataset) -> str:
    """How many files the trainer reads to learn of all samples; on an object store each is a request."""
    urls, files = find_shards([dataset.storage.url("shards/default")]), LocalFileSystem
    with (
        patch.object(files, "_open", autospec=True, side_effect=files._open) as opened,
        patch.object(files, "cat_file", autospec=True, side_effect=files.cat_file) as read,
    ):
        clips = sum(len(open_shard(url).table) for url in urls)
    return f"trainer: {len(urls)} shards of {clips} clips, {opened.call_count} opens, {read.call_count} whole reads"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sources", type=int, default=500)
    parser.add_argument("--layout", nargs="+", default=["append", "sorted"])
    parser.add_argument("--drop-lowest", help="a percentage, whose threshold moves; by default a fixed one")
    options, here = parser.parse_args(), psutil.Process()
    rule = {"drop_lowest": options.drop_lowest} if options.drop_lowest else {"min": 0.25}
    for layout in options.layout:
        with tempfile.TemporaryDirectory(prefix="clipmill-") as folder:
            data = {"input": {"uris": ["x"]}, "output": folder, "shards": {"layout": layout, "clips": 100}}
            spec = parse_spec(data | {"decision": {"rules": {"motion.coarse": rule}}}, "benchmark")
            dataset, written = Dataset(open_output(spec).root), []
            for numbers in (range(options.sources), range(options.sources, options.sources * 101 // 100)):
                before = here.io_counters().write_chars
                add(dataset, numbers)
                spent = after_scoring(spec, dataset)
                written.append(here.io_counters().write_chars - before)
                print(f"{layout}: {len(numbers)} sources write {written[-1] / 1e6:.0f} MB; CPU seconds:")
                print("  " + ", ".join(f"{step} {seconds:.2f}" for step, seconds in spent.items()))
            print(f"{layout}: 1 % more videos write {written[1] / written[0]:.1%} of the bytes")
            print(reads_to_open(dataset))
    path = Path(film("bikes.mp4"))
    info, began = probe(path), time.process_time()
    cropped(path.read_bytes(), (0, 2, info.width, info.height - 2))
    pixels = info.width * info.height * info.frames
    print(f"re-encoding for a crop: {(time.process_time() - began) / pixels * 1e9:.1f} ns a pixel")


if __name__ == "__main__":
    main()
