"""The order in which a job's videos are started."""

from pipelines.inputs.survey import Pending
from pipelines.job._source_flow import SourceFlow
from pipelines.job.status.live import Progress
from pipelines.spec.sections import Resources
from pipelines.store.commit import Collector

SIZES = {"a": 10, "b": 10**7, "c": None, "d": 10**9, "e": 20, "tar://x::f.tgz": 10**8, "tar://y::f.tgz": 10**10}


def started(later):
    sources = (Pending(uri, size, None, "", 0, uri) for uri, size in SIZES.items())
    return [uri for uri, _ in SourceFlow(Resources(), "out", Collector(), Progress(later=later)).items(sources)]


def test_large_videos_start_first_and_archives_are_read_in_order():
    assert started(len(SIZES)) == ["d", "b", "a", "c", "e", "tar://x::f.tgz", "tar://y::f.tgz"]


def test_the_videos_of_a_large_job_are_not_held_to_be_sorted():
    assert started(10**6) == list(SIZES)
