"""The actors of a stage that asks chat servers, on the simulated cluster."""

from dataclasses import replace

import pytest

from pipelines.job.execution.division import divided, narrowest
from pipelines.job.resources.demands import Pool, followed_servers
from pipelines.report.usage import StageUsage, Totals, Usage, side_by_side
from pipelines.spec import parse_spec
from tests.benchmarks.clusters.gpu_costs import Model, Node, rate, videos
from tests.simulated_ray import simulated, stages_of


def stages(addresses, clips_per_s=8):
    model = Model(0, 1 / clips_per_s, 0, prepare_s=0.2, batch=64)
    source, captions, writer = stages_of({"captions": model}, captions=Pool(1, 1.0))
    return [source, replace(captions, asks_server=True, servers=addresses, on_cpus=None), writer]


@pytest.mark.parametrize(
    ("addresses", "clips_per_s", "actors"),
    [(1, 2, [1]), (4, 4, [4]), pytest.param(1, 60, range(12, 24), marks=pytest.mark.long)],
)
def test_actors_follow_the_addresses_and_the_throughput_behind_a_load_balancer(addresses, clips_per_s, actors):
    with simulated([Node(64)]) as world:
        servers = world.card(world.all_nodes[0], 0)
        world.card = lambda *_: servers
        job = world.job(stages(addresses, clips_per_s))
        world.run([job], videos("long", read_s=0.1), 900)
        assert job.usage.stages[1].actors in actors
        assert rate(world.stored, 400, 900) > 0.9 * clips_per_s
        assert "The chat servers are the bottleneck" in job.usage.advice()


def test_coordinators_divide_the_addresses():
    assert narrowest(stages(8))[1] > 4
    assert [part[1].servers for part, _ in divided(stages(8), 512, 4)] == [2] * 4


@pytest.mark.parametrize(("chat", "actors", "followed"), [({}, "auto", 2), ({"requests": 8}, "auto", 0), ({}, 3, 0)])
def test_a_limit_in_the_spec_holds(chat, actors, followed):
    chat = {"base_url": ["http://a/v1", "http://b/v1"], "model": "m", **chat}
    models = {"roles": {"caption_short": "chat"}, "chat": chat}
    spec = parse_spec({"input": {"uris": ["x"]}, "models": models, "resources": {"captions": {"actors": actors}}}, "x")
    tasks = [task for task in spec.scoring_tasks() if task.stage == "captions"]
    assert followed_servers(spec, tasks, Pool(1, 1.0)) == followed


def test_tokens_per_second_add_up_over_coordinators_and_average_over_passes():
    totals = Totals(actor_s=20, busy_s=20, tokens=5000, wall_s=10)
    one = Usage([StageUsage("captions", "resources.captions", "server", 2, 0, 0, totals)])
    assert (one.after(one).tokens_per_s, side_by_side([one, one]).tokens_per_s) == (500, 1000)
    assert "Chat servers: 500 tokens written per second." in one.lines()
