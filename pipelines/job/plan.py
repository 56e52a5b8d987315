"""What a corpus will cost: hours, nodes, GPUs and money, from the rates that a finished dataset has measured.

    processor hours of a stage = hours of video * processor seconds per second of video
    wall hours                 = those of the slowest group of actors: processor hours / actors at work

A sample of the corpus, curated with the same spec on a machine of the same kind, is the measurement. Nothing is assumed
about stages that did not run. An actor counts as one processor at work. The stages that ran on GPUs have GPU hours
too, and are placed on the planned cards as a job would place them.
"""

import math
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from statistics import fmean

import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.delivery import COLUMNS, MAX_LOSS, plan_delivery
from curation.dataset.schema import custom_timings
from curation.plural import plural
from curation.scoring.plan import by_stage, given_by, inputs_of
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision, read_rows, saved_name
from pipelines.catalog.rows.corrected_rows import corrected_clips
from pipelines.catalog.tables.sql import COSTS
from pipelines.errors import Refused
from pipelines.export.header_crops import EncodedPixels, encoded_pixels
from pipelines.export.shards.video_format import has_header_crops
from pipelines.job._after_scoring import DRIVER_S_PER_SOURCE, Step, partitions_for, steps, with_measured_shards
from pipelines.job.curate import deferred
from pipelines.job.custom_scorers import with_scorers
from pipelines.job.resources import nodes as cluster
from pipelines.job.resources.admission import admit
from pipelines.job.resources.allocate import allocate
from pipelines.job.resources.demands import Demand, demands_of, footprint_of
from pipelines.job.resources.share import Share
from pipelines.report.costs import DiskUse, bytes_in, disk_use, read_cpu_time
from pipelines.report.usage import Usage, read_usage
from pipelines.spec import Spec
from pipelines.store.small_sources import SMALL

HOURS_PER_YEAR = 365.25 * 24
_MOST_GPUS, _MOST_CPUS, _MOST_NODES = 128, 2048, 128  # a larger cluster is planned as so many times this one


class PlanError(Exception):
    """A plan that cannot be made. One line for a person."""


@dataclass(frozen=True)
class Rates:
    """What a dataset has measured, per second of video that came in.

    Attributes:
        cpu_s: processor seconds by stage; stages that did not run are missing.
        clips: clips per second of video.
        kept: share of the video that is in clips.
        clip_bytes: bytes of clips per second of video.
        video_s: how much video was measured.
        tokens: that the captions' server read and wrote per second of video; None where none was asked.
        sources, all_clips, small_bytes, cropped_pixels: what the steps after scoring work on: videos, clips before any
            decision, bytes of the videos that are packed, and pixels that `crop: auto` would re-encode.
        gpu_s: GPU seconds of the stages that ran on GPUs.
        disk: bytes of all stored clips and of the tables, and of all exports.
        shard_bytes: by decision, the bytes of the shards that the dataset has.
        decision: the one that was given.
        shards_s: the CPU time in which its jobs wrote their shards.
        header_cropped_pixels: those of `cropped_pixels` that header crops spare from encoding.
        has_header_crops: whether its shards were written with them.
        scaled: by stage, how many clips it has scored and for how many its rate stands, where these differ.

    clips, kept and clip_bytes are of the clips that are kept: by `decision`, or else by the job's.
    """

    cpu_s: dict[str, float]
    clips: float
    kept: float
    clip_bytes: float
    video_s: float
    tokens: tuple[float, float] | None = None
    sources: float = 0.0
    all_clips: float = 0.0
    small_bytes: float = 0.0
    cropped_pixels: float = 0.0
    gpu_s: dict[str, float] = field(default_factory=dict)
    disk: DiskUse = field(default_factory=DiskUse)
    shard_bytes: dict[str, float] = field(default_factory=dict)
    decision: str | None = None
    shards_s: float = 0.0
    header_cropped_pixels: float = 0.0
    has_header_crops: bool = False
    scaled: dict[str, tuple[int, int]] = field(default_factory=dict)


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
        cost: of the balanced plan; None without a price.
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
    gpus: float
    cost: float | None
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


_SOURCES = ("probe", "cuts", "clips", "scores")


def measured(spec: Spec, dataset: Dataset, decision: str | None = None) -> Rates:
    """The rates of a dataset's finished sources, as a job with this spec would have them.

    A stage is priced for the clips that the job would give it, however many it has scored in the dataset.
    `decision`: count the clips that it keeps, and the models as `clipmill score --decision` runs them, on those alone.
    A stage whose scores the decision itself asks for is needed by all clips.

    Raises:
        PlanError: there is nothing to go by.
        pipelines.catalog.decisions.files.DatasetError: there is no such decision.
    """
    sources = dataset.sources()
    sources = sources.filter(pc.equal(sources["status"], "ok"))
    video_s = _sum(sources["duration_s"])
    if not video_s:
        raise PlanError(f"{dataset}: no finished source, so nothing was measured; curate a sample first")
    spent = {stage: _sum(sources[column]) for column, stage in COSTS.items()} | custom_timings(sources)
    tokens = [_sum(sources[f"caption_tokens_{way}"]) for way in ("in", "out")]
    spec = _with_scorers(spec)
    stages = {
        stage: [column.column for task in tasks for column in task.columns]
        for stage, tasks in by_stage(spec.scoring_tasks()).items()
    }
    models = [f"{column}_model" for columns in stages.values() for column in columns]
    stored = dataset.clip_schema().names
    clips = corrected_clips(dataset, ["media_size", "gate", *COLUMNS, *(name for name in models if name in stored)])
    sizes = clips.group_by("source_id").aggregate([("media_size", "sum")])["media_size_sum"]
    number, kept_s = _sum(sources["clips"]), _sum(sources["kept_s"])
    name, kept, fewer = decision or spec.decision.name, clips, {}
    if decision is not None or saved_name(dataset, name):
        decided = read_rows(dataset, name, ["clip_id", "keep", "reasons"])
        kept = clips.filter(pc.is_in(clips["clip_id"], decided.filter(decided["keep"])["clip_id"].combine_chunks()))
        number, kept_s = kept.num_rows, _sum(kept["duration_s"])
        fewer = dict.fromkeys(deferred(spec), _passing_until(decided, deferred(spec)))
    if decision is not None:
        fewer |= dict.fromkeys(_columns_after(spec, read_decision(dataset, decision)["rules"]), kept.num_rows)
    scaled = {}
    for stage, columns in stages.items():
        scored, wanted = _scored_and_wanted(clips, columns, fewer)
        if scored and scored != wanted and stage in spent:
            scaled[stage] = round(scored), round(wanted)
            spent[stage] *= wanted / scored
            tokens = [each * wanted / scored for each in tokens] if stage == "captions" else tokens
    clips = kept
    usage = read_usage(dataset.storage) or Usage()
    on_gpus = {
        each.name: each.gpu_used_s / each.totals.cpu_s
        for each in usage.stages
        if each.totals.gpu_s and each.totals.cpu_s
    }
    storage, pixels = dataset.storage, _encoded_pixels(clips)
    disk = disk_use(storage)._replace(stored_clips=sum(dataset.media.sizes().values()))  # also those in its parts
    return Rates(
        cpu_s={stage: seconds / video_s for stage, seconds in spent.items() if seconds},
        clips=number / video_s,
        kept=kept_s / video_s,
        clip_bytes=_sum(clips["media_size"]) / video_s,
        video_s=video_s,
        tokens=(tokens[0] / video_s, tokens[1] / video_s) if tokens[0] else None,
        sources=len(sources) / video_s,
        all_clips=_sum(sources["clips"]) / video_s,
        small_bytes=_sum(sizes.filter(pc.less_equal(sizes, SMALL))) / video_s,
        cropped_pixels=pixels.without / video_s,
        gpu_s={stage: ratio * spent[stage] / video_s for stage, ratio in on_gpus.items() if spent.get(stage)},
        disk=disk.times(1 / video_s),
        shard_bytes={name: bytes_in(storage, [f"shards/{name}"]) / video_s for name in storage.folders("shards")},
        decision=decision,
        shards_s=read_cpu_time(storage).shards_s / video_s,
        header_cropped_pixels=(pixels.without - pixels.remaining) / video_s,
        has_header_crops=any(has_header_crops(storage, name) for name in storage.folders("shards")),
        scaled=scaled,
    )


def _encoded_pixels(clips: pa.Table) -> EncodedPixels:
    rows = clips.filter(pc.is_valid(clips["picture_area"])).select(COLUMNS).to_pylist()
    return encoded_pixels(plan_delivery(row, MAX_LOSS) for row in rows)


def _sum(column: pa.ChunkedArray) -> float:
    return float(pc.sum(column).as_py() or 0)


def _with_scorers(spec: Spec) -> Spec:
    try:
        return with_scorers(spec)
    except Refused as error:
        raise PlanError(str(error)) from None


def _scored_and_wanted(clips: pa.Table, columns: list[str], fewer: dict[str, int]) -> tuple[float, float]:
    """Return how many clips have one of a stage's columns, and how many would have it; the means of its columns.

    Args:
        fewer: the number of clips, for the columns that wait for a decision.
    """
    scored, wanted = [], []
    for column in columns:
        model = f"{column}_model"
        if model in clips.column_names and (has_it := _sum(pc.is_valid(clips[model]))):
            reached = pc.or_(pc.is_valid(clips[model]), pc.is_null(clips["gate"]))
            scored.append(has_it)
            wanted.append(fewer.get(column, _sum(reached)))
    return (fmean(scored), fmean(wanted)) if scored else (0, 0)


def _passing_until(decided: pa.Table, later: set[str]) -> int:
    """How many clips a decision keeps, or drops only for its rules on these columns."""

    def is_later(reason: str) -> bool:
        return reason.partition(" ")[0].replace(".", "_") in later

    return sum(row["keep"] or all(map(is_later, row["reasons"])) for row in decided.to_pylist())


def _columns_after(spec: Spec, scores: Iterable[str]) -> set[str]:
    """The columns of the models' stages that can wait for a decision on these scores."""
    read = {"found": "similarity", "near_duplicate": "embedding"}  # sets of clips are found by words and by similarity
    needed = {read.get(score, score).replace(".", "_") for score in scores}
    tasks = spec.scoring_tasks()
    for task in reversed(tasks):
        needed.update(*[inputs_of(task.scorer, column) for column in task.columns if column.column in needed])
    stages = (given_by(own) for stage, own in by_stage(tasks).items() if stage != "text")
    return {column for given in stages if needed.isdisjoint(given) for column in given}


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
    spec = _with_scorers(spec)
    stages_of = _stages_of(spec)
    if missing := [name for name, stages in stages_of.items() if not any(stage in rates.cpu_s for stage in stages)]:
        raise PlanError(
            f"the spec's {', '.join(missing)} did not run in the measured dataset; measure one curated with this spec"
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
        gpus=nodes * node.gpus,
        cost=None if node.price_per_hour is None else balanced_hours * nodes * node.price_per_hour,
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
        demand = replace(demand, most=max(1, asked[name].most / scale))
        if name in gpu_hours:
            footprint = footprint_of(by_stage(tasks)[name], min(1.0, demand.gpus))
            demand = replace(demand, footprint=footprint, gpus=0.0, least=1, cost=gpu_hours[name])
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
    return {"sources": _SOURCES} | {stage: (stage,) for stage in by_stage(spec.scoring_tasks())}
