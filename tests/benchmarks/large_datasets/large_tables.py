"""What merging, deduplicating and compacting many clips cost the driver and the tasks, at first and after 1 % more.

    python -m tests.benchmarks.large_datasets.large_tables WORK --clips 1200000

Two parts with two clips a video are merged and deduplicated, and then a third part of a hundredth of their size is
added. The rows have ids and lengths, but no scores, vectors or media. Tasks run in this process and are timed apart,
and the peak memory includes theirs. The search of the vectors, which `duplicates` measures, is replaced: every clip
gets a random nearest clip, and a tenth are copies. Last, the driver's part in compacting the segments of a job is
timed on empty files, the training of the search's clusters on random vectors, and the driver's part in an export on
short shards of one tiny video. Pin it to one core (`taskset -c 0`), as `clipmill plan` counts one.
"""

import hashlib
import shutil
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset import shard_summary
from curation.dataset.schema import CLIPS, SOURCES, conformed
from curation.dataset.segment import parquet_bytes
from curation.scorers.duplicates.neighbours import MATCH, PER_CLUSTER, centroids_in_groups
from curation.storage.storage import Storage
from pipelines.api.clips import clips_of
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables import _clip_files
from pipelines.changes.merging import merge
from pipelines.export.shards.write import export
from pipelines.job import closing
from pipelines.job.output import open_output
from pipelines.job.status.live import Progress
from pipelines.job.steps import Job
from pipelines.spec import Spec, parse_spec
from pipelines.store import commit, duplicates
from pipelines.store.commit import ROWS_PER_FILE
from tests.benchmarks.harness import new_parser, peak_gib
from tests.benchmarks.large_datasets import many_clips
from workers import tasks

PER_VIDEO, SHARD_CLIPS = 2, 10
IN_TASKS = [0.0]  # CPU seconds


def timed_apart(function: Callable[..., Any], calls: Iterable[tuple[Any, ...]], _: int) -> Iterator[Any]:
    for call in calls:
        before, began = IN_TASKS[0], time.process_time()
        result = function(*call)
        IN_TASKS[0] = before + time.process_time() - began  # which includes the tasks of this task
        yield result


@contextmanager
def timed(step: str, clips: int, unit: str = "clip") -> Iterator[None]:
    before, began = IN_TASKS[0], time.process_time()
    yield
    in_tasks = IN_TASKS[0] - before
    driver = time.process_time() - began - in_tasks
    each = f"driver {1e6 * driver / clips:.2f}, tasks {1e6 * in_tasks / clips:.2f} us a {unit}"
    print(f"  {step}: {each}; peak so far {peak_gib():.2f} GiB", flush=True)


def spec_of(root: Path) -> Spec:
    return parse_spec({"input": {"uris": ["x"]}, "output": str(root), "scores": {"text": "off"}}, "benchmark")


def write_sources(dataset: Dataset, videos: range) -> np.ndarray:
    """Returns the uris and ids, sorted by id."""
    pairs = np.array([(f"memory://in/{k:012d}.mp4", hashlib.md5(b"%d" % k).hexdigest()) for k in videos], "S32")
    for number, start in enumerate(range(0, len(pairs), ROWS_PER_FILE)):
        uris, ids = pairs[start : start + ROWS_PER_FILE].T.astype(str)
        rows = {"source_uri": uris, "source_id": ids, "status": ["ok"] * len(ids)}
        rows["clips"] = np.full(len(ids), PER_VIDEO, np.int32)
        rows |= {name: np.random.default_rng(number).random(len(ids)) for name in ("duration_s", "kept_s", "cuts_s")}
        dataset.storage.write(f"sources/part-{number:05d}.parquet", parquet_bytes(conformed(pa.table(rows), SOURCES)))
    return pairs[np.argsort(pairs[:, 1])]


def write_part(root: Path, videos: range) -> str:
    dataset = Dataset(open_output(spec_of(root)).root)
    pairs, step = write_sources(dataset, videos), ROWS_PER_FILE // PER_VIDEO
    for number, start in enumerate(range(0, len(pairs), step)):
        uris, ids = np.repeat(pairs[start : start + step], PER_VIDEO, axis=0).T.astype(str)
        times = np.arange(len(ids)) % PER_VIDEO
        rows = {"source_uri": uris, "source_id": ids, "start_pts": times, "media_file": ["pruned"] * len(ids)}
        rows["clip_id"] = [hashlib.md5(f"{each} {k}".encode()).hexdigest() for each, k in zip(ids, times, strict=True)]
        rows |= {"duration_s": np.random.default_rng(number).uniform(2, 20, len(ids))}
        rows["fingerprint_model"] = ["fingerprint@1"] * len(ids)
        dataset.storage.write(f"clips/part-{number:05d}.parquet", parquet_bytes(conformed(pa.table(rows), CLIPS)))
    return str(root)


def random_matches(_: Any, __: Any, batches: Any, *___: Any) -> Iterator[np.ndarray]:
    random = np.random.default_rng(0)
    for batch in batches:
        ranks = batch.rank[batch.home & (batch.rank > 0)]
        found = np.zeros(len(ranks), MATCH)
        found["rank"], found["other"] = ranks, random.integers(0, ranks)
        found["cosine"] = np.where(random.random(len(ranks)) < 0.1, 1.0, 0.5)
        yield found


def merged(parts: list[str], output: Path, clips: int) -> None:
    """`merge` up to its decision."""

    def tables(run: Any, spec: Spec) -> None:
        with timed("merge: choosing the videos", clips):
            sources = merge._chosen_sources(run)
        with timed("merge: writing the tables", clips):
            merge._write_tables(run, sources, spec)
        del sources
        with ExitStack() as step:

            def search(*arguments: Any) -> Iterator[np.ndarray]:
                step.close()
                step.enter_context(timed("deduplication: joining the matches", clips))
                return random_matches(*arguments)

            step.enter_context(timed("deduplication: ranking the clips", clips))
            with patch.object(duplicates, "matches", search):
                complete = duplicates.near_duplicates_of(spec, run.dataset)
        before = run.dataset.storage.stamps("clips")
        with timed("compaction", clips):
            commit.compact(run.dataset, complete)
        now = run.dataset.storage.stamps("clips")
        print(f"  it rewrote {sum(before[name] != now[name] for name in now)} of {len(now)} files")

    with patch.object(merge, "_merge", tables):
        merge.merge(parts, str(output), merge.Options())


def segments(root: Path, count: int) -> None:
    dataset, spec = Dataset(open_output(spec_of(root)).root), spec_of(root)
    pairs = write_sources(dataset, range(count))
    for folder, suffix in (("clips", "parquet"), ("media", "tar")):
        (root / folder).mkdir()
        for source in pairs[:, 1].astype(str):
            (root / folder / f"part-{source}-0000.{suffix}").touch()
    with (
        patch.object(commit, "ROWS_PER_FILE", count // 10),
        patch("pipelines.job.closing._FEW_FILES", 0),  # compact first, as a large job does
        patch.object(_clip_files, "wide_tasks", lambda function, calls, local: deque(calls, maxlen=0)),
        patch("pipelines.catalog.dataset._schema_of", lambda *_: CLIPS),
        timed(f"compacting {count} segments", count, "segment"),
    ):
        closing.deduplicate(Job(spec, dataset, Progress(), lambda _: None))


def clusters(count: int) -> None:
    for dimensions in (128, 512):
        sample = np.random.default_rng(0).standard_normal((count * PER_CLUSTER, dimensions), np.float32)
        with timed(f"training {count} clusters of {dimensions} dimensions", count**2, "cluster squared"):
            centroids_in_groups(sample, count, 8)


def shards(root: Path, count: int) -> None:
    """A file of `clips/` gives 100 shards, as a real one does. Only the summary depends on the clips of a shard."""
    with patch.multiple(many_clips, ROWS_PER_FILE=100 * SHARD_CLIPS, MEDIA_ABOVE=-1):
        many_clips.write_dataset(root, count * SHARD_CLIPS)
    clips_of(root).decide({})
    with patch.object(shard_summary, "FROM_SHARDS", 0), timed(f"exporting {count} shards", count, "shard"):
        index = export(str(root), "default", shard_clips=SHARD_CLIPS)
    assert (len(index["shardlist"]), index["errors"]) == (count, 0)
    storage = Storage(root / "shards/default")
    (block, *_) = shard_summary.read_blocks(
        pq.ParquetFile(storage.path(shard_summary.NAME)), [*shard_summary.GROUPS, "motion"]
    )
    times = 1000 // SHARD_CLIPS
    groups = {name: coded._replace(codes=np.tile(coded.codes, times)) for name, coded in block.groups.items()}
    blocks = [replace(block, groups=groups, motion=np.tile(block.motion, times))] * 40
    with timed("the summary of shards of 1,000 clips", sum(len(each.motion) for each in blocks)):
        shard_summary.write_summary(storage, shard_summary.NAME, blocks)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("work", type=Path, help="a new folder, which is deleted afterwards")
    parser.add_argument("--clips", type=int, default=1_200_000)
    parser.add_argument("--segments", type=int, default=50_000, help="to compact")
    parser.add_argument("--clusters", type=int, default=1024, help="to train")
    parser.add_argument("--shards", type=int, default=1000, help="to export")
    options = parser.parse_args()
    work, videos = options.work, options.clips // PER_VIDEO
    work.mkdir(parents=True)
    try:
        with patch.object(tasks, "in_threads", timed_apart):
            parts = [write_part(work / f"part-{k}", range(k, videos, 2)) for k in range(2)]
            print(f"{options.clips} clips:")
            merged(parts, work / "all", options.clips)
            print("1 % more, for each clip of all:")
            merged([write_part(work / "more", range(videos, videos * 101 // 100))], work / "all", options.clips)
            segments(work / "segments", options.segments)
            clusters(options.clusters)
            shards(work / "shards", options.shards)
    finally:
        shutil.rmtree(work)


if __name__ == "__main__":
    main()
