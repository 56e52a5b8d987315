"""Released entry points that jobs no longer use, under their released names."""

import pytest
from pipelines.job.execution.gpus import GpuShare
from pipelines.job.execution.pools import plan_pools
from pipelines.job.processes import suffice
from pipelines.job.survey import gather, survey

from pipelines.catalog.dataset import Dataset
from tests.pipelines.job.jobs import job

pytestmark = pytest.mark.quick


def test_local_processes_suffice_unless_the_spec_asks_for_actors(tmp_path):
    work = survey(gather([]), Dataset(tmp_path))
    plain, with_actors = job("a", tmp_path), job("a", tmp_path, resources={"source_actors": 1})
    assert suffice(plain, plan_pools(plain, 2, 0), work)
    assert not suffice(with_actors, plan_pools(with_actors, 2, 0), work)


def test_a_gpu_share_follows_the_cpus():
    cluster = {"CPU": 64, "GPU": 8}
    assert [GpuShare(cpus).most(cluster) for cpus in (64, 32, 4)] == [8, 4, 0.5]
    assert GpuShare(32).most(cluster | {"clipmill_most_cpus": 128, "clipmill_most_gpus": 32}) == 8
    assert [GpuShare(taken=1, place=place, coordinators=3).most(cluster) for place in range(3)] == [3, 2, 2]
