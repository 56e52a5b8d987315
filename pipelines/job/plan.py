"""What a corpus will cost: hours, nodes, GPUs and money, from the rates that a finished dataset has measured.

    processor hours of a stage = hours of video * processor seconds per second of video
    wall hours                 = those of the slowest group of actors: processor hours / actors at work

A sample of the corpus, curated with the same spec on a machine of the same kind, is the measurement. Nothing is assumed
about stages that did not run. An actor counts as one processor at work. The stages that ran on GPUs have GPU hours
too, and are placed on the planned cards as a job would place them.
"""

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.delivery import COLUMNS, MAX_LOSS, plan_delivery
from curation.dataset.timings import custom_timings
from curation.decisions.statistics import COSTS
from curation.scorers.built_in import SCORERS
from curation.scoring.dependencies import columns_of, inputs_of
from curation.scoring.plan import by_stage
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision, read_rows
from pipelines.catalog.rows.corrected_rows import corrected_clips
from pipelines.job._after_scoring import DRIVER_S_PER_SOURCE, Step, partitions_for, steps
from pipelines.job.custom_scorers import with_scorers
from pipelines.job.execution.balance import Load, targets
from pipelines.job.execution.gpus import footprint_of
from pipelines.job.execution.placement import Card, Model, Placer
from pipelines.job.execution.pools import balanced_stages, scoring_pools, workers_of
from pipelines.job.preflight import STAGES, Refused, plan_pools
from pipelines.job.spec import Spec
from pipelines.job.store.small_sources import SMALL
from pipelines.report.usage import Usage, read_usage

HOURS_PER_YEAR = 365.25 * 24
_PLACED_CARDS = 128  # a larger cluster is planned as so many times this one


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

    With a decision, clips, kept and clip_bytes are of the clips that it keeps.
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


Plan = CorpusPlan  # its released name


_SOURCES = ("probe", "cuts", "clips", "scores")


_SCORED_BY = {stage: tuple(columns_of(each for each in SCORERS if each.stage == stage)) for stage in STAGES}
"""The columns that each stage of the models fills in."""


def measured(dataset: Dataset, decision: str | None = None) -> Rates:
    """The rates of a dataset's finished sources.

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
    models = [f"{column}_model" for columns in _SCORED_BY.values() for column in columns]
    clips = corrected_clips(dataset, ["media_size", *COLUMNS, *models])
    sizes = clips.group_by("source_id").aggregate([("media_size", "sum")])["media_size_sum"]
    number, kept_s = _sum(sources["clips"]), _sum(sources["kept_s"])
    if decision is not None:
        rules = read_decision(dataset, decision)["rules"]
        decided = read_rows(dataset, decision, ["clip_id", "keep"])
        kept = clips.filter(pc.is_in(clips["clip_id"], decided.filter(decided["keep"])["clip_id"].combine_chunks()))
        for stage in _SCORED_BY.keys() - _asked_for(rules):
            if scored := _scored(clips, stage):
                share = kept.num_rows / scored
                spent[stage] *= share
                tokens = [number * share for number in tokens] if stage == "captions" else tokens
        clips, number, kept_s = kept, kept.num_rows, _sum(kept["duration_s"])
    usage = read_usage(dataset.storage) or Usage()
    on_gpus = {
        each.name: each.gpu_used_s / each.totals.cpu_s
        for each in usage.stages
        if each.totals.gpu_s and each.totals.cpu_s
    }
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
        cropped_pixels=_cropped_pixels(clips) / video_s,
        gpu_s={stage: ratio * spent[stage] / video_s for stage, ratio in on_gpus.items() if spent.get(stage)},
    )


def _cropped_pixels(clips: pa.Table) -> float:
    rows = clips.filter(pc.is_valid(clips["picture_area"])).select(COLUMNS).to_pylist()
    deliveries = (plan_delivery(row, MAX_LOSS) for row in rows)
    return sum(math.prod(each.size) * each.frames for each in deliveries if not each.is_stored)


def _sum(column: pa.ChunkedArray) -> float:
    return float(pc.sum(column).as_py() or 0)


def _scored(clips: pa.Table, stage: str) -> int:
    """How many clips a stage of the models has looked at."""
    looked_at = pa.array([False] * clips.num_rows)
    for column in _SCORED_BY[stage]:
        looked_at = pc.or_(looked_at, pc.is_valid(clips[f"{column}_model"]))
    return int(_sum(looked_at))


def _asked_for(scores: Iterable[str]) -> set[str]:
    """The stages of the models that measure these scores."""
    read = {"found": "similarity", "near_duplicate": "embedding"}  # sets of clips are found by words and by similarity
    columns = {read.get(score, score).replace(".", "_") for score in scores}
    for scorer in reversed(SCORERS):
        columns.update(*[inputs_of(scorer, column) for column in scorer.columns if column.column in columns])
    return {stage for stage, given in _SCORED_BY.items() if columns.intersection(given)}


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
    try:
        spec = with_scorers(spec)
    except Refused as error:
        raise PlanError(str(error)) from None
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
    amounts = rates.sources, rates.all_clips, rates.clips, rates.small_bytes, rates.clip_bytes, rates.cropped_pixels
    after = steps(spec, *(3600 * video_hours * amount for amount in amounts))
    gpu_hours = {name: video_hours * rates.gpu_s[name] for name in stages_of if name in rates.gpu_s}
    if gpu_hours and not node.gpus:
        raise PlanError(f"{', '.join(gpu_hours)} ran on GPUs in the measured dataset; give --node-gpus")
    if nodes is None:
        nodes = 1 if within_h is None else _nodes_for(cpu_hours, sum(gpu_hours.values()), after, within_h, node)
    on_cards, cards_hours = _on_cards(spec, gpu_hours, int(nodes * node.gpus), node.gpu_gb)
    try:
        pools = plan_pools(spec, nodes * node.cpus, nodes * node.gpus)
    except Refused as error:
        raise PlanError(f"on {nodes} such nodes: {error}") from None
    pool_of = {"sources": pools.source} | scoring_pools(pools)
    stages = balanced_stages(spec, spec.scoring_tasks(), pools)
    auto = [name for name in pool_of if ("source" if name == "sources" else name) in stages - set(on_cards)]
    free = nodes * node.cpus - sum(pool.actors * pool.cpus for name, pool in pool_of.items() if name not in auto)
    loads = [Load(sum(hours_of[name].values()), max(1.0, pool_of[name].cpus)) for name in auto]
    sized = dict(zip(auto, targets(loads, free, overlap=nodes == 1), strict=True))
    groups = []
    balanced_hours = max(cpu_hours / (nodes * node.cpus), cards_hours)
    for name, pool in pool_of.items():
        needed = sum(hours_of[name].values())
        if actors := on_cards.get(name):
            alone = gpu_hours[name] / min(actors, nodes * node.gpus)
            groups.append(Group(name, hours_of[name], needed, actors, alone, actors, gpu_hours[name]))
            continue
        balanced = max(1, math.ceil(needed / (balanced_hours * min(1.0, pool.cpus))))
        actors = sized.get(name, pool.between[1] if pool.between else pool.actors)
        groups.append(Group(name, hours_of[name], needed, actors, needed / (actors * min(1.0, pool.cpus)), balanced))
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
    )


def _on_cards(spec: Spec, gpu_hours: dict[str, float], gpus: int, card_gb: float) -> tuple[dict[str, int], float]:
    """The actors that the balancer would give the stages on GPUs, and the wall hours that they then need."""
    if not gpu_hours:
        return {}, 0.0
    tasks, scale = by_stage(spec.scoring_tasks()), max(1.0, gpus / _PLACED_CARDS)
    models, least_hours = {}, 0.0
    for name, hours in gpu_hours.items():
        asked = workers_of(spec, tasks[name])[1]
        footprint = footprint_of(tasks[name], 0.0 if asked.gpus == "auto" else min(1.0, asked.gpus))
        actors_asked = asked.actors[1] if isinstance(asked.actors, tuple) else asked.actors
        most = math.inf if actors_asked == "auto" else actors_asked
        models[name] = Model(footprint, hours, most=most / scale)
        least_hours = max(least_hours, hours / most)
    placer = Placer(models, [Card(card_gb)] * min(gpus, _PLACED_CARDS))
    placement = placer.rearranged(placer.completed())
    if missing := placer.missing(placement):
        raise PlanError(f"{', '.join(missing)} would not fit on {gpus} GPUs of {card_gb:g} GB")
    counts = Counter(name for residents in placement for name in residents)
    actors = {name: round(scale * min(model.most, counts[name])) for name, model in models.items()}
    return actors, max(least_hours, 1 / (scale * placer.rate(placement)))


def _nodes_for(cpu_hours: float, gpu_hours: float, after: list[Step], within_h: float, node: Node) -> int:
    """Where the driver's own steps take all of the time, no number is enough: then those for the rest alone."""
    left_h = within_h - sum(step.cpu_hours for step in after if step.on_driver)
    cpu_hours += sum(step.cpu_hours for step in after if not step.on_driver)
    node_hours = max(cpu_hours / node.cpus, gpu_hours / node.gpus if gpu_hours else 0.0)
    return max(1, math.ceil(node_hours / (left_h if left_h > 0 else within_h)))


def _stages_of(spec: Spec) -> dict[str, tuple[str, ...]]:
    """The groups of actors that a spec asks for, and the stages that each runs."""
    return {"sources": _SOURCES} | {stage: (stage,) for stage in by_stage(spec.scoring_tasks())}
