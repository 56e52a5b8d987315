"""Bad nodes and several jobs, with the real executor on a simulated cluster."""

import random
from itertools import islice

import pytest

from pipelines.errors import Refused
from tests.benchmarks.clusters.gpu_costs import PROFILES, Model, Node, Video, optimum, rate, videos
from tests.pipelines.job.test_gpu_balance import MODELS, feed
from tests.simulated_ray import simulated, stages_of


def run(nodes, items, models=MODELS, seconds=3000):
    with simulated(nodes) as world:
        job = world.job(stages_of(models), len(items))
        world.run([job], items, seconds)
    return world, job


def assert_nothing_is_lost(world, items):
    assert {item for item, kind in world.ended if kind == "done"} == {item for item, _ in items}
    assert {kind for _, kind in world.ended} <= {"done", "moved"}, "no video has lost an attempt"
    assert (len(world.reports), world.unscored) == (sum(video.is_missing for _, video in items), 0)


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        (("work", "source"), "node1 is set aside for stage source"),
        (("work", "writer"), "node1 failed in stage writer where another succeeded: cannot write"),
        (("work", 0), "node1, GPU 0, is set aside"),
        (("load", 0), "node1, GPU 0, is set aside, and tried again later: cannot load"),
    ],
)
def test_one_bad_node_or_gpu_costs_nothing_and_is_named(fault, words):
    nodes, items = [Node(0), Node(12, 2, 40, broken={fault}), Node(8, 2, 40)], list(islice(feed(), 100))
    world, job = run(nodes, items)
    assert_nothing_is_lost(world, items)
    assert any(words in line for line in world.warnings), world.warnings
    assert not any("node2" in line for line in world.warnings)
    assert [node.name[:5] for node in job.usage.nodes if node.set_aside or node.failures] == ["node1"]


@pytest.mark.long
def test_a_job_with_a_bad_gpu_keeps_the_rate_of_its_healthy_ones():
    with simulated([Node(16, 4, 40, broken={("work", 0)})]) as world:
        world.run([world.job(stages_of(MODELS))], videos("short", 0.05), 400)
    assert rate(world.stored, 60, 400) > 0.9 * optimum(MODELS, [Node(16, 3, 40)])
    assert not world.unscored


def test_two_bad_nodes_do_not_confirm_each_other():
    nodes = [Node(4, broken={("work", "source")}), Node(4, broken={("work", "source")}), Node(2)]
    items = list(islice(feed(read_s=0.2), 30))
    assert_nothing_is_lost(run(nodes, items, {})[0], items)


def test_bad_videos_are_stored_as_failed_and_no_node_is_blamed():
    items = [(str(k), Video((4,), 0.2, is_missing=k % 3 == 0)) for k in range(150)]
    world, _ = run([Node(4), Node(4), Node(4)], items, {})
    assert_nothing_is_lost(world, items)
    assert {note["host"] for note in world.reports} <= {"node0", "node1", "node2"}
    assert not world.warnings


def test_a_job_is_refused_if_no_gpu_works():
    with pytest.raises(Refused, match=r"no node can run stage \w+; node0, GPU 0: cannot load.*gpus to 0"):
        run([Node(8, 2, 40, broken={("load", 0), ("load", 1)})], list(islice(feed(), 3)))


def test_a_node_that_is_killed_every_minute_costs_no_attempt():
    items = list(islice(feed(read_s=1), 60))
    with simulated([Node(3, 1, 40), doomed := Node(4, 1, 40)]) as world:
        job, left = world.job(stages_of(MODELS), len(items)), iter(items)
        for minute in range(1, 20):
            world.run([job], left, 60 * minute)
            world.leave(doomed)
            world.join(doomed := Node(4, 1, 40))
    assert_nothing_is_lost(world, items)
    assert any("node1 was lost" in line for line in world.warnings)


def run_with_reboots(others, gpus, models, times):
    """Run a job beside the host `bad`, which returns as a new node after each reboot. Returns what happened."""
    items, every_s = list(islice(feed(read_s=2), 20)), 10
    with simulated([*others, bad := Node(8, gpus, 40, host="bad")]) as world:
        job, left = world.job(stages_of(models), len(items)), iter(items)
        for reboot in range(1, times + 1):
            world.run([job], left, every_s * reboot)
            world.leave(bad)
            world.join(bad := Node(8, gpus, 40, host="bad"))
        world.run([job], left, every_s * times + 600)
    assert_nothing_is_lost(world, items)
    return world


@pytest.mark.parametrize("gpus", [0, 1])
def test_a_host_that_reboots_again_and_again_is_set_aside(gpus):
    world = run_with_reboots([Node(1), Node(1)], gpus, {}, times=60)
    assert sum("bad is set aside" in line for line in world.warnings) == 1, world.warnings
    assert max(number for (_, kind), number in world.ended.items() if kind == "moved") <= 3


def test_a_host_that_reboots_keeps_the_work_that_no_other_can_do():
    run_with_reboots([Node(4)], 1, MODELS, times=4)
    alone = run_with_reboots([Node(0)], 0, {}, times=4)
    assert not any("set aside" in line for line in alone.warnings)


def test_a_host_is_used_again_once_it_has_stopped_rebooting():
    with simulated([Node(2), bad := Node(8, host="bad")]) as world:
        job, endless = world.job(stages_of({})), feed(read_s=20)
        for reboot in (1, 2, 3):
            world.run([job], endless, 30 * reboot)
            world.leave(bad)
            world.join(bad := Node(8, host="bad"))
        world.run([job], endless, 800)
        assert not bad.actors
        world.run([job], endless, 1100)
        assert bad.actors


def test_a_draining_node_finishes_its_work_and_gets_no_more():
    items = list(islice(feed(read_s=0.2), 60))
    with simulated([Node(4), leaving := Node(4)]) as world:
        job, left = world.job(stages_of({}), len(items)), iter(items)
        world.run([job], left, 10)
        leaving.is_draining = True
        world.run([job], left, 25)
        assert not leaving.actors
        world.run([job], left, 500)
    assert set(world.ended) == {(item, "done") for item, _ in items}


def test_a_slow_node_does_not_hold_up_the_end():
    items = [(str(k), Video((1,), 30)) for k in range(40)]
    healthy = run([Node(4), Node(4)], items, {})[0].now
    world, _ = run([Node(4), Node(4), Node(4, slowdown=10)], items, {})
    assert_nothing_is_lost(world, items)
    assert world.now <= healthy + 30
    assert any("node2 is set aside for stage source, and tried again later: took" in line for line in world.warnings)


def test_a_long_video_at_the_end_is_not_taken_for_a_slow_node():
    items = [*((str(k), Video((1,), 5)) for k in range(40)), ("long", Video((1,), 500))]
    world, _ = run([Node(2), Node(2)], items, {})
    assert (world.warnings, world.ended["long", "moved"]) == ([], 0)


def test_an_item_without_progress_is_named_with_its_host():
    _, job = run([Node(2)], [("stuck", Video((1,), 1000))], {}, seconds=200)
    assert job.usage.lines()[-1] == "No progress for 3 min in stage source on node0: stuck"


@pytest.mark.parametrize("seed", range(50))
def test_random_combinations_of_faults_lose_nothing(seed):
    draw = random.Random(seed)
    faults = [(kind, what) for kind in ("work", "load") for what in ("source", "writer", 0, 1)]
    bad = [Node(4, 2, 40, broken=set(draw.sample(faults, 2)), slowdown=draw.choice([1, 10])) for _ in range(2)]
    nodes = draw.sample([Node(4, 2, 40), *bad], 3)
    items = [(str(k), Video((2,) * draw.randint(1, 4), 0.3, is_missing=draw.random() < 0.2)) for k in range(40)]
    with simulated(nodes) as world:
        stages, left = stages_of(MODELS), iter(items)
        executors = [world.job(stages, len(items))]
        world.run(executors, left, draw.uniform(3, 20))
        world.leave(draw.choice(bad))
        world.run(executors, left, 3000)
    assert_nothing_is_lost(world, items)


@pytest.mark.long
def test_a_lone_job_has_the_cluster_and_shares_it_while_another_runs():
    nodes, items = [Node(8, 4, 40), Node(8, 4, 40)], videos("short", 0.05)
    with simulated(nodes) as world:
        first = world.job(stages_of(MODELS), owner="ann")
        world.run([first], items, 60)
        assert rate(world.stored, 30, 60) > 0.95 * optimum(MODELS, nodes)
        second = world.job(stages_of(MODELS), owner="bob")
        world.run([first, second], items, 120)
        assert [sum(len(node.gpus) for node in job.usage.nodes) for job in (first, second)] == [4, 4]
        world.end(second)
        world.run([first], items, 170)
        assert rate(world.stored, 140, 170) > 0.95 * optimum(MODELS, nodes)
    assert {kind for _, kind in world.ended} == {"done"}


def test_a_second_job_gets_its_cpus_within_a_minute_even_from_long_videos():
    items = ((str(k), Video((1,) * 100, 10)) for k in range(10**6))
    with simulated([Node(16), Node(16)]) as world:
        first = world.job(stages_of({}))
        world.run([first], items, 30)
        second = world.job(stages_of({}))
        world.run([first, second], items, 90)
    assert [job.usage.stages[0].actors for job in (first, second)] == [16, 16]


def test_a_lone_job_runs_a_large_model_on_its_one_gpu():
    world, _ = run([Node(16, 1, 25.7)], list(islice(videos("short"), 20)), {"captions": PROFILES["large"]["captions"]})
    assert (world.warnings, len(world.stored)) == ([], 20)


def test_a_node_of_cpus_that_joins_takes_no_gpu_away():
    with simulated([Node(8, 4, 40)]) as world:
        job, items = world.job(stages_of(MODELS)), videos("short", 0.05)
        world.run([job], items, 30)
        world.join(Node(96))
        world.run([job], items, 120)
    assert world.gpus_held == 4
    assert rate(world.stored, 90, 120) > 0.95 * optimum(MODELS, [Node(8, 4, 40)])


def test_a_short_job_whose_models_load_slowly_takes_the_idle_gpus():
    models = {"slow": Model(1.0, 1.0, 20, load_s=80)}
    world, _ = run([Node(8, 8, 40)], list(islice(videos("short"), 192)), models)
    assert sum(stage == "slow" for _, stage in world.loads) > 1
