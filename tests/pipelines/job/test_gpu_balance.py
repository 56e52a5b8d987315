"""The balancer on GPUs: its placement, and the real executor on a simulated cluster."""

import math
import re
from collections import Counter
from dataclasses import replace
from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pipelines.job.execution.division import coordinators_for_gpus
from pipelines.job.resources import placement
from pipelines.job.resources.demands import Pool
from pipelines.job.resources.placement import Card, Footprint, Placer
from pipelines.report.usage import side_by_side
from tests.benchmarks.clusters.gpu_costs import Model, Node, Video, optimum, rate, videos
from tests.examples import examples
from tests.simulated_ray import simulated, stages_of

MODELS = {"cheap": Model(0.01, 0.02, 3, load_s=1), "slow": Model(1.0, 0.1, 20, prepare_s=0.05, load_s=1)}


def placer_of(models, cards):
    described = {
        name: placement.Model(Footprint(each.memory_gb, each.memory_gb), each.b) for name, each in models.items()
    }
    return Placer(described, [Card(*card) for card in cards])


def feed(clips=8, read_s=0.02):
    return ((str(number), Video((clips,) * 4, read_s)) for number in range(10**9))


def actors(executor):
    return {stage.name: stage.actors for stage in executor.usage.stages if stage.name in MODELS}


def test_the_slowest_model_gets_the_cards_and_cheap_ones_share_one():
    models = {"a": Model(0, 0.3, 4), "b": Model(0, 0.3, 4), "slow": Model(0, 7, 22)}
    placer = placer_of(models, [(24,)] * 8)
    assert Counter(map(frozenset, placer.rearranged(placer.completed()))) == {
        frozenset("ab"): 1,
        frozenset(["slow"]): 7,
    }


@examples(40)
@given(
    costs=st.lists(st.tuples(st.floats(0.01, 10), st.sampled_from([2, 4, 20, 30])), min_size=1, max_size=4),
    cards=st.lists(st.tuples(st.sampled_from([24, 40, 80]), st.sampled_from([1, 2])), min_size=1, max_size=8),
)
def test_a_placement_fits_the_cards_and_stays_as_it_is(costs, cards):
    models = {str(number): Model(0, *each) for number, each in enumerate(costs)}
    placer = placer_of(models, cards)
    first = placer.completed()
    found = placer.rearranged(first)
    for residents, (memory_gb, _) in zip(found, cards, strict=True):
        assert sum(models[name].memory_gb for name in residents) <= memory_gb
    assert len(placer.missing(found)) <= len(placer.missing(first))
    assert placer.rate(found) >= placer.rate(first)
    assert placer.rearranged(found) == found
    if not placer.missing(found):
        assert placer.completed(found) == found


def test_all_gpus_are_filled_with_batches_across_videos_and_no_model_is_loaded_twice():
    with simulated([node := Node(12, 3, 40)]) as world:
        executor = world.executor(stages_of(MODELS))
        world.run([executor], videos("short", 0.05), 80)
    assert rate(world.stored, 30, 80) > 0.9 * optimum(MODELS, [node])
    assert actors(executor) == {"cheap": 1, "slow": 3}
    assert sum(stage in MODELS for _, stage in world.loads) == 4
    assert {clips for at, _, clips in world.batches if at > 30} == {16}
    assert executor.usage.advice().startswith("The GPUs are the bottleneck, and slow takes 8")
    assert sorted(map(sorted, executor.usage.nodes[0].gpus.values())) == [["cheap", "slow"], ["slow"], ["slow"]]


def test_unlike_nodes_leave_and_join_and_no_video_is_lost():
    nodes = [Node(8), Node(2, 1, 16), Node(2, 2, 24, speed=2)]
    with simulated(nodes) as world:
        executor, items = world.executor(stages_of(MODELS)), islice(feed(), 120)
        world.run([executor], items, 60)
        assert rate(world.stored, 25, 60) > 0.9 * optimum(MODELS, nodes)
        world.leave(nodes[-1])  # no other card holds the slow model
        world.run([executor], items, 120)
        assert not [at for at, _ in world.stored if at > 61]
        world.join(Node(2, 2, 24, speed=2))
        world.run([executor], items, 1000)
    assert {item for item, kind in world.ended if kind == "done"} == set(map(str, range(120)))
    assert not any("on the CPU" in warning for warning in world.warnings)
    assert any("stage slow waits for a node" in warning for warning in world.warnings)


def test_fractions_of_cpus_that_fit_the_cluster_but_not_its_nodes_still_run():
    models = dict.fromkeys("abc", Model(0.0, 0.01, 1, load_s=1))
    with simulated([Node(1), Node(1)]) as world:
        source, *others = stages_of(models, **dict.fromkeys(models, Pool(1, 0.4666)))
        executor = world.executor([replace(source, pool=Pool(1, 0.5002), balanced=False), *others])
        world.run([executor], islice(feed(), 5), 300)
    assert {item for item, kind in world.ended if kind == "done"} == set("01234")


def test_gpus_that_the_cpus_cannot_fill_are_not_asked_for_and_are_given_back():
    growing = {"clipmill_most_gpus": 64}
    with simulated([Node(8, 4, 40)], growing) as world:
        executor = world.executor(stages_of(MODELS))
        world.run([executor], feed(read_s=3), 150)
        assert (world.gpus_held, world.gpus_asked_for) == (1, 0)
    assert "Stage source is the bottleneck" in executor.usage.advice()
    cores = re.search(r"about (\d+) CPU cores per GPU would fill the GPUs, and the job has 2", executor.usage.advice())
    assert int(cores[1]) == pytest.approx(3.05 / sum(model.clip_s for model in MODELS.values()), rel=0.1)


def test_an_autoscaler_is_asked_for_the_gpus_that_would_be_used():
    with simulated([Node(8)], {"clipmill_most_gpus": 64}) as world:
        executor, items = world.executor(stages_of(MODELS)), feed(read_s=0.2)
        world.run([executor], items, 10)
        assert world.gpus_asked_for == 1
        world.join(Node(0, 1, 40))
        world.run([executor], items, 70)
        # Eight CPUs read about 32 clips a second, which take six GPUs.
        assert 4 <= world.gpus_asked_for <= 7
        executor.close()
        assert (world.gpus_held, world.gpus_asked_for) == (0, 0)


def test_explicit_numbers_and_a_jobs_share_hold():
    two = Pool(2, 1.0, footprint=Footprint(20, 20))
    with simulated([Node(24, 8, 40)]) as world:
        fixed = world.job(stages_of(MODELS, slow=two))
        other = world.job(stages_of(MODELS))
        world.run([fixed, other], feed(), 120)
    assert actors(fixed)["slow"] == 2
    assert actors(other)["slow"] >= 5, "what the first job cannot use goes to the second"


@pytest.mark.parametrize(("gpus", "between", "number"), [(0.5, None, 2), (1, None, 2), (2, None, 2), (2, (2, 3), 3)])
def test_actors_get_the_gpus_that_the_spec_sets_also_several_of_one_node(gpus, between, number):
    given = Pool(2, 1.0, between, Footprint(20, 20, gpus))
    with simulated([Node(24, 1, 40), Node(0, 3, 40), Node(0, 4, 40)]) as world:
        executor = world.job(stages_of(MODELS, slow=given))
        world.run([executor], feed(), 200)
        assert actors(executor)["slow"] == number
        assert world.gpus_held <= number * math.ceil(gpus) + 2
    assert world.stored[-1][0] > 190
    assert not world.warnings


def test_a_job_with_set_numbers_holds_no_further_gpu_and_asks_an_autoscaler_for_all_at_once():
    stages = stages_of({"slow": MODELS["slow"]}, slow=Pool(3, 1.0, footprint=Footprint(20, 20, 1)))
    with simulated([Node(8)], {"clipmill_most_gpus": 64}) as world:
        executor, items = world.job(stages), feed()
        world.run([executor], items, 10)
        assert world.gpus_asked_for == 3
        world.join(Node(0, 8, 40))
        world.run([executor], items, 40)
        assert world.gpus_held == actors(executor)["slow"] == 3


def test_a_model_that_fits_no_card_runs_on_the_cpus():
    with simulated([Node(8, 1, 12)]) as world:
        executor = world.executor(stages_of(MODELS))
        world.run([executor], islice(feed(), 3), 100)
    assert world.warnings == [
        "slow runs on the CPU: it needs about 20 GB, which no GPU has left; to try it there, set resources.slow.gpus"
    ]
    assert set(world.ended) == {(item, "done") for item in "012"}


def test_a_video_that_kills_a_model_costs_no_other_an_attempt():
    items = [(str(number), Video((1,), 0.02, deadly=number == 20)) for number in range(60)]
    with simulated([Node(8, 2, 40)]) as world:
        world.run([world.executor(stages_of(MODELS))], items, 1000)
    assert world.ended == {(item, "done"): 1 for item, _ in items if item != "20"} | {("20", "crashed"): 3}


def test_a_batch_waits_no_longer_than_its_limit_and_not_at_the_end():
    items = [("warm-up", Video((1,), 0.1)), ("fast", Video((1,), 5)), ("slow", Video((1,), 100))]
    with simulated([Node(8, 1, 40)]) as world:
        world.run([world.executor(stages_of(MODELS))], items, 1000)
    _, first, last = (at for at, _ in world.stored)
    assert (first, last) == (pytest.approx(29, abs=3), pytest.approx(107, abs=3))


def test_coordinators_strand_no_gpu():
    nodes = [Node(8, 2, 40), Node(8, 3, 40)]
    with simulated(nodes) as world:
        stages = stages_of(MODELS)
        executors = world.coordinators(stages, 2)
        world.run(executors, feed(), 60)
    assert rate(world.stored, 25, 60) > 0.9 * optimum(MODELS, nodes)
    assert sum(len(node.gpus) for node in side_by_side(each.usage for each in executors).nodes) == 5
    assert [coordinators_for_gpus(stages, gpus) for gpus in (8, 512)] == [1, 32]
    assert coordinators_for_gpus(stages_of({"cheap": MODELS["cheap"]}), 8) == 8
