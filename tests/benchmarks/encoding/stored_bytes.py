"""What a dataset stores, and what its exports encode: in each quality, after a joined column, and for three stages.

    clipmill curate VIDEOS -o DATASET --preset clean
    python -m tests.benchmarks.encoding.stored_bytes DATASET WORK

It works on a copy. CPU time is that of `clipmill export` and its processes. Startup is the export of a decision that
keeps no clip. PSNR is in RGB against the frames before encoding, at one frame a second of the first encoded clips.
The loader reads 14 frames of 576x320 from the same clips.
"""

import json
import shutil
import time
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa

import clipmill
from curation.clips.render import render_frames
from model.data.shards import member_of
from model.training.tools.recipe import recipe
from pipelines.catalog.dataset import Dataset
from pipelines.changes.join import join
from pipelines.job.plan import Node, make_plan
from pipelines.job.rates import measured
from pipelines.report.costs import bytes_in, disk_use
from pipelines.spec.changes import resolve
from tests.benchmarks.harness import new_parser, of_command, print_table
from tests.benchmarks.trainer.training_feed import SHAPES, opened
from tests.curation.clips.deliveries import delivery_of

_HEADER = [
    "quality",
    "CPU, s",
    "GB an hour delivered",
    "encoded clips, MB",
    "PSNR, dB",
    "worst",
    "samples a CPU second",
]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("dataset", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--clips", type=int, default=12, help="for the PSNR and the loader")
    options = parser.parse_args()
    root = shutil.copytree(options.dataset, options.work.absolute() / "dataset")
    dataset = Dataset(root)
    _print_plan(dataset, root)
    (options.work / "none.yaml").write_text("rules: {duration_s: {max: 0}}")
    of_command("decide", root, "--rules", options.work / "none.yaml", "--name", "none")
    start_s = of_command("export", root, "--decision", "none").cpu_s
    shutil.rmtree(root / "shards")
    first_s = of_command("export", root).cpu_s - start_s
    ids = dataset.clips(["clip_id"])["clip_id"]
    join(dataset, pa.table({"clip_id": ids, "stars": np.arange(len(ids))}))
    again_s = of_command("export", root).cpu_s - start_s
    print(f"startup {start_s:.1f} s; first export {first_s:.1f} s; after a joined column {again_s:.1f} s", flush=True)
    _print_stages(dataset)
    rows = [_row(root, "source", first_s, options.clips)]
    for quality in ("high", "compact"):
        shutil.rmtree(root / "shards/default")  # else it would reuse the clips that two qualities encode alike
        cpu_s = of_command("export", root, "--quality", quality).cpu_s - start_s
        rows.append(_row(root, quality, cpu_s, options.clips))
    print_table(_HEADER, rows)


def _print_plan(dataset: Dataset, root: Path) -> None:
    spec = resolve(str(root), ())
    rates = measured(spec, dataset)
    plan = make_plan(spec, rates, rates.video_s / 3600, Node())
    taken = sum(path.stat().st_size for path in root.rglob("*") if path.is_file())
    print(f"{disk_use(dataset.storage)}; plan gives {sum(plan.disk) / taken:.3f} of all {taken / 1e6:.0f} MB")


def _print_stages(dataset: Dataset) -> None:
    first = bytes_in(dataset.storage, ["shards/default"])
    for preset in ("paper", "finetune"):
        of_command("decide", dataset, "--preset", preset)
    made = recipe(str(dataset), {}, tiny=True)
    ratio = disk_use(dataset.storage).shards / first
    print(
        f"three stages take {ratio:.4f} times the shards of the first; missing exports: {len(made.missing)}", flush=True
    )


def _row(root: Path, quality: str, cpu_s: float, most: int) -> list[str]:
    index = json.loads((root / "shards/default/index.json").read_text())
    row = [quality, f"{cpu_s:.1f}", f"{index['bytes'] / index['seconds'] * 3600 / 1e9:.2f}"]
    encoded = {clip.clip_id: clip for clip in clipmill.open(root, "default") if not clip.delivery.is_stored}
    if not encoded:
        return row
    _, data = opened(str(root / "shards/default"), *SHAPES[0])
    numbers = [number for number in range(len(data.table)) if data.table.row(number)["key"] in encoded]
    size = sum(data.table.row(number)["media_size"] for number in numbers)
    psnr_db, loader_s = [], 0.0
    for number in np.intersect1d(numbers, data.selection.samples)[:most].tolist():
        began = time.process_time()
        sample = data.dataset.read(data.dataset.sources[0], number, number)
        loader_s += time.process_time() - began
        psnr_db.append(_psnr_db(encoded[sample.key], member_of(sample.shard, data.table.row(number), "media")))
    row.append(f"{size / 1e6:.1f} in {len(numbers)} of {index['clips']}")
    return [*row, f"{np.mean(psnr_db):.1f}", f"{min(psnr_db):.1f}", f"{len(psnr_db) / loader_s:.2f}"]


def _psnr_db(clip: clipmill.Clip, mp4: bytes) -> float:
    before = render_frames(clip.read_bytes(stored=True), clip.delivery, fps=1)
    after = render_frames(mp4, delivery_of(mp4), fps=1)
    return float(cv2.PSNR(np.concatenate(before), np.concatenate(after)))


if __name__ == "__main__":
    main()
