"""Finding clips in a large dataset: how long the first question takes, which reads the embeddings, and those after it.

    python -m tests.benchmarks.find [--clips 1000000] [--size 384] [--folder KEPT]

Writes clips with embeddings of `--size` numbers in 2,000 clusters, and with a short caption each; with `--folder`
they are kept for the next run. Beside the seconds stand those of CPU time, which other work on the machine hardly
lengthens. Recall is the share of the 20 nearest clips, by the embeddings as they are stored, that are found. A million
clips need 2 GB of disk. Last, a concept is scored from ten examples.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.schema import CLIPS, SOURCES
from curation.dataset.segment import parquet_bytes
from curation.scorers.embedding.conse import ConseSimilarity
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.queries.snapshot import Snapshot
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.search import vectors
from pipelines.catalog.search.examples import set_answers
from pipelines.catalog.search.find import Finder, Question, told
from pipelines.job.spec import parse_spec
from pipelines.job.store.commit import ROWS_PER_FILE
from pipelines.job.store.concepts import update_concepts
from tests.benchmarks import harness

SIZE, CLUSTERS, NEAREST = 384, 2000, 20
SUBJECTS = ["dog", "cat", "car", "tree", "boat", "man", "woman", "child"]
PLACES = ["street", "beach", "river", "mountain", "train", "harbour", "field", "kitchen"]


def write_dataset(root: Path, clips: int, size: int = SIZE) -> None:
    """`clips` clips of as many sources as there are files."""
    rng = np.random.default_rng(0)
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
            "embedding_model": np.full(n, ConseSimilarity.name),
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
    parser.add_argument("--folder", type=Path, help="where the clips are kept for the next run")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        os.environ["XDG_CACHE_HOME"] = f"{folder}/cache"
        root = (arguments.folder or Path(folder)) / f"films-{arguments.clips}-{arguments.size}"
        if not (root / "job.yaml").exists():
            timed("write the dataset", lambda: write_dataset(root, arguments.clips, arguments.size))
        measure(root, arguments.clips, ["a dog near the river", "boat"] if arguments.size == SIZE else [])
        for path in (Path(folder) / "cache").rglob("*.npy"):
            print(f"kept vectors: {path.stat().st_size / 1e6:.0f} MB")


def measure(root: Path, clips: int, phrases: list[str]) -> None:
    dataset, examples = Dataset(root), [f"{number:032x}" for number in range(0, clips, clips // 10)]
    table = timed("open it", lambda: Snapshot(dataset).read_table())
    finder = Finder(dataset, table, print)
    timed("first question: embeddings are read", lambda: finder.find(Question(like=examples[:1]), NEAREST))
    print(f"peak memory {harness.peak_gib():.2f} GiB")
    again = timed("open it again", lambda: Finder(dataset, Snapshot(dataset).read_table(), print))
    for words in phrases:
        timed(f"by words: {words}", lambda words=words: again.find(Question(words), NEAREST))
    for example in examples[:3]:
        found = timed("by a clip", lambda example=example: again.find(Question(like=[example]), NEAREST))
    timed("what is said of the clips found", lambda: told(table, found.places))
    for words in phrases:
        timed(f"in captions: {words}", lambda words=words: again.find(Question(words, captions=True), NEAREST))
    command = [sys.executable, "-m", "pipelines.commands.main", "find", str(root)]
    for asked in (*([words] for words in phrases[:1]), ["--like", examples[1]]):
        timed(f"clipmill find {asked[0]}", lambda asked=asked: subprocess.run([*command, *asked], capture_output=True))
    print(f"recall {_recall(table, again, examples):.3f}")
    job = {"input": {"uris": ["films"]}, "output": str(root), "models": {"roles": {"similarity": "conse"}}}
    spec = parse_spec(job | {"concepts": {"wanted": {}}}, "job")
    set_answers(Edits(dataset), "wanted", {example: number % 2 == 0 for number, example in enumerate(examples)})
    timed("a concept: its column is written", lambda: update_concepts(spec, dataset, cache=True))
    set_answers(Edits(dataset), "wanted", {examples[0]: False})
    timed("and again after an answer", lambda: update_concepts(spec, dataset, cache=True))


def _recall(clips: vectors.Clips, finder: Finder, examples: list[str]) -> float:
    found = [set(finder.find(Question(like=[each], by_cosine=True), NEAREST).places) for each in examples]
    wanted = np.stack([finder._vectors().vector(int(each, 16)) for each in examples])
    best: list[list[tuple[float, int]]] = [[] for _ in examples]
    pieces: Iterator[tuple[np.ndarray, np.ndarray]] = vectors.vectors_of(clips, ConseSimilarity.name)
    for places, some in pieces:
        for k, likeness in enumerate(wanted @ some.T):
            near = np.argpartition(-likeness, NEAREST)[:NEAREST]
            best[k] = sorted([*best[k], *zip(likeness[near].tolist(), places[near].tolist(), strict=True)])[-NEAREST:]
    hits = [len(mine & {place for _, place in right}) for mine, right in zip(found, best, strict=True)]
    return sum(hits) / (NEAREST * len(examples))


if __name__ == "__main__":
    main()
