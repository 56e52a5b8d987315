"""Released entry points that jobs no longer use, under their released names."""

from pipelines.job.processes import suffice
from pipelines.job.survey import gather, survey

from pipelines.catalog.dataset import Dataset
from pipelines.job.execution.pools import plan_pools
from tests.pipelines.job.jobs import job


def test_local_processes_suffice_unless_the_spec_asks_for_actors(tmp_path):
    work = survey(gather([]), Dataset(tmp_path))
    plain, with_actors = job("a", tmp_path), job("a", tmp_path, resources={"source_actors": 1})
    assert suffice(plain, plan_pools(plain, 2, 0), work)
    assert not suffice(with_actors, plan_pools(with_actors, 2, 0), work)
