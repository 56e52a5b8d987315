"""What many inputs cost the driver: to start, to resume, and as the top coordinator.

    python -m tests.benchmarks.clusters.many_sources --sources 10000000
    python -m tests.benchmarks.clusters.many_sources --sources 300000 --coordinators 2

For a CSV and a Parquet list: `prepare` (the list is read), the survey (what is done is left out) and the committer, for
a new job and for one of which nine tenths are done, then all sources are handed out. Nothing is decoded: the sources
need not exist. Each case runs in a process of its own; seconds are CPU time, and the peak of its memory includes
Python and its libraries.

With --coordinators: a job on a real Ray, from reading the list to the last commit, beside a tenth of its size. The
coordinators are real, but answer for their workers at once, so that two cores give thousands of sources a second.
"""

import multiprocessing
import tempfile
import time
from collections.abc import Iterator
from multiprocessing.queues import SimpleQueue
from pathlib import Path
from unittest.mock import patch

import pyarrow as pa
import pyarrow.parquet as pq

from curation.cluster.connection import cluster
from curation.dataset.schema import SOURCES
from pipelines.catalog.dataset import Dataset
from pipelines.inputs import sources as inputs
from pipelines.inputs.survey import survey
from pipelines.job._inputs import pending_work
from pipelines.job.curate import _curate_sources, prepare
from pipelines.job.execution.workplace import Workplace
from pipelines.job.output import open_output
from pipelines.job.status.live import Progress, describe, told
from pipelines.spec import Spec, parse_spec
from pipelines.store.commit import ROWS_PER_FILE, Committer
from tests.benchmarks.clusters.instant import Instant
from tests.benchmarks.harness import new_parser, peak_gib


def uris(number: int) -> Iterator[list[str]]:
    """The sources, a chunk at a time, in an order that is not theirs. Their scheme leads to no host."""
    for start in range(0, number, ROWS_PER_FILE):
        ids = range(start, min(number, start + ROWS_PER_FILE))
        yield [f"memory://films/{k * 7919 % 10007:05d}/video-{k:09d}-{k * 2654435761 % 2**32:08x}.mp4" for k in ids]


def write_lists(folder: Path, number: int) -> dict[str, Path]:
    """The same list in both formats, by name of the format."""
    lists = {"csv": folder / "list.csv", "parquet": folder / "list.parquet"}
    with lists["csv"].open("w") as text, pq.ParquetWriter(lists["parquet"], pa.schema([("uri", "string")])) as table:
        text.write("uri\n")
        for some in uris(number):
            text.writelines(f"{uri}\n" for uri in some)
            table.write_table(pa.table({"uri": some}))
    return lists


def write_done(folder: Path, number: int) -> None:
    """The rows of a dataset whose first nine tenths are done."""
    (folder / "sources").mkdir()
    for part, some in enumerate(uris(number * 9 // 10)):
        rows = {"source_uri": some, "source_id": [f"{part:016x}{k:016x}" for k in range(len(some))]}
        rows |= {"status": ["ok"] * len(some), "size_bytes": [10**7] * len(some), "clips": [5] * len(some)}
        table = pa.table([pa.array(rows[f.name], f.type) if f.name in rows else pa.nulls(len(some), f.type)
                          for f in SOURCES], SOURCES)  # fmt: skip
        pq.write_table(table, folder / "sources" / f"part-{part:05d}.parquet")


def prepare_as_long_list(spec: Spec):
    """The files of a short list would each be asked for their size."""
    with patch.object(inputs, "LONG_LIST", 0):
        return Dataset(open_output(spec).root), prepare(spec)


def work(path: Path, out: Path, answers: SimpleQueue[str]) -> None:
    """One case; says what it took."""
    times, began = {}, time.process_time()

    def lap(name: str) -> None:
        nonlocal began
        times[name], began = time.process_time() - began, time.process_time()

    spec = parse_spec(
        {"input": {"uris": [str(path)]}, "output": str(out), "decision": {"preset": "none"}, "scores": {"text": "off"}},
        "benchmark",
    )
    dataset, named = prepare_as_long_list(spec)
    lap("list")
    found = survey(named, dataset)
    lap("survey")
    Committer(dataset)
    lap("committer")
    todo = found.todo()
    next(todo)
    started = sum(times.values()) + time.process_time() - began
    assert sum(1 for _ in todo) == found.pending - 1
    lap("todo")
    peak = 1024 * peak_gib()
    parts = ", ".join(f"{name} {seconds:.1f}" for name, seconds in times.items())
    answers.put(f"{found.pending} of {found.sources} pending: starts after {started:.1f} s ({parts}), {peak:.0f} MiB")


def coordinate(folder: Path, sources: int, coordinators: int) -> None:
    """Print the CPU time of this process, all of its threads, for each source."""
    path = write_lists(folder, sources)["parquet"]
    spec = parse_spec(
        {"input": {"uris": [str(path)]}, "output": f"{folder}/out", "scores": {"text": "off"}}, "benchmark"
    )
    began, wall = time.process_time(), time.monotonic()
    dataset, named = prepare_as_long_list(spec)
    work = pending_work(spec, named, dataset, lambda _: None)
    listing, progress = time.process_time() - began, Progress(sources=sources, later=sources)
    with (
        patch.object(Workplace, "shares", lambda *_: [Instant] * coordinators),
        told(dataset.storage, lambda ended: describe(progress, ended)),
        Workplace(spec, None, dataset, progress) as place,
    ):
        _curate_sources(spec, dataset, work, place, progress, lambda _: None)
    spent, wall = time.process_time() - began, time.monotonic() - wall
    assert progress.sources_done == len(dataset.committed_ids()) == sources
    each, listed = (1000 * seconds / sources for seconds in (spent, listing))
    print(f"{sources} sources in {wall:.0f} s: {each:.4f} ms each, of that {listed:.4f} for listing and survey")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--sources", type=int, default=10_000_000)
    parser.add_argument("--coordinators", type=int)
    options = parser.parse_args()
    if options.coordinators:
        with cluster("local"):
            for sources in (options.sources // 10, options.sources):
                with tempfile.TemporaryDirectory(prefix="clipmill-") as name:
                    coordinate(Path(name), sources, options.coordinators)
        return
    context = multiprocessing.get_context("spawn")
    with tempfile.TemporaryDirectory(prefix="clipmill-") as name:
        lists = write_lists(Path(name), options.sources)
        for kind, path in lists.items():
            for state in ("new", "resumed"):
                out = Path(name) / f"{kind}-{state}"
                out.mkdir()
                if state == "resumed":
                    spec = parse_spec({"input": {"uris": [str(path)]}, "scores": {"text": "off"}}, "benchmark")
                    (out / "job.yaml").write_text(spec.as_yaml())
                    write_done(out, options.sources)
                answers = context.SimpleQueue()
                process = context.Process(target=work, args=(path, out, answers))
                process.start()
                process.join()
                print(f"{kind}, {state}: {answers.get() if process.exitcode == 0 else 'failed'}", flush=True)


if __name__ == "__main__":
    main()
