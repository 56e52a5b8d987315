"""What the steps around scoring cost, for `clipmill plan`.

A sample cannot tell: on a few hundred clips these steps take only their time to start. So the unit costs are those of
the benchmarks features, many_sources, large_tables, growth, duplicates, large_decisions and first_use on one core
(`python -m tests.benchmarks` lists them), and the sample gives the amounts.

The unit costs include startup. They extrapolate linearly from tables that are a thousand times smaller than the
paper's, so sorting on disk will take longer.
"""

import math
from dataclasses import dataclass

from curation.scorers.duplicates.neighbours import cluster_count
from pipelines.spec import Spec

DRIVER_S_PER_SOURCE = 0.03e-3
"""While sources are scored: batches to the coordinators, and commits."""
_SOURCES_PER_RUN = 10_000_000  # its driver holds the names of its segments' files

# On a single process.
_LIST_S_PER_SOURCE = 3.5e-6
_SEGMENT_S_PER_SOURCE = 89e-6
_CHOOSE_S_PER_SOURCE, _MERGE_S_PER_SOURCE = 2.2e-6, 1.9e-6
_RANK_S_PER_CLIP, _JOIN_S_PER_CLIP, _COMPACT_S_PER_CLIP = 2.3e-6, 2.5e-6, 1.6e-6
_TRAIN_S_PER_CLUSTER_SQUARED = {"fingerprint": 0.95e-6, "embedding": 1.4e-6}
_DECIDE_S_PER_CLIP, _REPORT_S_PER_SOURCE = 0.95e-6, 6.8e-6  # the report's driver mostly writes the table of videos
_INDEX_S_PER_SHARD, _SUMMARY_S_PER_KEPT = 380e-6, 0.05e-6

# In tasks.
_READ_S_PER_SOURCE = 21e-3
_TABLES_S_PER_CLIP, _DECISION_S_PER_CLIP = 110e-6, 37e-6  # the steps `join` and `decide` of `changes`
_SAMPLE_S_PER_KEPT = 1.1e-3
_PACK_S_PER_BYTE, _SHARD_S_PER_BYTE = 3.3e-9, 3.8e-9
_CROP_S_PER_PIXEL = 20e-9
_SEARCH_S_PER_CLIP = {"fingerprint": 400e-6, "embedding": 450e-6}  # of a million clips; beyond, times a root
_ALIGN_S_PER_CLIP = 800e-6  # of the signatures that come with the fingerprints; it does not grow with the dataset


@dataclass(frozen=True)
class Step:
    """`on_driver`: one process does it, however large the cluster is."""

    name: str
    cpu_hours: float
    on_driver: bool = False


def partitions_for(sources: float) -> int:
    """How many runs with `--partition` so many videos need. They run at the same time, and are merged."""
    return max(1, math.ceil(sources / _SOURCES_PER_RUN))


def steps(
    spec: Spec, sources: float, clips: float, kept: float, small_bytes: float, kept_bytes: float, pixels: float
) -> list[Step]:
    """The steps that this job has. `pixels`: of the clips that `crop: auto` would re-encode."""
    partitions, shards = partitions_for(sources), spec.shards.write
    has = {"fingerprint": spec.scores.motion == "coarse", "embedding": "similarity" in spec.choices()}
    compared = [column for column in has if has[column] and spec.models.near_duplicates]
    # Each partition deduplicates and decides for itself, and the merge does so again.
    sizes = [clips] if partitions == 1 else [clips / partitions, clips]
    search_s = sum(_SEARCH_S_PER_CLIP[column] * math.sqrt(max(1, size / 1e6)) for column in compared for size in sizes)
    if "fingerprint" in compared:
        search_s += len(sizes) * _ALIGN_S_PER_CLIP
    in_tasks = {
        "packing and tables": sources * _READ_S_PER_SOURCE
        + small_bytes * _PACK_S_PER_BYTE
        + clips * _TABLES_S_PER_CLIP,
        "deduplication": clips * search_s,
        "decision, report": len(sizes) * clips * _DECISION_S_PER_CLIP,
        "shards": shards * (kept * _SAMPLE_S_PER_KEPT + kept_bytes * _SHARD_S_PER_BYTE),
        "cropping": (shards and spec.decision.crop == "auto") * pixels * _CROP_S_PER_PIXEL,
    }
    in_turn, merged = sum(sizes), sources if partitions > 1 else 0  # what one driver after another sees
    pairs = sum(cluster_count(round(size)) ** 2 for size in sizes)
    tars = max(kept / spec.shards.clips, kept_bytes / spec.shards.size)
    on_driver = {
        "reading the list of inputs": sources * _LIST_S_PER_SOURCE,
        "listing the segments": sources / partitions * _SEGMENT_S_PER_SOURCE,
        "merge, choosing the videos": merged * _CHOOSE_S_PER_SOURCE,
        "merge, dividing the rows among the files": merged * _MERGE_S_PER_SOURCE,
        "ranking the clips": bool(compared) * in_turn * _RANK_S_PER_CLIP,
        **{f"clusters of {column}s": pairs * _TRAIN_S_PER_CLUSTER_SQUARED[column] for column in compared},
        "joining the clips' matches": bool(compared) * in_turn * _JOIN_S_PER_CLIP,
        "compaction": in_turn * _COMPACT_S_PER_CLIP,
        "percentiles, statistics": in_turn * _DECIDE_S_PER_CLIP,
        "statistics of the videos": (sources / partitions + merged) * _REPORT_S_PER_SOURCE,
        "index of the shards": shards * (tars * _INDEX_S_PER_SHARD + kept * _SUMMARY_S_PER_KEPT),
    }
    found = [Step(name, seconds / 3600) for name, seconds in in_tasks.items() if seconds]
    return found + [Step(name, seconds / 3600, on_driver=True) for name, seconds in on_driver.items() if seconds]


def with_measured_shards(estimated: list[Step], cpu_hours: float) -> list[Step]:
    """Raise `cropping` to what the sample's shards have cost. A lower cost may be that of a job without a crop."""
    packing_hours = sum(step.cpu_hours for step in estimated if step.name == "shards")
    return [
        Step(step.name, max(step.cpu_hours, cpu_hours - packing_hours)) if step.name == "cropping" else step
        for step in estimated
    ]
