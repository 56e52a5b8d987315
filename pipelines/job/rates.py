"""What a second of video costs a job: measured by a finished dataset, or for models on a GPU, estimated."""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from statistics import fmean

import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.delivery import COLUMNS, MAX_LOSS, plan_delivery
from curation.dataset.schema import custom_timings
from curation.scoring.plan import by_stage, given_by, inputs_of
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision, read_rows, saved_name
from pipelines.catalog.rows.corrected_rows import corrected_clips
from pipelines.catalog.tables.sql import COSTS
from pipelines.errors import Refused
from pipelines.export.header_crops import EncodedPixels, encoded_pixels
from pipelines.export.shards.video_format import has_header_crops
from pipelines.job._model_costs import cpu_seconds, gpu_seconds
from pipelines.job.curate import deferred
from pipelines.job.custom_scorers import with_scorers
from pipelines.job.resources.demands import workers_of
from pipelines.report.costs import DiskUse, bytes_in, disk_use, read_cpu_time
from pipelines.report.usage import Usage, read_usage
from pipelines.spec import Spec
from pipelines.store.small_sources import SMALL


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
        clip_s: the mean length of a clip.
        wanted: by stage, the clips that a job gives it.
        estimated: the stages whose rates come from the arithmetic of their models.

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
    wanted: dict[str, float] = field(default_factory=dict)
    clip_s: float = 0.0
    estimated: tuple[str, ...] = ()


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
    spec = with_own_scorers(spec)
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
    scaled, wanted_by_stage = {}, {}
    for stage, columns in stages.items():
        scored, wanted = _scored_and_wanted(clips, columns, fewer)
        wanted_by_stage[stage] = wanted / video_s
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
        wanted=wanted_by_stage,
        clip_s=_sum(sources["kept_s"]) / max(1.0, _sum(sources["clips"])),
    )


def with_estimates(spec: Spec, rates: Rates, peak_tflops: float) -> Rates:
    """Add the stages that a job would put on a GPU of this peak, and that have run on none; also CPU flow.

    Their CPUs decode the clips, which is taken to cost as much as shot detection.
    """
    spec = with_own_scorers(spec)
    cpu_s, gpu_s, decoding_s = {}, {}, rates.cpu_s.get("cuts", 0.0)
    for stage, tasks in by_stage(spec.scoring_tasks()).items():
        clips = rates.wanted.get(stage, rates.all_clips)
        on_gpu, on_cpu = gpu_seconds(tasks, rates.clip_s, peak_tflops), cpu_seconds(tasks, rates.clip_s)
        if on_gpu and stage not in rates.gpu_s and workers_of(spec, tasks)[1].gpus != 0:
            cpu_s[stage], gpu_s[stage] = decoding_s, on_gpu * clips
        elif on_cpu and stage not in rates.cpu_s:
            cpu_s[stage] = decoding_s + on_cpu * clips
    return replace(rates, cpu_s=rates.cpu_s | cpu_s, gpu_s=rates.gpu_s | gpu_s, estimated=tuple(cpu_s))


def _encoded_pixels(clips: pa.Table) -> EncodedPixels:
    rows = clips.filter(pc.is_valid(clips["picture_area"])).select(COLUMNS).to_pylist()
    return encoded_pixels(plan_delivery(row, MAX_LOSS) for row in rows)


def _sum(column: pa.ChunkedArray) -> float:
    return float(pc.sum(column).as_py() or 0)


def with_own_scorers(spec: Spec) -> Spec:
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
    if scored:
        return fmean(scored), fmean(wanted)
    return 0, max(fewer.get(column, _sum(pc.is_null(clips["gate"]))) for column in columns)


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
