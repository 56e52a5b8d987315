"""What a corpus will cost: hours, nodes, GPUs and money, from the rates that a finished dataset has measured.

    processor hours of a stage = hours of video * processor seconds per second of video
    wall hours                 = those of the slowest group of actors: processor hours / actors at work

A sample of the corpus, curated with the same spec on a machine of the same kind, is the measurement. An actor counts as
one processor at work. The stages on GPUs have GPU hours too, and are placed on the planned cards as a job would place
them.
"""

import math
from dataclasses import dataclass, field, replace

from curation.plural import plural
from curation.scoring.plan import by_stage
from pipelines.errors import Refused
from pipelines.job._after_scoring import DRIVER_S_PER_SOURCE, Step, partitions_for, steps, with_measured_shards
from pipelines.job.rates import PlanError, Rates, with_own_scorers
from pipelines.job.resources import nodes as cluster
from pipelines.job.resources.admission import admit
from pipelines.job.resources.allocate import allocate
from pipelines.job.resources.demands import Demand, demands_of, footprint_of, scoring_pools
from pipelines.job.resources.share import Share
from pipelines.report.costs import DiskUse
from pipelines.spec import Spec

HOURS_PER_YEAR = 365.25 * 24
_MOST_GPUS, _MOST_CPUS, _MOST_NODES = 128, 2048, 128  # a larger cluster is planned as so many times this one


@dataclass(frozen=True)
class Node:
    """One machine of the cluster."""

    cpus: float = 16.0
    gpus: float = 0.0
    price_per_hour: float | None = None
    price_of_tokens: tuple[float, float] | None = None
    """Of a million that a server reads, and writes."""
    gpu_gb: float = math.inf
    """The memory of one GPU."""


@dataclass(frozen=True)
class Group:
    """Stages that share actors, on the planned cluster.

    Attributes:
        name: as the spec's resources call it; `sources` is everything that shares a source's decode.
        cpu_hours: processor hours that it needs.
        actors: what it gets with the spec as it is; of a pool that grows, the maximum.
        hours: wall hours that it needs with those.
        balanced: actors with which all groups would be done at the same time.
        gpu_hours: that it needs, if it runs on GPUs.
    """

    name: str
    stages: dict[str, float]
    cpu_hours: float
    actors: int
    hours: float
    balanced: int
    gpu_hours: float = 0.0


@dataclass(frozen=True)
class CorpusPlan:
    """The estimated time, nodes and cost of curating a corpus.

    Attributes:
        hours: wall hours with the spec as it is; `bottleneck` is the group that they come from.
        balanced_hours: wall hours with every group's `balanced` actors.
        tokens: that the captions' server reads and writes; `tokens_cost` is theirs alone.
        after: the steps around scoring, which the figures above leave out, each with its wall hours.
        total_hours, total_cost: of the balanced plan with these steps, and no faster than the driver can dispatch.
        driver_hours: CPU hours of each partition's driver while sources are scored.
        partitions: how many runs with `--partition` share the nodes; 1 for a single job.
        disk: what the job stores, with the shards of its own decision and of the one that was given.
        unexported: those of these decisions that have no shards in the sample, and count as their stored clips.
    """

    video_hours: float
    groups: tuple[Group, ...]
    cpu_hours: float
    nodes: int
    hours: float
    bottleneck: str
    balanced_hours: float
    cpus: float
    gpus: float
    clips: float
    clip_hours: float
    clip_bytes: float
    tokens: tuple[float, float] | None = None
    tokens_cost: float | None = None
    after: tuple[tuple[Step, float], ...] = ()
    total_hours: float = 0.0
    total_cost: float | None = None
    driver_hours: float = 0.0
    partitions: int = 1
    disk: DiskUse = field(default_factory=DiskUse)
    unexported: tuple[str, ...] = ()

    @property
    def gpu_hours(self) -> float:
        return sum(group.gpu_hours for group in self.groups)

    @property
    def all_cpu_hours(self) -> float:
        """Of the actors and of the steps around them."""
        return self.cpu_hours + sum(step.cpu_hours for step, _ in self.after)


_SOURCES = ("probe", "cuts", "clips", "scores")


def make_plan(
    spec: Spec, rates: Rates, video_hours: float, node: Node, *, nodes: int | None = None, within_h: float | None = None
) -> CorpusPlan:
    """Plan `video_hours` of video on machines like `node`.

    Args:
        nodes: how many there are; or
        within_h: wall hours in which it is to be done, from which their number follows. One node without either.

    Raises:
        PlanError: a stage of the spec was not measured, or its actors do not fit on the nodes.
    """
    spec = with_own_scorers(spec)
    stages_of = _stages_of(spec)
    if missing := [name for name, stages in stages_of.items() if not any(stage in rates.cpu_s for stage in stages)]:
        estimate = "" if node.gpus else ", or give --node-gpus for an estimate of the models that use a GPU"
        raise PlanError(
            f"the spec's {', '.join(missing)} did not run in the measured dataset; measure one curated with this spec"
            f"{estimate}"
        )
    hours_of = {
        name: {stage: video_hours * rates.cpu_s[stage] for stage in stages if stage in rates.cpu_s}
        for name, stages in stages_of.items()
    }
    cpu_hours = sum(sum(stages.values()) for stages in hours_of.values())
    header_crop = spec.shards.header_crop == "on"
    pixels = rates.cropped_pixels - (rates.header_cropped_pixels if header_crop else 0)
    amounts = rates.sources, rates.all_clips, rates.clips, rates.small_bytes, rates.clip_bytes, pixels
    after = steps(spec, *(3600 * video_hours * amount for amount in amounts))
    if header_crop == rates.has_header_crops:  # else the sample's shards were made in another way
        after = with_measured_shards(after, video_hours * rates.shards_s)
    gpu_hours = {name: video_hours * rates.gpu_s[name] for name in stages_of if name in rates.gpu_s}
    if gpu_hours and not node.gpus:
        raise PlanError(f"{', '.join(gpu_hours)} ran on GPUs in the measured dataset; give --node-gpus")
    if nodes is None:
        nodes = 1 if within_h is None else _nodes_for(cpu_hours, sum(gpu_hours.values()), after, within_h, node)
    costs = {name: sum(stages.values()) for name, stages in hours_of.items()}
    sized, cards_hours = _allocated(spec, costs, gpu_hours, node, nodes)
    groups = []
    balanced_hours = max(cpu_hours / (nodes * node.cpus), cards_hours)
    for name, (actors, cpus) in sized.items():
        needed = costs[name]
        if name in gpu_hours:
            alone = gpu_hours[name] / min(actors, nodes * node.gpus)
            groups.append(Group(name, hours_of[name], needed, actors, alone, actors, gpu_hours[name]))
            continue
        balanced = max(1, math.ceil(needed / (balanced_hours * min(1.0, cpus))))
        groups.append(Group(name, hours_of[name], needed, actors, needed / (actors * min(1.0, cpus)), balanced))
    slowest = max(groups, key=lambda group: group.hours)
    if cards_hours >= max(slowest.hours, balanced_hours):  # models that share cards wait for each other
        slowest = replace(max(groups, key=lambda group: group.gpu_hours), hours=cards_hours)
    tokens = tokens_cost = None
    if rates.tokens is not None and any(choice.named for choice in spec.choices().values()):
        tokens = (3600 * video_hours * rates.tokens[0], 3600 * video_hours * rates.tokens[1])
        if (prices := node.price_of_tokens) is not None:
            tokens_cost = (tokens[0] * prices[0] + tokens[1] * prices[1]) / 1e6
    timed = tuple((step, step.cpu_hours / (1 if step.on_driver else nodes * node.cpus)) for step in after)
    partitions = partitions_for(3600 * video_hours * rates.sources)
    driver_hours = video_hours * rates.sources * DRIVER_S_PER_SOURCE / partitions
    total_hours = max(balanced_hours, driver_hours) + sum(hours for _, hours in timed)
    exports = {spec.decision.name} if spec.shards.write else set()
    if rates.decision is not None:
        exports.add(rates.decision)
    shard_bytes = sum(rates.shard_bytes.get(name, rates.clip_bytes) for name in exports)
    return CorpusPlan(
        video_hours=video_hours,
        groups=tuple(sorted(groups, key=lambda group: -group.cpu_hours)),
        cpu_hours=cpu_hours,
        nodes=nodes,
        hours=max(slowest.hours, balanced_hours),  # pools that grow share the processors with the others
        bottleneck=slowest.name,
        balanced_hours=balanced_hours,
        cpus=nodes * node.cpus,
        gpus=nodes * node.gpus,
        clips=video_hours * 3600 * rates.clips,
        clip_hours=video_hours * rates.kept,
        clip_bytes=video_hours * 3600 * rates.clip_bytes,
        tokens=tokens,
        tokens_cost=tokens_cost,
        after=timed,
        total_hours=total_hours,
        total_cost=None if node.price_per_hour is None else total_hours * nodes * node.price_per_hour,
        driver_hours=driver_hours,
        partitions=partitions,
        disk=rates.disk._replace(shards=shard_bytes).times(3600 * video_hours),
        unexported=tuple(sorted(exports - rates.shard_bytes.keys())),
    )


def _allocated(
    spec: Spec, cpu_hours: dict[str, float], gpu_hours: dict[str, float], node: Node, nodes: int
) -> tuple[dict[str, tuple[int, float]], float]:
    """Return each group's actors and the CPUs of one, as a job would get them, and the wall hours of its GPUs."""
    sampled = max(1, int(min(nodes, _MOST_NODES, _MOST_CPUS / node.cpus, _MOST_GPUS / max(1.0, node.gpus))))
    scale, tasks = nodes / sampled, spec.scoring_tasks()
    # A plan is for the whole cluster, whatever the sample was limited to.
    spec = spec.model_copy(update={"resources": spec.resources.model_copy(update={"cpus": None})})
    size = {"CPU": node.cpus, "GPU": node.gpus}
    try:
        pools = admit(spec, tasks, cluster.nodes_of([size] * min(nodes, _MOST_CPUS)))
    except Refused as error:
        raise PlanError(f"on {nodes} such nodes: {error}") from None
    asked = demands_of(spec, tasks, pools)
    asked["sources"] = asked["source"]
    demands: dict[str, Demand] = {}
    for name, hours in cpu_hours.items():
        demand = replace(asked[name], cost=hours, least=math.ceil(asked[name].least / scale))
        demand = replace(demand, most=max(1, asked[name].most / scale), footprint=None)
        if name in gpu_hours:
            footprint = footprint_of(by_stage(tasks)[name], min(1.0, scoring_pools(pools)[name].gpus))
            demand = replace(demand, footprint=footprint, least=1, cost=gpu_hours[name])
        demands[name] = demand
    described = cluster.nodes_of([size] * sampled)
    described = [
        replace(each, gpus=tuple(gpu._replace(memory_gb=node.gpu_gb) for gpu in each.gpus)) for each in described
    ]
    # The GPUs' hours are those of GPUs that wait for nothing; the caller adds the CPUs' limit.
    on_gpus = allocate(Share(), described, {name: demands[name] for name in gpu_hours})
    if on_gpus.missing:
        raise PlanError(
            f"{', '.join(on_gpus.missing)} would not fit on {plural(int(nodes * node.gpus), 'GPU')} of {node.gpu_gb:g} "
            "GB"
        )
    whole = allocate(Share(), described, demands, on_gpus.actors)
    sized = {
        name: (max(1, round(min(asked[name].most, scale * whole.count(name)))), each.cpus)
        for name, each in demands.items()
    }
    least_hours = [hours / asked[name].most for name, hours in gpu_hours.items()]
    return sized, max([1 / (scale * on_gpus.rate), *least_hours])


def _nodes_for(cpu_hours: float, gpu_hours: float, after: list[Step], within_h: float, node: Node) -> int:
    """Where the driver's own steps take all of the time, no number is enough: then those for the rest alone."""
    left_h = within_h - sum(step.cpu_hours for step in after if step.on_driver)
    cpu_hours += sum(step.cpu_hours for step in after if not step.on_driver)
    node_hours = max(cpu_hours / node.cpus, gpu_hours / node.gpus if gpu_hours else 0.0)
    return max(1, math.ceil(node_hours / (left_h if left_h > 0 else within_h)))


def _stages_of(spec: Spec) -> dict[str, tuple[str, ...]]:
    """The groups of actors that a spec asks for, and the stages that each runs."""
    tasks = spec.scoring_tasks()
    roles = {role for task in tasks if task.in_reader for role in task.choices}
    apart = [stage for role, stage in (("text", "text"), ("checks", "images")) if role in roles]  # in the sample, maybe
    return {"sources": (*_SOURCES, *apart)} | {stage: (stage,) for stage in by_stage(tasks)}
