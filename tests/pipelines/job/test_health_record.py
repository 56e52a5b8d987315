"""One record of health outlasts an executor, reaches tasks, and is the same for all coordinators."""

from itertools import islice

from curation.cluster.health_record import Fault, HealthRecord, Scope
from curation.cluster.nodes import RayNode
from pipelines.job.cluster.membership import Grant
from tests.benchmarks.clusters.gpu_costs import Node
from tests.pipelines.job.test_gpu_balance import feed
from tests.simulated_ray import simulated, stages_of

NODES = [RayNode(name, f"host-{name}", {"CPU": 4}, 4, False) for name in "ab"]


def record_with(clock):
    record = HealthRecord(clock)
    record.see(NODES)
    return record


def test_a_node_that_one_pass_has_set_aside_gets_neither_tasks_nor_the_next_pass():
    with simulated([bad := Node(8, broken={("work", "source")}), Node(4)]) as world:
        record, videos, failures = HealthRecord(lambda: world.now), feed(read_s=0.2), []
        for _ in range(2):
            executor = world.executor(stages_of({}), 30)
            executor.negotiate = lambda claim: Grant(health=record)
            world.run([executor], list(islice(videos, 30)), world.now + 120)
            executor.close()
            failures.append(sum(node.failures for node in executor.usage.nodes))
            assert record.suspects() == {bad.id}
    assert failures[0] > 0 == failures[1]
    assert sum(kind == "done" for _, kind in world.ended) == 60


def test_a_verdict_reaches_a_replica_with_another_clock_and_ends_there_in_time():
    now = 0
    driver, coordinator = record_with(lambda: now), record_with(lambda: now + 10**6)
    coordinator.set_aside(Scope("a", "source"), Fault.UNRELIABLE, "fails")
    for now in (10, 299, 301):
        driver.adopt(coordinator.verdicts())
        coordinator.adopt(driver.verdicts())
        assert driver.suspects() == coordinator.suspects() == ({"a"} if now < 300 else set())
    assert not driver.set_aside(Scope("a", "source"), Fault.UNRELIABLE, "fails again")
    assert driver.verdicts()[Scope("a", "source")].until == 600


def test_coordinators_that_blame_each_others_nodes_leave_one_in_use():
    driver = record_with(lambda: 0)
    for node in "ab":
        coordinator = record_with(lambda: 0)
        coordinator.set_aside(Scope(node, "source"), Fault.UNRELIABLE, "is slow")
        driver.adopt(coordinator.verdicts())
    assert driver.suspects() == {"a"}


def test_a_node_without_a_stages_weights_keeps_its_tasks():
    record = record_with(lambda: 0)
    record.set_aside(Scope("a", "images"), Fault.CANNOT_START, "lacks weights")
    assert (record.reason(Scope("a", "images")), record.suspects()) == ("lacks weights", set())


def test_an_older_list_of_nodes_is_no_loss():
    record = HealthRecord()
    for _ in range(5):
        record.see(NODES[:1])
        record.see(NODES)
    assert not record.suspects()
