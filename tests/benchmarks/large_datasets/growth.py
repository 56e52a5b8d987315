"""The bytes that 1 % more videos make a job write, by shard layout, and the CPU time of the steps after scoring.

    python -m tests.benchmarks.large_datasets.growth
    python -m tests.benchmarks.large_datasets.growth --sources 5000 --clips 100 --clip-bytes 400 \\
        --rows-per-file 50000 --keep 0.25 --layout append

Clips are random bytes with five scores, a caption and a fingerprint; all sources are small and get packed. They are
stored and committed as a job does it. The job's steps after scoring then run without Ray, in a new process for each of
three runs; its imports are not counted. Bytes are all that the process writes. The second run adds 1 % more sources.
So does the third, but a tenth of its clips are copies of stored ones.
"""

import argparse
import hashlib
import multiprocessing
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import psutil
from fsspec.implementations.local import LocalFileSystem

from curation.dataset.segment import Segment, write_segment
from curation.scoring.finished_clip import FinishedClip
from curation.video.probe import probe
from model.data.shards import find_shards, open_shard
from pipelines.catalog.dataset import Dataset, _schema_of
from pipelines.catalog.tables import _clip_files
from pipelines.export.shards import write as export
from pipelines.job import closing
from pipelines.job.output import open_output
from pipelines.job.status.live import Progress
from pipelines.job.steps import Job
from pipelines.search.front import update_index
from pipelines.spec import Spec, parse_spec
from pipelines.store import commit, small_sources
from pipelines.store.commit import Committer, compact
from pipelines.store.duplicates import near_duplicates_of
from tests.benchmarks.harness import new_parser, timed
from tests.curation.clips.deliveries import cropped
from tests.media import film

COPY_EVERY = 10


def add(dataset: Dataset, numbers: range, clips: int, clip_bytes: int, copies: bool) -> None:
    committer = Committer(dataset)
    for number in numbers:
        random, source = np.random.default_rng(number), hashlib.md5(str(number).encode()).hexdigest()
        rows = [_row(random, source, k) | _fingerprint(number, k) for k in range(clips)]
        for row in rows[::COPY_EVERY] if copies else ():
            row |= _fingerprint(int(random.integers(numbers.start)), row["start_pts"])
        finished = [FinishedClip(row, random.bytes(clip_bytes), b"") for row in rows]
        write_segment(dataset.storage, Segment(source, 0, finished))
        committer.receipt(source, 0)
        committer.report(source, {"source_id": source, "source_uri": source, "status": "ok", "clips": clips}, 1)
    committer.flush()


def _row(random: np.random.Generator, source: str, number: int) -> dict[str, Any]:
    row = {"clip_id": random.bytes(16).hex(), "source_id": source, "source_uri": source, "start_pts": number}
    row |= {"duration_s": random.uniform(2, 20), "frames": 96, "rate_fps": 24.0, "width": 640, "height": 360}
    row |= {"motion_coarse": random.random(), "camera": "static", "caption_merged": f"clip {number}"}
    return row | {column: random.random(3).tolist() for column in ("aesthetic", "similarity", "text_area")}


def _fingerprint(source: int, clip: int) -> dict[str, Any]:
    vector = np.random.default_rng([source, clip, 1]).normal(size=128) / 128**0.5
    return {"fingerprint": vector.astype(np.float16).tolist(), "fingerprint_model": "fingerprint@1"}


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
        job = Job(spec, dataset, Progress(), lambda progress: switch(progress.stage.partition(":")[0]))
        for step in (closing.decide, closing.write_shards, closing.write_report, update_index):
            step(job)
    switch("")
    return spent


def run(spec: Spec, numbers: range, copies: bool, options: argparse.Namespace) -> tuple[int, Counter[str]]:
    """Add these sources. Returns the bytes written, and the CPU seconds after scoring."""
    commit.ROWS_PER_FILE = options.rows_per_file
    dataset, before = Dataset(open_output(spec).root), psutil.Process().io_counters().write_chars
    add(dataset, numbers, options.clips, options.clip_bytes, copies)
    spent = after_scoring(spec, dataset)
    return psutil.Process().io_counters().write_chars - before, spent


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
    parser = new_parser(__doc__)
    parser.add_argument("--sources", type=int, default=500)
    parser.add_argument("--clips", type=int, default=10, help="of each source")
    parser.add_argument("--clip-bytes", type=int, default=200_000)
    parser.add_argument("--rows-per-file", type=int, default=commit.ROWS_PER_FILE, help="of clips/")
    parser.add_argument("--layout", nargs="+", default=["append", "sorted"])
    parser.add_argument("--keep", type=float, default=0.75, help="the fraction of clips that pass the fixed threshold")
    parser.add_argument("--drop-lowest", help="a percentage, whose threshold moves, instead of the fixed one")
    options = parser.parse_args()
    rule = {"drop_lowest": options.drop_lowest} if options.drop_lowest else {"min": 1 - options.keep}
    for layout in options.layout:
        with tempfile.TemporaryDirectory(prefix="clipmill-") as folder:
            shards = {"layout": layout, "clips": 10 * options.clips}
            data = {"input": {"uris": ["x"]}, "output": folder, "shards": shards}
            spec = parse_spec(data | {"decision": {"rules": {"motion.coarse": rule}}}, "benchmark")
            runs, ends = [], [0, *(options.sources * percent // 100 for percent in (100, 101, 102))]
            for name, start, stop in zip(("first run", "1 % more", "1 % with copies"), ends, ends[1:], strict=False):
                with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
                    written, spent = pool.submit(run, spec, range(start, stop), stop == ends[-1], options).result()
                runs.append((written, spent.total()))
                of_bytes, of_time = np.divide(runs[-1], runs[0])
                print(f"{layout}, {name}: {written / 1e6:.0f} MB ({of_bytes:.1%}), ", end="")
                print(f"{spent.total():.1f} CPU s ({of_time:.1%})")
                print("  " + ", ".join(f"{step} {seconds:.2f}" for step, seconds in spent.items()), flush=True)
            print(reads_to_open(Dataset(folder)))
    path = Path(film("bikes.mp4"))
    info = probe(path)
    with timed() as cost:
        cropped(path.read_bytes(), (0, 2, info.width, info.height - 2))
    pixels = info.width * info.height * info.frames
    print(f"re-encoding for a crop: {cost.cpu_s / pixels * 1e9:.1f} ns a pixel")


if __name__ == "__main__":
    main()
