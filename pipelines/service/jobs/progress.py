"""Where a job is, and what its decision keeps, as the HTTP interface says it."""

from pydantic import BaseModel, Field

from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.scores.trims import recorded_yield_s
from pipelines.inputs.upload_captions import is_unfinished, last_problems
from pipelines.report.usage import Usage
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.record import ENDED, State
from pipelines.service.jobs.store import JobError
from pipelines.service.jobs.tally import MOST_EXAMPLES
from pipelines.service.training.run_progress import Training, training_of
from pipelines.service.uploads.photos import photo_names


class Kept(BaseModel):
    """What a job's saved decision keeps."""

    decision: str
    clips: int
    seconds: float = Field(description="As exported, without flawed ends.")
    candidates: int = Field(description="The clips that the dataset had when the decision was saved.")


class ProgressOut(BaseModel):
    """Where a job is. Sums count what is finished; seconds are of video unless they say otherwise."""

    state: State
    stage: str | None = Field(description="curating, compacting, deciding, ...; null while it does not run.")
    sources: int | None = Field(description="Videos in all; null until the job has looked.")
    sources_done: int
    failed: int
    duplicates: int
    without_clips: int = Field(default=0, description="Videos that were read whole and gave no clip.")
    broken_uploads: int = Field(default=0, description="Uploaded videos that could not be read.")
    clips: int
    video_s: float
    kept_s: float = Field(description="In clips.")
    lost_s: dict[str, float] = Field(description="By reason.")
    errors: dict[str, dict[str, int]] = Field(description="By stage, then by reason, numbers of videos or clips.")
    failed_examples: dict[str, list[str]] = Field(default={}, description="By reason, the names of a few videos.")
    cpu_s: dict[str, float] = Field(description="CPU time by stage.")
    video_hours_per_hour: float | None = Field(description="Of this attempt.")
    clips_per_minute: float | None = Field(description="Of this attempt.")
    elapsed_s: float | None = Field(description="Wall seconds of this attempt.")
    left_s: float | None = Field(description="Wall seconds left; null until there is an estimate.")
    usage: Usage | None = Field(default=None, description="Stages and nodes, with totals of the last half minute.")
    bottleneck: str | None = Field(default=None, description="A sentence that names it, and what would relieve it.")
    kept: Kept | None = Field(default=None, description="Null until the job has ended with a saved decision.")
    training: Training | None = Field(default=None, description="Of a run that has begun. Its other counts are 0.")
    photos: int = Field(default=0, description="Those that were uploaded. They are not curated.")
    has_unfinished_upload: bool = Field(default=False, description="It cannot resume until /inputs is called.")
    caption_problems: dict[str, str] = Field(
        default={}, description="By file of its last upload, why captions are unused."
    )


def progress_of(jobs: Jobs, job: str) -> ProgressOut:
    """A job's progress: its own word while it runs, its dataset otherwise. How many videos there are in all it has
    said before it was stopped or killed, too. Raises JobError."""
    found = jobs.get(job)
    state, is_run = found.state, found.record.kind == "run"
    said, tally = jobs.progress(job)
    live = said if said and said.running and state in ("starting", "running", "stopping") else None
    rate = clips_rate = None
    if live is not None and live.elapsed_s:
        rate = round(live.video_s / live.elapsed_s, 3)
        clips_rate = round(60 * live.clips / live.elapsed_s, 1) if live.stage == "curating" else None
    counts = live if live is not None and live.unit == "videos" else None
    all_done = state == "succeeded" or (said is not None and said.unit == "clips")  # these get more scores
    done = max(counts.sources_done if counts else 0, tally.sources_done)
    return ProgressOut(
        state=state,
        stage=live.stage if live else None,
        sources=tally.sources_done if all_done else said.sources if said else None,
        sources_done=done,
        failed=max(counts.failed if counts else 0, tally.sources["failed"]),
        duplicates=tally.sources["duplicate"],
        without_clips=tally.without_clips,
        broken_uploads=tally.broken_uploads,
        clips=max(counts.clips if counts else 0, tally.clips),
        video_s=round(tally.video_s, 3),
        kept_s=round(tally.kept_s, 3),
        lost_s={name.removeprefix("lost_").removesuffix("_s"): round(lost, 3) for name, lost in tally.lost_s.items()},
        errors={"sources": dict(tally.reasons)} | {score: {"unscored": n} for score, n in tally.score_errors.items()},
        failed_examples={
            why: [name for each, name in tally.examples if each == why][:MOST_EXAMPLES] for why in tally.reasons
        },
        cpu_s={stage: round(spent, 3) for stage, spent in tally.cpu_s.items()},
        video_hours_per_hour=rate,
        clips_per_minute=clips_rate,
        elapsed_s=live.elapsed_s if live else None,
        left_s=live.left_s if live else None,
        usage=live.usage if live else None,
        bottleneck=live.usage.advice() if live and live.usage else None,
        kept=kept_of(jobs, job) if state in ENDED and found.record.kind == "job" else None,
        training=training_of(found.output, is_running=state == "running") if is_run else None,
        photos=0 if is_run else len(photo_names(jobs.storage(job))),
        has_unfinished_upload=not is_run and is_unfinished(jobs.storage(job)),
        caption_problems={} if is_run else last_problems(jobs.storage(job)),
    )


def kept_of(jobs: Jobs, job: str) -> Kept | None:
    """Return what the job's saved decision keeps now. It reads two small files."""
    try:
        name = jobs.spec(job).decision.name
        saved = read_decision(Dataset(jobs.storage(job).root), name)
    except DatasetError, JobError:
        return None
    seconds = round(recorded_yield_s(saved), 3)
    return Kept(decision=name, clips=saved["clips"]["kept"], seconds=seconds, candidates=saved["clips"]["candidates"])
