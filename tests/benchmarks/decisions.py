"""What-if and statistics over ten million clips: how long a page of the dashboard takes, and in how much memory.

    python -m tests.benchmarks.decisions [--clips 10000000] [--keep FOLDER]

Writes a synthetic dataset (`tests.benchmarks.many_clips`), opens it as the dashboard does, and then
(1) asks for the effect of all thresholds at once, each time with other thresholds, and (2) computes a page's whole
statistics. The peer is pandas with the columns of three scores in memory, comparing and grouping the same way. Both
run here, one after the other, on the same rows; ours again with rules on plain columns too, and on fifteen scores.
"""

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.parquet as pq

from curation.dataset import schema
from curation.decisions.rules import LABELS_OF, Rules, parse_rules
from tests.benchmarks.harness import new_parser, peak_gib, timed
from tests.benchmarks.many_clips import write_dataset

CAMERA = LABELS_OF["camera"]
AS_THE_PEER = ("motion.coarse", "camera", "text_area")
COLUMNS = ("height", "bits_per_pixel", "source_uri")


def some_rules(i: int, names: Sequence[str]) -> Rules:
    """Rules on these scores, other ones for every i."""
    by_kind = {
        "number": {"drop_lowest": f"{10 + i}%", "max": 2.0 + 0.1 * i},
        "per_frame": {"max": 0.02 + 0.01 * i, "frames": ("any", "all", "mean")[i % 3]},
    }
    labels: dict[str, Any] = {
        name: {"in": list(known[: 1 + i % (len(known) - 1)])} for name, known in LABELS_OF.items()
    }
    labels |= {"height": {"min": 700 + i}, "bits_per_pixel": by_kind["number"], "source_uri": {"not_matches": "*7.mp4"}}
    return parse_rules({name: labels.get(name) or by_kind[schema.score(name).kind] for name in names})


def measure(root: str, quick: bool = False) -> None:
    """Run in a process of its own, so that its peak memory is the dashboard's."""
    from curation.decisions.decide import outcome, resolve
    from curation.decisions.statistics import statistics
    from pipelines.catalog.dataset import Dataset
    from pipelines.catalog.decisions.files import open_scores

    with timed() as cost:
        scores = open_scores(Dataset(root))
        scores.prepare()
    print(
        f"open          {cost.wall_s:7.2f} s, {cost.cpu_s:.1f} s of processor; "
        f"{scores.clips} clips, {len(scores.known)} scores"
    )
    for what, names in (
        ("three scores", AS_THE_PEER),
        ("three scores and three columns", AS_THE_PEER + COLUMNS),
        ("fifteen scores", [score.name for score in scores.known if scores.measured[score.name].scored][:15]),
    ):
        kept = 0

        def ask(i: int, names: Sequence[str] = names) -> None:
            nonlocal kept
            kept = outcome(scores, resolve(scores, some_rules(i, names))).kept[0]

        print(f"what-if       {_timed(ask, 15, 1000, 'ms')}; rules on {what}; kept {kept}")
        if quick:
            continue

        def tell(i: int, names: Sequence[str] = names) -> None:
            statistics(scores, resolve(scores, some_rules(i, names)))

        print(f"statistics    {_timed(tell, 5, 1, 's')}; rules on {what}, all statistics of every score")
    print(f"peak memory   {peak_gib():7.2f} GiB")


def _timed(work: Callable[[int], None], rounds: int, per_s: int, unit: str) -> str:
    taken, spent = [], []
    for i in range(rounds):
        with timed() as cost:
            work(i)
        taken.append(per_s * cost.wall_s)
        spent.append(per_s * cost.cpu_s)
    digits = 0 if unit == "ms" else 2
    return (
        f"{float(np.median(taken)):7.{digits}f} {unit} median, {max(taken):.{digits}f} at most (first "
        f"{taken[0]:.{digits}f}); {float(np.median(spent)):.{digits}f} {unit} of processor"
    )


def measure_pandas(root: str, rounds: int = 5) -> None:
    """The peer: the same columns as a data frame, the same masks and groups."""
    import pandas as pd

    with timed() as cost:
        columns = ["duration_s", "motion_coarse", "camera", "text_area"]
        pieces = []
        for path in sorted(Path(root, "clips").glob("*.parquet")):
            table = pq.read_table(path, columns=columns)
            lists = table["text_area"].combine_chunks()
            area = np.full((len(lists), 3), np.nan, np.float32)
            area[np.asarray(lists.is_valid())] = np.asarray(lists.drop_null().flatten()).reshape(-1, 3)
            frame = table.drop_columns(["text_area"]).to_pandas()
            frame["camera"] = frame["camera"].astype("category")
            frame["text_any"], frame["text_all"], frame["text_mean"] = area.max(1), area.min(1), area.mean(1)
            pieces.append(frame)
        data = pd.concat(pieces, ignore_index=True)
        data["camera"] = data["camera"].astype("category")
    print(f"pandas open   {cost.wall_s:7.2f} s")
    taken, spent = [], []
    for i in range(rounds):
        with timed() as cost:
            motion, area = data["motion_coarse"], data[f"text_{('any', 'all', 'mean')[i % 3]}"]
            low = motion.quantile((10 + i) / 100, interpolation="lower")
            mask = (motion < low).astype(np.uint8) | (motion > 2.0 + 0.1 * i).astype(np.uint8) * 2
            mask |= (
                motion.isna().astype(np.uint8) * 4 | (~data["camera"].isin(CAMERA[: 1 + i % 5])).astype(np.uint8) * 8
            )
            mask |= (area > 0.02 + 0.01 * i).astype(np.uint8) * 16
            data.groupby(mask)["duration_s"].agg(["count", "sum"])
        taken.append(cost.wall_s)
        spent.append(cost.cpu_s)
    print(
        f"pandas what-if{1000 * float(np.median(taken)):7.0f} ms median; "
        f"{1000 * float(np.median(spent)):.0f} ms of processor"
    )
    print(f"pandas memory {peak_gib():7.2f} GiB")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--clips", type=int, default=10_000_000)
    parser.add_argument("--keep", help="write the dataset here and leave it, or use the one that is here")
    parser.add_argument("--no-peer", action="store_true", help="leave pandas out")
    parser.add_argument("--quick", action="store_true", help="what-if only: no captions, no statistics")
    parser.add_argument("--part", choices=("ours", "pandas"), help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.part:
        {"ours": partial(measure, quick=args.quick), "pandas": measure_pandas}[args.part](args.keep)
        return
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(args.keep or temporary)
        if not (root / "job.yaml").exists():
            write_dataset(root, args.clips, captions=not args.quick)
        for part in ("ours",) if args.no_peer else ("ours", "pandas"):
            command = [sys.executable, "-m", "tests.benchmarks.decisions", "--part", part, "--keep", str(root)]
            subprocess.run(command + ["--quick"] * args.quick, check=True)


if __name__ == "__main__":
    main()
