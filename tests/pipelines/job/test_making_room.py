"""Jobs leave whole nodes to a training run that waits, but keep what they must have."""

import pytest

from curation.cluster.health import Health
from curation.cluster.nodes import RayNode
from pipelines.job.resources.groups import Group, divide
from pipelines.job.resources.share import Claim, Need, Share

pytestmark = pytest.mark.quick
NODES = [RayNode(name, name, {"CPU": 96, "GPU": 8}) for name in "abcd"]
JOBS = {"job": Claim(Need(4), Need(1))}


def ranks(count: int, nodes: str = "") -> Group:
    return Group([{"CPU": 11, "GPU": 1}] * count, frozenset(nodes))


def test_a_job_leaves_the_nodes_that_a_run_waits_for_and_takes_back_what_is_left_of_them():
    waiting = divide(JOBS, {"run": ranks(20)}, NODES)
    assert (waiting.cleared, waiting.shares["job"]) == (set("abc"), Share(96, 8))
    placed = divide(JOBS, {"run": ranks(20, "abc")}, NODES)
    assert (placed.cleared, placed.shares["job"]) == (set(), Share(384 - 220, 12))


def test_a_job_keeps_part_of_its_last_node():
    found = divide(JOBS, {"run": ranks(31)}, NODES)
    assert (found.cleared, found.shares["job"]) == (set("abc"), Share(96 - 77, 1))
    alone = divide(JOBS, {"run": ranks(7)}, NODES[:1])
    assert (alone.cleared, alone.shares["job"]) == (set(), Share(96 - 77, 1))


def test_a_job_gives_up_nothing_for_a_run_that_cannot_start_beside_it():
    found = divide(JOBS, {"run": ranks(32)}, NODES)
    assert (found.cleared, found.shares["job"]) == (set(), Share(384, 32))


def test_the_nodes_of_another_run_are_not_cleared():
    assert divide(JOBS, {"first": ranks(8, "a"), "second": ranks(8)}, NODES).cleared == {"b"}


def test_no_stage_runs_on_a_node_that_is_cleared():
    health = Health(["source", "writer"], True, (), lambda: 0.0, print)
    health.see(NODES, None, cleared={"a"})
    assert (health.unfit("a"), health.unfit("b")) == ({"source", "writer"}, set())
    health.see(NODES, None)
    assert not health.unfit("a")
