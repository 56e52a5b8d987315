"""The throughput of the real executor and balancer on a simulated clock, as a fraction of the optimum.

    python -m tests.benchmarks.clusters.gpus_simulated
    python -m tests.benchmarks.clusters.gpus_simulated --gpus 512

Without --gpus: each profile, cluster and kind of video of `gpu_costs`. With it: nodes of eight GPUs, half of them small
and half large and twice as fast, divided among coordinators as a job divides them. Left out: Ray and the network.
"""

from dataclasses import replace
from itertools import product

from pipelines.job.execution.division import coordinators_for, coordinators_for_gpus
from tests.benchmarks.clusters.gpu_costs import PROFILES, Node, cluster, optimum, rate, videos
from tests.benchmarks.harness import new_parser
from tests.simulated_ray import simulated, stages_of

WARM_UP_S = 600


def fractions(profile: str, nodes: list[Node], kind: str, seconds: float, *, leaves: bool = False) -> str:
    """`leaves`: the last node is away for the second of three periods, each of which has its warm-up."""
    models, cpus = PROFILES[profile], sum(node.cpus for node in nodes)
    with simulated(nodes) as world:
        stages = stages_of(models)
        number = int(min(coordinators_for(cpus), coordinators_for_gpus(stages, sum(node.gpus for node in nodes))))
        executors = world.coordinators(stages, number) if number > 1 else [world.job(stages)]
        found, feed, returning = [], videos(kind), replace(nodes[-1], held=nodes[-1].held.copy(), actors=set())
        for period in range(3 if leaves else 1):
            if period:
                world.leave(nodes[-1]) if period == 1 else world.join(returning)
            start = world.now + WARM_UP_S
            world.run(executors, feed, start + seconds)
            best = optimum(models, [node for node in world.all_nodes if node.alive])
            found.append(f"{rate(world.stored, start, start + seconds) / best:.0%}")
        loads = sum(stage in models for _, stage in world.loads)
        each_ms = 1000 * world.driver_s / sum(clips for _, clips in world.stored)
        return f"{', '.join(found):18}{loads} loads, {number} coordinators, {each_ms:.1f} ms a clip"


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--gpus", type=int)
    parser.add_argument("--seconds", type=float, default=1200, help="that are measured")
    parser.add_argument("--videos", nargs="+", default=["short", "long"])
    options = parser.parse_args()
    for profile, kind in product(PROFILES, options.videos):
        if options.gpus:
            nodes = [Node(16, 8, *((85.9, 2.0) if k % 2 else (25.7, 1.0))) for k in range(options.gpus // 8)]
            print(f"{profile:6}{kind:6}", fractions(profile, nodes, kind, options.seconds), flush=True)
            continue
        for name in ("1", "2", "8", "unlike"):
            result = fractions(profile, cluster(name), kind, options.seconds, leaves=name == "unlike")
            print(f"{profile:6}{kind:6}{name:7}", result, flush=True)


if __name__ == "__main__":
    main()
