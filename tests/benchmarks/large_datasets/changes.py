"""What the commands that change a large dataset cost: time, memory, and the bytes of its tables.

    python -m tests.benchmarks.large_datasets.changes DATASET VIDEO [--steps decide verify add remove join]

DATASET comes from `grown_dataset`, and is changed. Each step is one `clipmill` command, with its start-up. CPU time is
that of all its processes, and memory that of the largest. Bytes are fractions of the size of `clips/` and `sources/`:
all that the processes read, their own code included, and the table files that they replace or add.

`decide` is the job without new videos, which gives the dataset its decision and report. `add` curates VIDEO. `remove`
takes out a video of the first file that is the nearest to a clip of another video, and `remove-unnamed` one that is
not. `join` gives every clip a new column, and its peer `pyarrow` reads the same files in batches and writes them with
one more column. `export` writes the seed's clips for a trainer, and `shards` as shards; the grown ones have no media of
their own. `prune` deletes the media of one video. `score` gives the seed's clips one more score.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np
import psutil
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from tests.benchmarks.harness import new_parser, print_table, timed

USUAL_STEPS = ("decide", "verify", "add", "remove", "join", "pyarrow")
STEPS = (*USUAL_STEPS, "remove-unnamed", "marks", "export", "shards", "prune", "score", "merge")
GROWN = "/corpus/"  # how the URIs of the grown videos begin
ONLY_SEED = {"source_uri": {"not_matches": [f"{GROWN}*"]}}
CLIPMILL = Path(sys.executable).with_name("clipmill")
PLAIN_REWRITE = """
import sys, numpy as np, pyarrow as pa, pyarrow.parquet as pq
for path in sys.argv[2:]:
    file = pq.ParquetFile(path, pre_buffer=False)
    schema = file.schema_arrow.append(pa.field("plain", pa.float64()))
    flat = [field.name for field in schema if not pa.types.is_nested(field.type)]
    with pq.ParquetWriter(sys.argv[1], schema, compression="zstd", use_dictionary=flat) as writer:
        for batch in file.iter_batches(8192, use_threads=False):
            writer.write_batch(batch.append_column("plain", pa.array(np.random.rand(len(batch)))))
"""


def table_sizes(root):
    """The size of each table file, by what tells it from its replacement."""
    stats = [path.stat() for table in ("clips", "sources") for path in root.glob(f"{table}/*.parquet")]
    return {(stat.st_ino, stat.st_mtime_ns): stat.st_size for stat in stats}


def write_ratings(files, path):
    with pq.ParquetWriter(path, pa.schema({"clip_id": pa.string(), "rating": pa.float64()})) as writer:
        for file in files:
            clip_ids = pq.ParquetFile(file).read(["clip_id"])["clip_id"]
            writer.write_table(pa.table({"clip_id": clip_ids, "rating": np.random.rand(len(clip_ids))}))


def some_video(files, is_named):
    """The URI of a grown video of the first file. `is_named`: as the `nearest_clip` of another video's clip."""
    clips = pq.ParquetFile(files[0]).read(["clip_id", "source_uri"])
    named = set()
    for file in files:
        others = pq.ParquetFile(file).read(["nearest_clip", "source_uri"])
        uris = clips["source_uri"].take(pc.index_in(others["nearest_clip"], clips["clip_id"]))
        named.update(uris.filter(pc.not_equal(uris, others["source_uri"])).to_pylist())
    return next(uri for uri in clips["source_uri"].to_pylist() if uri.startswith(GROWN) and (uri in named) == is_named)


def decide(root, work, name, rules):
    (work / "rules.yaml").write_text(json.dumps({"rules": rules}))
    subprocess.run(
        [CLIPMILL, "decide", root, "--rules", work / "rules.yaml", "--name", name],
        check=True,
        stdout=subprocess.DEVNULL,
    )


def command_of(step, root, video, work):
    files = sorted(root.glob("clips/*.parquet"))
    match step:
        case "decide":
            return [CLIPMILL, "curate", "--add", "-o", root]
        case "add":
            return [CLIPMILL, "curate", video, "--add", "-o", root]
        case "remove" | "remove-unnamed":
            return [CLIPMILL, "remove", root, some_video(files, is_named=step == "remove"), "--yes"]
        case "join":
            write_ratings(files, work / "ratings.parquet")
            return [CLIPMILL, "join", root, work / "ratings.parquet"]
        case "pyarrow":
            return [sys.executable, "-c", PLAIN_REWRITE, work / "plain.parquet", *files]
        case "export" | "shards":
            decide(root, work, "seed", ONLY_SEED)
            for_trainer = ["--for", "folder", "--caption", "none", "--trigger", "seed", "-o", work / "export"]
            return [CLIPMILL, "export", root, "--decision", "seed", *(for_trainer if step == "export" else [])]
        case "prune":
            decide(root, work, "most", {"source_uri": {"not_in": [some_video(files, is_named=False)]}})
            return [CLIPMILL, "prune", root, "most", "--yes"]
        case "score":
            decide(root, work, "seed", ONLY_SEED)
            return [CLIPMILL, "score", root, "--decision", "seed", "--set", "models.roles.speech=silero_vad"]
        case "merge":
            return [CLIPMILL, "merge", root, "-o", work / "merged"]
    return [CLIPMILL, step, root]


def measure(step, root, video):
    with tempfile.TemporaryDirectory(dir=root.parent) as work:
        command = command_of(step, root, video, Path(work))
        before, read_before = table_sizes(root), psutil.Process().io_counters().read_chars
        with timed() as cost:
            process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
            _, process.returncode, usage = os.wait4(process.pid, 0)
    if process.returncode:
        raise SystemExit(f"{step} failed")
    read = psutil.Process().io_counters().read_chars - read_before  # Linux adds those of finished children
    written = sum(size for file, size in table_sizes(root).items() if file not in before)
    fractions = (f"{100 * size / sum(before.values()):.1f} %" for size in (read, written))
    return step, f"{cost.wall_s:.0f}", f"{cost.cpu_s:.0f}", f"{usage.ru_maxrss / 2**20:.2f}", *fractions


def main():
    parser = new_parser(__doc__)
    parser.add_argument("dataset", type=Path)
    parser.add_argument("video", type=Path)
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=USUAL_STEPS)
    options = parser.parse_args()
    rows = (measure(step, options.dataset, options.video) for step in options.steps)
    print_table(["Step", "Seconds", "CPU seconds", "Peak GiB", "Read", "Written"], rows)


if __name__ == "__main__":
    main()
