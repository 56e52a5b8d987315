"""The routes of a run's samples. A sample is not listed in /api/jobs, but is cancelled and deleted there."""

from contextlib import suppress
from functools import partial
from typing import Annotated

from fastapi import APIRouter, Path, Query, Request, Response
from pydantic import Base64Bytes, BaseModel, ConfigDict, Field

from curation.runs.files import IMAGE, NO_START, PROGRESS, START, TRAINED, SampleOrder, step_video
from curation.url_secrets import public
from pipelines.dashboard.common.files import ranged
from pipelines.service.jobs.job_list import Job
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.record import JOB_ID, State
from pipelines.service.jobs.routes import JobId, Submitter, fault_responses, needs
from pipelines.service.jobs.store import JobError
from pipelines.service.training import orders
from pipelines.service.training.samples import MOST_STEPS, open_stages
from pipelines.service.uploads.photos import without_metadata

_FILE = r"^((trained|start|step-[0-9]{1,12})\.mp4|image)$"


class SampleIn(BaseModel):
    """Videos to make with a stage's saved steps, and with the model that it started from."""

    model_config = ConfigDict(extra="forbid")

    run: str = Field(pattern=JOB_ID)
    stage: int = Field(1, ge=1, strict=True, description="Its number, from 1.")
    prompt: str | None = Field(None, max_length=2000)
    image: Base64Bytes | None = Field(None, description="A JPEG or PNG in base64, for an image-to-video stage.")
    seed: int = Field(23, ge=0, lt=2**32, strict=True)
    steps: list[Annotated[int, Field(ge=1, strict=True)]] = Field(
        [], max_length=MOST_STEPS, description="Saved steps; none: the stage's result, or else its newest step."
    )


class SampleOut(BaseModel):
    """A sample."""

    id: str
    owner: str
    state: State
    waits_for: str | None
    message: str | None = Field(description="Why it failed, or why the starting model has made no video.")
    stage: str
    step: int
    prompt: str | None
    seed: int
    files: list[str] = Field(description=f"Below /api/samples/ID/: {TRAINED} or each step-N.mp4, {START}, {IMAGE}.")
    steps: list[int] = Field([], description="Those that were asked for.")
    stage_number: int = 1
    progress: str = Field("", description="Which of its videos is being made.")


class StageOut(BaseModel):
    """A stage that can be sampled."""

    number: int
    name: str
    takes: str = Field(description="prompt or image.")
    takes_both: bool = Field(False, description="Its image may have a prompt beside it.")
    steps: list[int] = Field([], description="Those that are saved, oldest first.")
    is_done: bool = True
    trigger_word: str = Field("", description="It is put before a prompt that lacks it.")


class SamplesOut(BaseModel):
    """What can be sampled of a run, and what has been."""

    stages: list[StageOut]
    samples: list[SampleOut] = Field(description="The newest first.")


def sample_api(jobs: Jobs) -> APIRouter:
    """The routes for the samples of these jobs' runs."""
    router = APIRouter(prefix="/api/samples", tags=["runs"])

    @router.post("", status_code=201, responses=fault_responses(404, 409, 507))
    def submit_sample(wanted: SampleIn, principal: Submitter) -> SampleOut:
        """Queue a sample, of anybody's run."""
        order = wanted.stage, wanted.prompt, wanted.image, wanted.seed, wanted.steps
        job = orders.submit_sample(jobs, wanted.run, principal.name, *order)
        return _described(jobs, job)

    @router.get("", responses=fault_responses(404, 409), dependencies=[needs("read")])
    def list_samples(run: Annotated[str, Query(pattern=JOB_ID)]) -> SamplesOut:
        """A run's stages with saved steps, and its samples."""
        found = jobs.get_run(run)
        stages = open_stages(found.output, found.record)
        samples = []
        for job in jobs.samples(run):
            with suppress(OSError):  # it was deleted meanwhile
                samples.append(_described(jobs, job))
        return SamplesOut(stages=[StageOut(**each._asdict()) for each in stages], samples=samples)

    @router.get("/{sample}/{file}", include_in_schema=False, dependencies=[needs("read")])
    def sample_file(request: Request, sample: JobId, file: Annotated[str, Path(pattern=_FILE)]) -> Response:
        storage = jobs.storage(sample)
        if jobs.get(sample).record.kind != "sample" or not storage.exists(file):
            raise JobError(404, f"{sample} has no {file}")
        if file == IMAGE:
            data, kind = without_metadata(storage.read(IMAGE))
            return Response(data, media_type=kind)
        return ranged(request, storage.size(file), sample, "video/mp4", partial(storage.read_range, file))

    return router


def _described(jobs: Jobs, job: Job) -> SampleOut:
    """Raises OSError."""
    record, storage = job.record, jobs.storage(job.record.id)
    order, names = SampleOrder.read(storage), storage.names("")
    message = storage.read(NO_START).decode() if NO_START in names else record.message
    return SampleOut(
        id=record.id, owner=record.owner, state=job.state, waits_for=job.waits_for, message=public(message),
        stage=order.stage_name, step=order.step, prompt=order.prompt, seed=order.seed,
        files=[name for name in (TRAINED, *map(step_video, order.steps), START, IMAGE) if name in names],
        steps=order.steps, stage_number=order.stage,
        progress=storage.read(PROGRESS).decode() if PROGRESS in names else "",
    )  # fmt: skip
