"""Searching a large dataset: building the index, its size, and the time and recall of queries.

    python -m tests.benchmarks.similarity.find [--clips 1000000] [--size 512] [--dataset GROWN] [--queries 10]

It writes clips with embeddings of `--size` numbers in 2,000 clusters, and with a short caption each. A million need
3 GB of disk. With `--dataset`, such as one of `grown_dataset`, it searches that one, and stores the index there.
Recall is the fraction of the exact search's first 20 clips that are found; `search_recall` measures it on real frames.
"""

import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.schema import CLIPS, SOURCES
from curation.dataset.segment import parquet_bytes
from curation.weights.registry import choose, name_of
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.search.find import Finder, Question, told
from pipelines.search.index import FOLDER, update_index
from pipelines.store.commit import ROWS_PER_FILE
from tests.benchmarks import harness

SIZE, CLUSTERS, NEAREST = 512, 2000, 20
IN_BROWSE = 1000  # clips that a page asks for
SUBJECTS = ["dog", "cat", "car", "tree", "boat", "man", "woman", "child"]
PLACES = ["street", "beach", "river", "mountain", "train", "harbour", "field", "kitchen"]


def write_dataset(root: Path, clips: int, size: int = SIZE) -> None:
    """`clips` clips of as many sources as there are files."""
    rng = np.random.default_rng(0)
    model = name_of(choose("offline")["similarity"])
    centres = rng.standard_normal((CLUSTERS, size), np.float32)
    for folder in ("clips", "sources"):
        (root / folder).mkdir(parents=True)
    for part, start in enumerate(range(0, clips, ROWS_PER_FILE)):
        n = min(ROWS_PER_FILE, clips - start)
        frames = centres[rng.integers(0, CLUSTERS, n)] + 0.7 * rng.standard_normal((n, size), np.float32)
        frames /= np.linalg.norm(frames, axis=1, keepdims=True)
        numbers = np.repeat(frames[:, None], 3, axis=1).astype(np.float16).ravel()
        subject, place = rng.integers(0, 8, (2, n))
        columns: dict[str, Any] = {
            "clip_id": [f"{number:032x}" for number in range(start, start + n)],
            "source_id": np.full(n, str(part)),
            "source_uri": np.full(n, f"film-{part}.mp4"),
            "start_s": np.arange(n) * 5.0,
            "duration_s": np.full(n, 5.0),
            "embedding": pa.ListArray.from_arrays(np.arange(n + 1, dtype=np.int32) * 3 * size, pa.array(numbers)),
            "embedding_model": np.full(n, model),
            "caption_short": [f"A {SUBJECTS[a]} near a {PLACES[b]}." for a, b in zip(subject, place, strict=True)],
        }
        schema = pa.schema([CLIPS.field(name) for name in columns], CLIPS.metadata)
        (root / f"clips/part-{part:05d}.parquet").write_bytes(parquet_bytes(pa.table(columns, schema)))
    source = pa.Table.from_pylist([{"source_uri": "film", "status": "ok"}], SOURCES)
    pq.write_table(source, root / "sources/part-00000.parquet")
    (root / "job.yaml").write_text("models: {profile: offline}")


def timed(name: str, work: Callable[[], Any]) -> Any:
    with harness.timed() as cost:
        found = work()
    print(f"{name:42} {cost.wall_s:8.3f} s {cost.cpu_s:8.3f} s of CPU time", flush=True)
    return found


def main() -> None:
    parser = harness.new_parser(__doc__)
    parser.add_argument("--clips", type=int, default=1_000_000)
    parser.add_argument("--size", type=int, default=SIZE, help="with another than the default, no words are asked")
    parser.add_argument("--dataset", help="a path or URL; no clips are written then")
    parser.add_argument("--queries", type=int, default=10, help="of each kind")
    parser.add_argument("--exact", type=int, default=2, help="how many of them are also searched exactly, for recall")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        if not arguments.dataset:
            timed("write the dataset", lambda: write_dataset(Path(folder), arguments.clips, arguments.size))
        measure(Dataset(arguments.dataset or folder), arguments.queries, arguments.exact, arguments.size == SIZE)


def measure(dataset: Dataset, queries: int, exact: int, with_words: bool) -> None:
    timed("update the index", lambda: update_index(dataset))
    timed("and again, without a change", lambda: update_index(dataset))
    print(f"peak memory {harness.peak_gib():.2f} GiB")
    scores = timed("open the clips", lambda: Snapshot(dataset, Edits(dataset)))
    size = sum(dataset.storage.size(f"{FOLDER}/{name}") for name in dataset.storage.list(FOLDER))
    print(f"{scores.clips} clips; the index has {size / scores.clips:.1f} bytes a clip")
    finder = Finder(dataset, scores, print)
    timed("open the index", finder.prepare)
    rng = np.random.default_rng(0)
    ids = [row["clip_id"] for row in told(scores, rng.integers(0, scores.clips, queries).tolist())]
    hundredth = ClipSet.of(rng.random(scores.clips) < 0.01)
    by_clips = [Question(like=[each]) for each in ids]
    by_words = [Question(f"a {rng.choice(SUBJECTS)} near a {place}") for place in rng.choice(PLACES, queries)]
    if with_words:
        timed("load the model", lambda: finder.prepare(by_words[0]))
        compare("by words", finder, by_words, None, exact)
        compare("by words, among a hundredth", finder, by_words, hundredth, exact)
    compare("by a clip", finder, by_clips, None, 0 if with_words else exact)
    print(f"peak memory {harness.peak_gib():.2f} GiB")
    timed("in captions", lambda: finder.find(Question(by_words[0].words, captions=True), NEAREST))
    command = [sys.executable, "-m", "pipelines.commands.main", "find", str(dataset), "--like", ids[0]]
    timed("clipmill find --like", lambda: subprocess.run(command, capture_output=True, check=True))


def compare(name: str, finder: Finder, questions: Sequence[Question], within: ClipSet | None, exact: int) -> None:
    """Print the median time of these queries, and the recall of the first `exact`."""
    costs, found = [], []
    for question in questions:
        with harness.timed() as cost:
            found.append(finder.find(question, IN_BROWSE, within).places[:NEAREST])
        costs.append(cost)
    wall_s, cpu_s = median(each.wall_s for each in costs), median(each.cpu_s for each in costs)
    print(f"{name:42} {wall_s:8.3f} s {cpu_s:8.3f} s of CPU time", flush=True)
    for question, places in zip(questions[:exact], found, strict=False):
        right = timed("  exactly", partial(finder.find, question, NEAREST, within, exact=True))
        print(f"  recall {np.isin(right.places, places).mean():.2f}")


if __name__ == "__main__":
    main()
