"""How long a huge dataset takes to become usable, beside a tenth of it: the trainer, and more shards.

    python -m tests.benchmarks.large_datasets.first_use trainer --clips 100000000
    python -m tests.benchmarks.large_datasets.first_use shards --clips 200000

trainer: from the start of Python to the first decoded batch. The shards are links to 256 indexes of one real tar.
shards: an export with the layout `append`, and the same after 1 % more clips in a new file.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa

from tests.benchmarks.harness import new_parser, peak_gib, timed

SHARD_CLIPS = 1000
Figures = dict[str, float]


def write_shards(folder: Path, clips: int) -> None:
    """A folder of shards with its summary. Lengths, sizes and labels vary as the indexes say, not in the videos."""
    from curation.dataset import shard_summary
    from curation.storage.storage import Storage
    from model.data.shards import open_shard, write_index
    from tests.model.training.training_shards import clip, write_shard

    _, *sample = clip(0)
    (real := folder / "real").mkdir()
    shard = open_shard(str(write_shard(real / "0.tar", [(f"{n:032x}", *sample) for n in range(SHARD_CLIPS)])))
    random, tables = np.random.default_rng(0), []
    for number in range(shard_summary.BLOCK_SHARDS):
        table, is_cropped = shard.table, random.random(SHARD_CLIPS) < 0.15
        varied = {
            "frames": random.integers(10, 600, SHARD_CLIPS),
            "rate_fps": random.choice([23.976, 24, 25, 29.97, 30, 60], SHARD_CLIPS),
            "width": random.choice([720, 1280, 1920], SHARD_CLIPS) - is_cropped * random.integers(0, 200, SHARD_CLIPS),
            "height": random.choice([720, 1080], SHARD_CLIPS) - is_cropped * random.integers(0, 200, SHARD_CLIPS),
            "motion": random.gamma(1.2, 0.4, SHARD_CLIPS),
            "camera": random.choice(["static", "horizontal", "zooming", "complex"], SHARD_CLIPS),
        }
        for name, values in varied.items():
            field = table.field(name)
            table = table.set_column(table.schema.get_field_index(name), field, pa.array(values).cast(field.type))
        tables.append(table)
        write_index(replace(shard, url=f"{real}/{number}.tar", table=table))
    names = [f"{number:06d}.tar" for number in range(clips // SHARD_CLIPS)]
    for number, name in enumerate(names):
        (folder / name).symlink_to("real/0.tar")
        (folder / name).with_suffix(".samples.parquet").symlink_to(f"real/{number % len(tables)}.samples.parquet")
    block = shard_summary.summarize(names[:1] * len(tables), [shard.size] * len(tables), tables)

    def blocks() -> Iterator[shard_summary.Block]:
        for start in range(0, len(names), len(tables)):
            some = names[start : start + len(tables)]
            part = block.only(np.arange(len(tables)) < len(some))
            yield replace(part, shards=part.shards.set_column(0, "name", [some]))

    shard_summary.write_summary(Storage(folder), shard_summary.NAME, blocks())


def first_batch(folder: str) -> Figures:
    """What `clipmill train` does with its data before the first step."""
    import model.training.run  # noqa: F401
    from model.data.loader import load_batches
    from model.families.svd.encode import motion_map
    from model.training.run_file.config import DataConfig, StageConfig
    from model.training.stage_data.samples import stage_data

    imported_s = time.process_time()
    shape = {"frames": 8, "height": 32, "width": 48, "aspect_buckets": True}
    stage = StageConfig(name="a", task="text_to_video", global_batch=8, **shape)
    data = stage_data(DataConfig(shards=(folder,)), stage, seed=0, size_multiple=8)
    motion_map(data, None)
    assert len(next(load_batches(data.dataset, first_step=0, last_step=1, micro_batch=8))) == 8
    cpu_s = time.process_time()
    return {"CPU s": cpu_s, "CPU s after imports": cpu_s - imported_s, "GiB": peak_gib()}


def trainer(clips: int) -> Figures:
    with tempfile.TemporaryDirectory() as folder:
        write_shards(Path(folder), clips)
        child = [sys.executable, "-m", __spec__.name, "first-batch", folder]
        with timed() as cost:
            figures = json.loads(subprocess.run(child, check=True, stdout=subprocess.PIPE).stdout)
        return {"s": cost.wall_s} | figures


def shards(clips: int) -> None:
    """A hundred files, and then one more. Every clip is the same 2 kB, so a real export spends more on new clips."""
    import pyarrow.parquet as pq

    from curation.dataset.segment import parquet_bytes
    from pipelines.api.clips import clips_of
    from pipelines.export.shards.write import export
    from tests.benchmarks.large_datasets import many_clips

    with tempfile.TemporaryDirectory() as folder:
        root, rows = Path(folder), clips // 100
        many_clips.ROWS_PER_FILE, many_clips.MEDIA_ABOVE = rows, -1
        many_clips.write_dataset(root, 101 * rows)
        last = root / "clips/part-00100.parquet"
        later = pq.read_table(last)
        last.unlink()
        spent = []
        for _ in range(2):
            clips_of(folder).decide({"motion.coarse": {"min": 0.0}})
            with timed() as cost:
                index = export(folder, "default", layout="append")
            spent.append(cost.cpu_s)
            print(f"{index['clips']} clips in {len(index['shardlist'])} shards: {spent[-1]:.2f} CPU s")
            last.write_bytes(parquet_bytes(later))
        print(f"1 % more clips take {100 * spent[1] / spent[0]:.1f} % of the CPU time; peak {peak_gib():.2f} GiB")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("what", choices=["trainer", "shards", "first-batch"])
    parser.add_argument("folders", nargs="*", type=Path)
    parser.add_argument("--clips", type=int)
    args = parser.parse_args()
    if args.what == "first-batch":
        print(json.dumps(first_batch(str(args.folders[0]))))
    elif args.what == "shards":
        shards(args.clips or 200_000)
    else:
        clips = args.clips or 100_000_000
        sizes = [clips // 10, clips]
        smaller, larger = map(trainer, sizes)
        print(f"{sizes[0]} and {sizes[1]}, at load {os.getloadavg()[0]:.1f}")
        for name in smaller:
            print(f"{name:20} {smaller[name]:7.2f} {larger[name]:7.2f}   x {larger[name] / smaller[name]:.2f}")


if __name__ == "__main__":
    main()
