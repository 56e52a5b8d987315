"""How many good single shots the preset `clean` drops, crops, trims or splits, and why.

    python -m tests.benchmarks.clean_clips.single_shots FOLDER WORK [--part tuning] [--checkout OTHER]

FOLDER holds the videos of single_shots.json, under any names. Each is one real shot without bars or overlays
(model-labelled from contact sheets), so every finding is a mistake. Within each kind, a third of the videos went
by hash into the part `test` before the product saw it. Choose nothing by that part.

A video is split if a cut divides it or costs it more than 0.25 s; being longer than `clips.max` does not count.
A crop counts from 2 % of the frame.
"""

from collections import Counter
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq

from pipelines.catalog.dataset import Dataset
from tests.benchmarks.clean_clips import clean_run
from tests.benchmarks.harness import find_listed, print_table, read_list

_LOST_S = 0.25
_WHOLE_AREA = 0.98


def mistakes(source: dict[str, Any], clips: list[dict[str, Any]]) -> set[str]:
    """Return what a job did to one video. Each of its clips has the `reasons` for which it is dropped."""
    if source["status"] != "ok":
        return {f"failed: {source['reason']}"}
    found = set()
    if len({clip["shot"] for clip in clips}) != 1 or source["duration_s"] - source["kept_s"] > _LOST_S:
        found.add("split")
    for clip in clips:
        if clip["reasons"]:
            found.update(f"dropped: {reason}" for reason in clip["reasons"])
            continue
        if clip["picture_area"] < _WHOLE_AREA:
            found.add("cropped: bars")
        elif clip["crop_area"] < _WHOLE_AREA:
            found.add("cropped: an overlay")
        if clip["clean_reason"]:
            found.add(f"trimmed: {clip['clean_reason']}")
    return found


def mistakes_by_video(root: Path) -> dict[str, set[str]]:
    """Return the `mistakes` of each source of a dataset."""
    dataset = Dataset(str(root))
    decided = pq.read_table(root / "decisions/default.parquet", columns=["clip_id", "reasons"]).to_pylist()
    verdicts = {row["clip_id"]: row for row in decided}
    clips = [row | verdicts[row["clip_id"]] for row in dataset.clips().to_pylist()]
    found = {}
    for source in dataset.sources().to_pylist():
        own = [clip for clip in clips if clip["source_id"] == source["source_id"]]
        found[source["source_uri"]] = mistakes(source, own)
    return found


def main() -> None:
    options = clean_run.options_parser(__doc__).parse_args()
    listed = (video for video in read_list("single_shots") if video["part"] == options.part)
    kinds = {str(path): video["kind"] for path, video in find_listed(listed, options.folder).items()}
    options.work.mkdir(parents=True, exist_ok=True)
    root = options.work.resolve() / f"single-{options.part}"
    settings = ("--preset", "clean", "--set", "shards.write=false")
    cpu_s = clean_run.run_job(options.checkout.resolve(), list(kinds), root, settings)

    harmed = {path: found for path, found in mistakes_by_video(root).items() if found}
    if options.part == "tuning":
        for path, found in sorted(harmed.items()):
            print(f"  {Path(path).name}: {', '.join(sorted(found))}")
    print(f"{len(harmed)} of {len(kinds)} shots are not delivered whole; {cpu_s:.0f} s of CPU time")
    print_table(["mistake", "shots"], sorted(Counter(each for found in harmed.values() for each in found).items()))
    by_kind, totals = Counter(kinds[path] for path in harmed), Counter(kinds.values())
    print_table(["kind", "not whole", "shots"], ([kind, by_kind[kind], totals[kind]] for kind in sorted(totals)))


if __name__ == "__main__":
    main()
