"""A job on a cluster that grows is planned for what the cluster may become, and begins with what is there."""

import pytest
from pipelines.job.execution.growth import largest, plan_on_cluster

from pipelines.job.preflight import Refused, plan_pools
from pipelines.spec import Spec, parse_spec

GROWING = {"CPU": 2.0, "clipmill_most_cpus": 66.0, "clipmill_most_gpus": 2.0}
FULL = GROWING | {"CPU": 66.0, "GPU": 2.0}


def spec(**resources: object) -> Spec:
    data = {"input": {"uris": ["a.mp4"]}, "models": {"profile": "offline"}, "resources": resources}
    return parse_spec(data | {"scores": {"text": {"implementation": "ppocr", "gpus": 1}}}, "test")


def test_what_a_cluster_may_have() -> None:
    assert largest(GROWING) == largest(FULL) == (66.0, 2.0)
    assert largest({"CPU": 4.0}) == (4.0, 0.0)
    assert largest({"CPU": 80.0, "clipmill_most_cpus": 66.0}) == (80.0, 0.0)


def test_stages_with_gpus_are_taken_where_gpus_will_come() -> None:
    with pytest.raises(Refused, match="too few GPUs"):
        plan_on_cluster(spec(), {"CPU": 66.0})
    with pytest.raises(Refused, match=r"too few GPUs: the stages need 3 .* the cluster has 2"):
        plan_on_cluster(spec(flow={"gpus": 2}), GROWING)
    pools = plan_on_cluster(spec(), GROWING)
    assert pools.text is not None
    assert pools.text.gpus == 1


def test_sources_begin_with_what_is_there_and_leave_room_to_the_others() -> None:
    full, growing = plan_on_cluster(spec(), FULL), plan_on_cluster(spec(), GROWING)
    assert full == plan_pools(spec(), 66.0, 2.0)
    assert full.source.actors > 40
    assert growing.source.actors == 1
    assert growing.source.between == (1, full.source.actors)
    assert (growing.models, growing.text, growing.writer) == (full.models, full.text, full.writer)


def test_a_job_keeps_to_its_share_and_to_the_actors_that_it_names() -> None:
    shared = plan_on_cluster(spec(cpus=33), GROWING)
    assert shared.source.between is not None
    assert shared.source.between[1] == plan_pools(spec(cpus=33), 33.0, 2.0).source.actors
    assert plan_on_cluster(spec(source_actors=5), GROWING).source.actors == 5
