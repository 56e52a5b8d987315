"""Time, memory and recall of deduplication on many clips, and after 1 % more.

    python -m tests.benchmarks.similarity.duplicates WORK --clips 1000000 make search check
    python -m tests.benchmarks.similarity.duplicates WORK --clips 100000 make search check grow
    python -m tests.benchmarks.similarity.duplicates WORK --clips 100000 signatures

The vectors are synthetic. Embeddings have 512 dimensions with a decaying spectrum, a common direction (unrelated clips
have a cosine of about 0.5) and topics of very unequal sizes. A tenth of the clips are copies of another, at a cosine
between 0.93 and 1. Fingerprints are random and never match. `check` compares a sample with the exact search. Run each
step by itself to get its own peak memory; `search` includes reading the Parquet files, but not writing them back.

`signatures` makes and searches a dataset without embeddings. Its videos are noise with a decaying spectrum, and every
tenth is the one before it: mirrored, cropped by a tenth, or without its first tenth.
"""

import hashlib
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.schema import SOURCES, conformed
from curation.dataset.segment import parquet_bytes
from curation.scorers.duplicates import signature
from curation.scorers.duplicates.groups import SIZE
from pipelines.catalog.dataset import Dataset
from pipelines.store.commit import ROWS_PER_FILE, compact
from pipelines.store.duplicates import _find
from tests.benchmarks.harness import new_parser, peak_gib, timed

DIMENSIONS, THRESHOLD, PER_SOURCE = 512, 0.93, 10
COPY_EVERY = 10
SPECTRUM = (np.arange(1, DIMENSIONS + 1) ** -0.35).astype(np.float32)


def unit(vectors: np.ndarray) -> np.ndarray:
    return vectors / np.linalg.norm(vectors, axis=-1, keepdims=True)


def noise(random: np.random.Generator, count: int) -> np.ndarray:
    return unit(random.standard_normal((count, DIMENSIONS), np.float32) * SPECTRUM)


def embeddings(count: int) -> np.ndarray:
    random, found = np.random.default_rng(0), np.empty((count, DIMENSIONS), np.float16)
    common, topics = noise(random, 1), noise(random, 20_000)
    weights = 1 / np.arange(10, len(topics) + 10)
    for start in range(0, count, 10_000):
        size = min(10_000, count - start)
        topic = topics[random.choice(len(topics), size, p=weights / weights.sum())]
        found[start : start + size] = unit(0.71 * common + 0.45 * topic + 0.55 * noise(random, size))
    for copies in np.array_split(random.choice(count, count // 10, replace=False), 20):
        original, away = found[random.integers(0, count, len(copies))].astype(np.float32), noise(random, len(copies))
        away = unit(away - original * (away * original).sum(axis=1, keepdims=True))
        cosine = random.uniform(THRESHOLD, 1, (len(copies), 1))
        found[copies] = cosine * original + np.sqrt(1 - cosine**2) * away
    return found


def lists(values: np.ndarray) -> pa.Array:
    return pa.ListArray.from_arrays(np.arange(len(values) + 1) * values.shape[1], values.astype(np.float16).ravel())


def clip_ids(rows: range) -> list[str]:
    return [hashlib.md5(str(row).encode()).hexdigest() for row in rows]


def embedding_columns(vectors: np.ndarray, rows: range, random: np.random.Generator) -> dict:
    """The three frames of a clip differ, so that they compress no better."""
    mean = vectors[rows.start : rows.stop].astype(np.float32)
    step = 0.2 * np.roll(mean, 1, axis=0)
    frames = np.hstack([each.astype(np.float16) for each in (mean - step, mean, mean + step)])
    return {"embedding": lists(frames), "embedding_model": ["clip_vit_b32"] * len(rows)}


def signature_columns(rows: range, random: np.random.Generator) -> dict:
    times, side = signature._TIMES, signature._SIDE
    slow, coarse = 1 / (1 + np.arange(times)) ** 1.5, 1 / (1 + np.hypot(*np.indices((side, side)))) ** 1.5
    videos = random.standard_normal((len(rows), times, side, side), np.float32)
    videos *= 50 * slow[:, None, None] * coarse
    durations_s = random.uniform(2, 20, len(rows))
    (crop,) = signature._parts(np.array([0.05]), np.array([0.95]), side, side)
    (trim,) = signature._parts(np.array([0.1]), np.array([1.0]), times, times)
    changes = (
        lambda video: (video * signature._MIRROR, 1),
        lambda video: (crop @ video @ crop.T, 1),
        lambda video: (np.tensordot(trim, video, 1), 0.9),
    )
    for copy in range(1, len(rows), COPY_EVERY):
        videos[copy], length = changes[copy % len(changes)](videos[copy - 1])
        durations_s[copy] = length * durations_s[copy - 1]
    keys = np.stack([signature._key(video) for video in videos])
    values = lists(np.column_stack([keys, durations_s, videos.reshape(len(rows), -1)]))
    return {"copy_signature": values, "copy_signature_model": ["copy_signature@1"] * len(rows), "shot": list(rows)}


def write(dataset: Dataset, compared: Callable[..., dict], rows: range, first_part: int) -> None:
    """Only the columns that deduplication reads."""
    for part, start in enumerate(range(rows.start, rows.stop, ROWS_PER_FILE), first_part):
        path, some = (
            dataset.storage.local(f"clips/part-{part:05d}.parquet"),
            range(start, min(rows.stop, start + ROWS_PER_FILE)),
        )
        random = np.random.default_rng(part)
        columns = {"clip_id": clip_ids(some), "source_id": [f"{row // PER_SOURCE:032x}" for row in some]}
        columns |= {"start_pts": list(some), "media_file": ["pruned"] * len(some)}
        columns |= {"duration_s": random.uniform(2, 20, len(some))} | compared(some, random)
        columns |= {"fingerprint": lists(unit(random.standard_normal((len(some), SIZE), np.float32)))}
        columns |= {"fingerprint_model": ["fingerprint@1"] * len(some)}
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(parquet_bytes(pa.table(columns, metadata=SOURCES.metadata)))
    ids = [f"{source:032x}" for source in range(rows.stop // PER_SOURCE)]
    clips = np.full(len(ids), PER_SOURCE, np.int32)
    sources = pa.table({"source_id": ids, "source_uri": ids, "status": ["ok"] * len(ids), "clips": clips})
    dataset.storage.write("sources/part-00000.parquet", parquet_bytes(conformed(sources, SOURCES)))


def search(dataset: Dataset, work: Path) -> None:
    began, steps = time.process_time(), {}
    with timed() as cost:
        complete = _find(dataset, True, lambda step, *_: steps.update({step: round(time.process_time() - began)}))
    print(f"{cost.cpu_s:.0f} s of CPU time, {cost.wall_s:.0f} s by the clock, peak {peak_gib():.2f} GiB")
    print("steps done after", steps)
    compact(dataset, complete)
    found = dataset.clips(["clip_id", "nearest_clip", "duration_s"])
    found = found.append_column("length", pc.round(found["duration_s"], 1))
    pq.write_table(found.sort_by([("length", "descending"), ("clip_id", "ascending")]), work / "found.parquet")


def check(work: Path, first_new: int = 0) -> None:
    """Of sampled clips that the exact search finds a duplicate for, how many got the same clip."""
    found, vectors = pq.read_table(work / "found.parquet"), np.load(work / "vectors.npy", mmap_mode="r")
    rank = np.asarray(pc.index_in(pa.array(clip_ids(range(len(found)))), found["clip_id"]))
    size = min(len(found) - first_new, 12_000)
    sample = first_new + np.sort(np.random.default_rng(1).choice(len(found) - first_new, size, replace=False))
    queries, best, other = vectors[sample].astype(np.float32), np.full(size, THRESHOLD), np.full(size, -1)
    for start in range(0, len(found), 4096):
        ranks = rank[start : start + 4096]
        cosines = queries @ vectors[start : start + len(ranks)].astype(np.float32).T
        for row, column in zip(*np.nonzero(cosines >= THRESHOLD), strict=True):
            if ranks[column] < rank[sample[row]] and cosines[row, column] >= best[row]:
                best[row], other[row] = cosines[row, column], ranks[column]
    theirs = found["clip_id"].take(other[other >= 0])
    same = pc.sum(pc.equal(found["nearest_clip"].take(rank[sample[other >= 0]]), theirs)).as_py()
    print(f"{same} of the exact search's {len(theirs)} pairs ({same / len(theirs):.1%}), in a sample of {size} clips")


def check_signatures(dataset: Dataset, clips: int) -> None:
    found = dataset.clips(["clip_id", "nearest_clip", "nearest_match"]).filter(pc.field("nearest_match") == "copy")
    pairs = {
        frozenset(pair) for pair in zip(*(found[name].to_pylist() for name in found.column_names[:2]), strict=True)
    }
    rows = (row for row in range(clips) if row % ROWS_PER_FILE % COPY_EVERY == 1)
    made = {frozenset(clip_ids(range(row - 1, row + 1))) for row in rows}
    print(f"{len(pairs & made)} of {len(made)} copies ({len(pairs & made) / len(made):.1%}), {len(pairs - made)} false")


def grow(dataset: Dataset, work: Path, clips: int) -> None:
    parts = dataset.part_files("clips")
    vectors = np.load(work / "vectors.npy", mmap_mode="r")
    write(dataset, partial(embedding_columns, vectors), range(clips, clips * 101 // 100), len(parts))
    search(dataset, work)
    check(work, clips)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("work", type=Path)
    parser.add_argument("steps", nargs="+", choices=["make", "search", "check", "grow", "signatures"])
    parser.add_argument("--clips", type=int, default=1_000_000)
    options = parser.parse_args()
    work, dataset = options.work, Dataset(options.work / "dataset")
    if "make" in options.steps:
        work.mkdir(parents=True, exist_ok=True)
        np.save(work / "vectors.npy", vectors := embeddings(options.clips * 101 // 100))
        write(dataset, partial(embedding_columns, vectors), range(options.clips), 0)
    if "search" in options.steps:
        search(dataset, work)
    if "check" in options.steps:
        check(work)
    if "grow" in options.steps:
        grow(dataset, work, options.clips)
    if "signatures" in options.steps:
        work.mkdir(parents=True, exist_ok=True)
        write(dataset, signature_columns, range(options.clips), 0)
        search(dataset, work)
        check_signatures(dataset, options.clips)


if __name__ == "__main__":
    main()
