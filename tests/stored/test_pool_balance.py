"""Which pools are sized by cost, and to what."""

import math

from pipelines.job.execution.balance import Load, next_sizes, targets
from pipelines.job.execution.pools import balanced_stages, pools_for

from pipelines.spec import parse_spec


def test_cpus_are_divided_by_cost_within_memory_and_work() -> None:
    assert targets([Load(1), Load(3), Load(0)], 101) == [25, 75, 1]
    assert targets([Load(1), Load(3, memory=10)], 100, memory=300) == [10, 30]
    assert targets([Load(1, most=5), Load(1)], 20) == [5, 10]
    assert targets([Load(1), Load(1, cpus=4)], 50) == [10, 10]
    assert targets([Load(1), Load(9)], 1) == [1, 1]


def test_on_one_machine_cheap_stages_keep_no_core_from_an_expensive_one() -> None:
    loads = [Load(1), Load(1), Load(1), Load(17)]
    assert targets(loads, 4) == [1, 1, 1, 1]
    assert targets(loads, 4, overlap=True) == [1, 1, 1, 4]


def test_a_pool_shrinks_only_for_one_whose_work_waits() -> None:
    readers = Load(1, actors=19, wanted=19)
    assert next_sizes([readers, Load(3, actors=1, wanted=1)], 20, math.inf) == [19, 1]
    assert next_sizes([readers, Load(3, actors=1, wanted=2)], 20, math.inf) == [18, 2]
    assert next_sizes([readers, Load(3, actors=1, wanted=99)], 20, math.inf) == [5, 15]


def test_stages_with_a_number_a_gpu_or_a_server_are_left_alone() -> None:
    def balanced(**sections: object) -> set[str]:
        spec = parse_spec({"input": {"uris": ["x"]}, **sections}, "test")
        return balanced_stages(spec, spec.scoring_tasks(), pools_for(spec, spec.scoring_tasks(), 16, 1))

    chat = {"roles": {"caption_short": "chat"}, "chat": {"base_url": "http://x/v1", "model": "y"}}
    assert balanced() == balanced(models=chat) == {"source", "text"}
    assert balanced(resources={"source_actors": 3}) == {"text"}
    assert balanced(scores={"text": {"actors": 1}}) == balanced(scores={"text": {"gpus": 1}}) == set()
