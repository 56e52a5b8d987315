"""Shares and allocations, without Ray: what holds for any cluster and any stages."""

import math
from collections import Counter
from dataclasses import replace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pipelines.errors import Refused
from pipelines.job.resources.admission import admit
from pipelines.job.resources.allocate import Slot, allocate
from pipelines.job.resources.demands import Demand, demands_of
from pipelines.job.resources.nodes import Gpu, Node, nodes_of
from pipelines.job.resources.placement import Footprint
from pipelines.job.resources.share import Claim, Need, Share, shares
from pipelines.spec import parse_spec
from tests.examples import examples

pytestmark = pytest.mark.quick
costs = st.floats(0.01, 10)
on_cpus = st.builds(
    lambda cpus, cost, memory, fixed: Demand(
        cpus, memory, cost=cost, shares_cpus=cpus <= 1, least=fixed or 1, most=fixed or math.inf
    ),
    st.sampled_from([0.5, 1, 1, 2, 4]),
    costs,
    st.sampled_from([0, 1, 8]),
    st.sampled_from([None, None, 1, 2]),
)
on_gpus = st.builds(
    lambda gb, cost, cpu_cost: Demand(footprint=Footprint(gb, gb), cost=cost, cpu_cost=cpu_cost),
    st.sampled_from([3, 20, 30]),
    costs,
    st.sampled_from([0, 0.3]),
)
stages = st.builds(
    lambda cpus, gpus: dict(zip("abcdef", [*cpus, *gpus], strict=False)),
    st.lists(on_cpus, min_size=1, max_size=3),
    st.lists(on_gpus, max_size=3),
)
sizes = st.tuples(
    st.sampled_from([0, 1, 2, 3, 8, 16]),
    st.lists(st.sampled_from([24, 80]), max_size=3),
    st.sampled_from([16, 64]),
    st.sampled_from(["", "", "", "a", "bd"]),
)
limits = st.builds(Share, st.sampled_from([math.inf, 4, 20]), st.sampled_from([math.inf, 1, 4]))


def cluster(described):
    return [
        Node(f"n{k}", cpus, tuple(Gpu(f"n{k}/{i}", gb) for i, gb in enumerate(gpus)), memory, 0, frozenset(unfit))
        for k, (cpus, gpus, memory, unfit) in enumerate(described)
    ]


@examples(80)
@given(stages, st.lists(sizes, min_size=2, max_size=5))
def test_a_further_node_never_lowers_the_rate(demands, described):
    nodes = cluster(described)
    before = allocate(Share(), nodes[:-1], demands)
    if not before.overlaps:  # one machine's operating system also uses the fractions of CPUs that actors leave idle
        assert allocate(Share(), nodes, demands, before.actors).rate >= before.rate * (1 - 1e-9)


@examples(80)
@given(stages, st.lists(sizes, min_size=1, max_size=5), limits, st.integers(0, 5))
@example(dict.fromkeys("abc", Demand(0.5, 8, cost=1.0)), [(1, [], 16, ""), (2, [], 16, "")], Share(), 1)
@example({"a": Demand(2, cost=1.0, shares_cpus=False)}, [(3, [], 16, ""), (1, [], 16, "")], Share(), 1)
@example(
    {"a": Demand(2, cost=1.0, least=2, most=2, shares_cpus=False), "b": Demand(0.5, cost=1.0)},
    [(2, [], 16, ""), (2, [], 16, ""), (3, [], 16, "a")],
    Share(4),
    0,
)
def test_no_node_is_overbooked_and_the_share_holds(demands, described, share, earlier):
    """Only the actors that a stage must have may share CPUs. It also holds after nodes have joined or turned bad."""
    nodes = cluster(described)
    found = allocate(
        share,
        nodes,
        demands,
        allocate(Share(), [replace(node, unfit=frozenset()) for node in nodes[earlier:]], demands).actors,
    )
    has_spare = {stage for stage, demand in demands.items() if found.count(stage) > demand.least}
    reserving = [slot for slot in found.actors if slot.gpu is None]
    for node in nodes:
        here = [slot.stage for slot in reserving if slot.node == node.id]
        assert node.unfit.isdisjoint(slot.stage for slot in found.actors if slot.node == node.id)
        if has_spare.intersection(here):
            assert found.overlaps or sum(demands[stage].cpus for stage in here) <= node.cpus
            assert sum(demands[stage].memory for stage in here) <= node.memory
        for gpu in node.gpus:
            residents = [demands[slot.stage] for slot in found.actors if slot.gpu == gpu.id]
            assert sum(each.footprint.memory_gb for each in residents) <= gpu.memory_gb
    if has_spare.intersection(slot.stage for slot in reserving) and not found.overlaps:
        assert sum(demands[slot.stage].cpus for slot in reserving) <= share.cpus
    assert len({slot.gpu for slot in found.actors if slot.gpu}) <= share.gpus
    assert all(found.count(stage) <= demand.most for stage, demand in demands.items())


@examples(100)
@given(
    st.lists(st.integers(0, 8), min_size=1, max_size=4),
    st.sampled_from([0.5, 1, 3, 6]),
    st.sampled_from(["auto", 1, 3]),
    st.sampled_from([None, 2, 5]),
)
def test_what_is_admitted_can_run(cpus, text_cpus, text_actors, source_actors):
    data = {
        "scores": {"text": {"cpus": text_cpus, "actors": text_actors}},
        "resources": {"source_actors": source_actors},
    }
    spec = parse_spec({"input": {"uris": ["a"]}, "models": {"profile": "offline"}} | data, "test")
    nodes, tasks = nodes_of({"CPU": each} for each in cpus), spec.scoring_tasks()
    try:
        demands = demands_of(spec, tasks, admit(spec, tasks, nodes))
    except Refused:
        assert not sum(cpus) or text_cpus > 1 or text_actors == 3 or source_actors, "the defaults run anywhere"
        return
    running = allocate(Share(), nodes, demands)  # with every CPU taken by readers
    assert not running.missing
    assert all(slot.node is not None for slot in running.actors)
    for lost in demands:
        assert not allocate(Share(), nodes, demands, [slot for slot in running.actors if slot.stage != lost]).missing


def test_stages_that_fit_the_total_but_no_node_are_refused():
    spec = parse_spec({"input": {"uris": ["a"]}, "scores": {"text": {"cpus": 6}}}, "test")
    with pytest.raises(Refused, match=r"stage text needs 1 x 6, the job may use 16, and the largest node has 4"):
        admit(spec, spec.scoring_tasks(), nodes_of([{"CPU": 4}] * 4))
    admit(spec, spec.scoring_tasks(), nodes_of([{"CPU": 4, "clipmill_most_cpus": 100}]))
    spec = parse_spec({"input": {"uris": ["a"]}, "scores": {"text": {"gpus": 2}}}, "test")
    with pytest.raises(Refused, match=r"scores.text.gpus is 2, and no node has more than 1"):
        admit(spec, spec.scoring_tasks(), nodes_of([{"CPU": 4, "GPU": 1}] * 4))


def test_cpus_go_to_the_stage_whose_work_waits_and_only_then():
    nodes, current = (
        [Node("a", 10), Node("b", 10)],
        [Slot("model", "a"), *(Slot("read", n) for n in "a" * 9 + "b" * 10)],
    )

    def counts(wanted):
        demands = {"read": Demand(cost=1, wanted=0), "model": Demand(cost=3, wanted=wanted)}
        return Counter(slot.stage for slot in allocate(Share(), nodes, demands, current).actors)

    assert [counts(wanted)["model"] for wanted in (0, 2, 99)] == [1, 2, 15]
    assert counts(99).total() == 20


def test_on_one_machine_cheap_stages_keep_no_core_from_an_expensive_one():
    demands = {"a": Demand(cost=1), "b": Demand(cost=1), "c": Demand(cost=1), "d": Demand(cost=17)}
    assert allocate(Share(), [Node("one", 4)], demands).count("d") == 4
    assert allocate(Share(4), [Node("one", 8)], demands).count("d") == 1, "resources.cpus is an upper limit"


needs = st.builds(Need, st.integers(0, 4), st.sampled_from([1, 5, math.inf]), st.sampled_from([4, 10, math.inf]))


@given(st.lists(st.builds(Claim, needs, needs, st.sampled_from("xy")), min_size=1, max_size=5), st.integers(1, 40))
def test_shares_leave_nothing_idle_and_give_a_job_its_least_or_nothing(listed, size):
    claims = dict(enumerate(listed))
    found = shares(claims, size, size)
    for resource in ("cpus", "gpus"):
        given = {job: getattr(found[job], resource) for job in claims}
        asked = {job: getattr(claim, resource) for job, claim in claims.items()}
        assert sum(given.values()) <= size + 1e-6
        assert given[0] >= min(size, asked[0].least), "the first job always runs"
        for job, need in asked.items():
            assert given[job] == 0 or min(size, need.least) <= given[job] + 1e-6 <= need.limit + 1e-5
            assert not given[job] or given[job] >= need.limit - 1e-6 or sum(given.values()) == pytest.approx(size)


def test_owners_share_equally_and_what_one_cannot_use_goes_to_the_others():
    def cpus(**claims):
        return [share.cpus for share in shares(claims, 96, 0).values()]

    ann, bob = Claim(owner="ann"), Claim(owner="bob")
    assert cpus(alone=ann) == [96]
    assert cpus(a=ann, b=ann, c=ann, d=bob) == [16, 16, 16, 48]
    assert cpus(a=ann, b=Claim(Need(wanted=6), owner="bob")) == [90, 6]
    assert cpus(a=Claim(Need(limit=8))) == [8]


def test_a_gpu_is_divided_only_among_jobs_whose_models_fit_a_part():
    def gpus(number, *least):
        claims = {job: Claim(gpus=Need(each)) for job, each in enumerate(least)}
        return [share.gpus for share in shares(claims, 16, number).values()]

    assert gpus(3, 0.1, 0.1) == [2, 1]
    assert gpus(1, 0.3, 0.4) == [0.5, 0.5]
    assert gpus(1, 0.9, 0.4) == [1, 0]
    assert gpus(3, 2, 2) == [3, 0]


def test_a_block_that_has_failed_gets_an_actor_on_another_node():
    nodes, demand = [Node("a", 2), Node("b", 2)], Demand(most=1, beyond=frozenset("a"))
    found = allocate(Share(), nodes, {"text": demand}, [Slot("text", "a")])
    assert found.actors == [Slot("text", "a"), Slot("text", "b")]
    assert len(allocate(Share(), nodes, {"text": replace(demand, beyond=frozenset())}, found.actors).actors) == 1
