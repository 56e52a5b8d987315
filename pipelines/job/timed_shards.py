"""The closing step of `curate` that writes the shards, and records the CPU time that belongs to no video."""

from pipelines.job import closing
from pipelines.job.curate import Curation
from pipelines.report.cpu_time import CpuTime, add_cpu_time


def write_timed_shards(job: Curation) -> None:
    """Write the shards, and record the run's CPU time up to here, so that the report can show it."""
    if job.clock is None:
        closing.write_shards(job)
        return
    other_s = max(0.0, job.clock.lap() - job.place.local_stages_cpu_s())
    closing.write_shards(job)
    add_cpu_time(job.dataset.storage, CpuTime(max(0.0, job.clock.lap()), other_s))
