"""The HTTP interface: /api/jobs and what belongs to it. Every fault is an HTTP status and one sentence in `detail`."""

import asyncio
from collections.abc import AsyncIterator
from http import HTTPStatus
from typing import Annotated, Any, Literal

from fastapi import APIRouter, Depends, Path, Query, Request, Response
from fastapi.responses import PlainTextResponse, StreamingResponse
from pydantic import BaseModel, ConfigDict, Field

from curation.data_files import read_json, read_yaml
from curation.url_secrets import public
from curation.version import __version__
from pipelines.service.auth.gate import SAFE_METHODS, principal_of
from pipelines.service.auth.ownership import check_may_change
from pipelines.service.auth.tokens import Principal, Role
from pipelines.service.jobs.cluster import Cluster, ClusterView, Pulse
from pipelines.service.jobs.exports import Export, Exports
from pipelines.service.jobs.holders import Holder
from pipelines.service.jobs.job_list import Job
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.progress import Kept, ProgressOut, kept_of, progress_of
from pipelines.service.jobs.record import ENDED, JOB_ID, Action, Kind, State
from pipelines.service.jobs.store import JobError
from pipelines.service.training.orders import resume_run
from pipelines.spec import Spec
from pipelines.spec.changes import Scoring, job_models
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.run import Order

_YAML = ("application/yaml", "application/x-yaml", "text/yaml")


class Fault(BaseModel):
    """Why a request failed."""

    detail: str = Field(description="One sentence.")
    faults: dict[str, str] = Field(default={}, description="The errors of a refused spec, by key path.")


class Turn(BaseModel):
    """One time that a job went through the queue."""

    action: Action
    submitted: str
    started: str | None
    finished: str | None
    ended: State
    message: str | None


class JobOut(BaseModel):
    """A job, or a training run."""

    id: str = Field(description="The name of its dataset folder.")
    owner: str
    state: State
    place: int | None = Field(description="Place in the queue, from 1; null for a job that does not wait.")
    output: str = Field(description="Where its dataset is.")
    submitted: str
    started: str | None = Field(description="When its last attempt began.")
    finished: str | None
    attempt: int = Field(description="Number of submissions to Ray.")
    cpus: float = Field(description="The CPUs that it needs at least. Its share of the cluster is usually larger.")
    message: str | None = Field(description="Why it failed, or what happened last.")
    ray_id: str | None = Field(description="Its last attempt's id in Ray.")
    waits_for: str | None = Field(default=None, description="Why it is still in the queue, or has no workers yet.")
    action: Action = Field(default="curate", description="What it was last put into the queue for.")
    history: list[Turn] = Field(default=[], description="Its earlier times in the queue, the oldest first.")
    kind: Kind = Field(default="job", description="A `job` curates, and a `run` trains. A `sample` is not listed.")
    gpus: float = Field(default=0.0, description="The GPUs that it needs at least.")
    workers: str | None = Field(default=None, description="Of a run: a number, or LEAST:MOST.")
    reads: list[str] = Field(default=[], description="The jobs and runs whose folders a run reads.")
    only_scoring_failed: bool = Field(default=False, description="It failed to add scores to a finished dataset.")

    @classmethod
    def of(cls, job: Job) -> JobOut:
        record = job.record
        return cls(
            id=record.id, owner=record.owner, state=job.state, place=job.place, output=job.output,
            submitted=record.submitted, started=record.started, finished=record.finished, attempt=record.attempt,
            cpus=record.cpus, message=public(record.message), ray_id=record.ray_id if record.attempt else None,
            waits_for=job.waits_for, action=record.action, history=[Turn(**public(each)) for each in record.history],
            kind=record.kind, gpus=record.gpus, workers=record.workers, reads=record.reads,
            only_scoring_failed=record.has_only_scoring_failed,
        )  # fmt: skip


class JobWithSpec(JobOut):
    """A job and its spec or run file, with every default written out, and without the secrets of its URLs."""

    spec: dict[str, Any]


class ExportIn(BaseModel):
    """An export for a trainer. What is null is chosen to fit the dataset."""

    model_config = ConfigDict(extra="forbid")

    trainer: Literal[*TRAINERS]  # type: ignore[valid-type]
    decision: str = "default"
    model: str | None = Field(None, description="wan, hunyuan-video, ...; null: the trainer's first.")
    caption: Literal["merged", "short", "long", "spatial", "temporal", "none"] | None = Field(
        None, description="null: the first of them that a clip has; none: the trigger word alone."
    )
    trigger: str = Field("", description="Put before every caption.", max_length=1000)
    frames: list[int] | None = Field(None, description="Lengths of the clips.", min_length=1, max_length=10)
    max_sizes: int | None = Field(None, description="Fewer, fuller buckets; crops up to 45 %, not 10 %.", ge=0)
    even_motion: bool = Field(False, description="Interpolate frames where the model's frame rate would cause judder.")
    batch_size: int | None = Field(None, description="simpletuner: smaller buckets are repeated.", ge=1)
    caption_template: str | None = Field(None, description="Fields in braces, or model.", max_length=1000)
    piece_captions: bool | None = Field(None, description="Caption each piece anew; null: where a template is used.")
    dry_run: bool = Field(False, description="Only report what would be exported.")


class InputsIn(BaseModel):
    """More inputs for a job's dataset."""

    model_config = ConfigDict(extra="forbid")

    uris: list[Annotated[str, Field(min_length=1, max_length=10_000)]] = Field(
        [], max_length=10_000, description="As in the spec's input.uris."
    )
    uploads: bool = Field(False, strict=True, description="Also curate the files that were uploaded to the job.")


class ResumeIn(BaseModel):
    """How a job is to run from now on."""

    model_config = ConfigDict(extra="forbid")

    changes: list[Annotated[str, Field(max_length=10_000)]] = Field(
        [],
        description="Each as KEY=VALUE. To a job's resources: resources.cpus=64. To a run's file, or its workers.",
        max_length=100,
    )


class ScoreIn(BaseModel):
    """Scores that a dataset's clips are to get."""

    model_config = ConfigDict(extra="forbid")

    changes: list[Annotated[str, Field(max_length=10_000)]] = Field(
        [],
        description="To the spec's scores, models and resources, each as KEY=VALUE: models.profile=offline.",
        max_length=100,
    )
    decision: str | None = Field(None, description="Score only the clips that it keeps; null: all.")


class BucketOut(BaseModel):
    """Clips of one size and length."""

    name: str = Field(description="WIDTHxHEIGHTxFRAMES; clips: as they were cut.")
    clips: int
    seconds: float


class LeftOutOut(BaseModel):
    """Clips, or parts of them, that are not exported."""

    reason: str
    clips: int
    seconds: float


class ExportOut(BaseModel):
    """An export for a trainer."""

    trainer: str
    decision: str
    folder: str = Field(description="Where it is, on the service's machine.")
    state: Literal["planned", "running", "succeeded", "failed"]
    clips_done: int
    clips: int
    buckets: list[BucketOut]
    left_out: list[LeftOutOut]
    message: str | None = Field(description="Why it failed.")
    notes: list[str] = Field([], description="Judder, silent audio tracks, repeated buckets.")

    @classmethod
    def of(cls, export: Export) -> ExportOut:
        plan = export.plan
        return cls(
            trainer=export.order.trainer,
            decision=export.order.decision,
            folder=export.folder,
            state=export.state,
            clips_done=export.done,
            clips=len(plan.clips),
            buckets=[BucketOut(name=each.name, clips=n, seconds=s) for each, (n, s) in plan.buckets().items()],
            left_out=[LeftOutOut(reason=why, clips=n, seconds=s) for why, (n, s) in plan.reasons().items()],
            message=export.message,
            notes=plan.notes,
        )


class Health(BaseModel):
    """Whether the service and its cluster answer."""

    service: Literal["up"] = "up"
    ray: Literal["up", "down"]
    message: str | None = None
    version: str = Field(default=__version__, description="Of the service's Clipmill.")


class Queue(BaseModel):
    """Whether the queue moves."""

    paused_by: str | None = Field(description="Null unless it is paused.")


JobId = Annotated[str, Path(pattern=JOB_ID, description="The job's id.")]


def needs(role: Role) -> Any:
    """A dependency: the request's principal, if it has that role."""

    def check(request: Request) -> Principal:
        principal = principal_of(request)
        if not principal.may(role):
            raise JobError(403, f"this needs the role {role}; {principal.name} has {principal.role}")
        return principal

    return Depends(check)


Submitter = Annotated[Principal, needs("submit")]
Admin = Annotated[Principal, needs("admin")]


def fault_responses(*statuses: int) -> dict[int | str, dict[str, Any]]:
    """Describe a route's errors: these, and those that every route has."""
    said = {"application/json": {"schema": {"$ref": "#/components/schemas/Fault"}}}
    return {
        status: {"description": HTTPStatus(status).phrase, "content": said}
        for status in (400, 401, 403, 413, 422, 429, *statuses)
    }


_BODY = {
    "requestBody": {
        "required": True,
        "description": "A job spec, at most 1 MiB. `output` is a name; the service makes a dataset folder of it.",
        "content": {kind: {"schema": {"$ref": "#/components/schemas/Spec"}} for kind in ("application/json", _YAML[0])},
    }
}


def api(jobs: Jobs) -> APIRouter:
    """The routes for these jobs."""

    def owned(request: Request) -> None:
        """For a program that mounts these routes behind a `Gate` of its own, without `Ownership`."""
        if request.method not in SAFE_METHODS and "job" in request.path_params:
            check_may_change(jobs, principal_of(request), request.path_params["job"])

    router = APIRouter(prefix="/api", dependencies=[Depends(owned)])
    pulse, cluster_view, exports = Pulse(jobs.ray), ClusterView(jobs), Exports(jobs)

    @router.get("/health", responses=fault_responses(), tags=["service"])
    def health() -> Health:
        """Whether the service and its cluster answer. Needs no token."""
        fault = pulse.fault()
        return Health(ray="down" if fault else "up", message=fault)

    @router.get("/cluster", responses=fault_responses(), tags=["service"], dependencies=[needs("read")])
    def cluster() -> Cluster:
        """The nodes, their busy CPUs and GPUs, and those that a running job has set aside."""
        return cluster_view.now()

    @router.get("/queue", responses=fault_responses(), tags=["service"], dependencies=[needs("read")])
    def queue() -> Queue:
        """Whether the queue is paused."""
        return Queue(paused_by=jobs.paused_by)

    @router.post("/queue/pause", responses=fault_responses(), tags=["service"])
    def pause_queue(principal: Admin) -> Queue:
        """Start nothing, also after a restart of the service. What runs continues, and submissions are taken."""
        jobs.pause(principal.name)
        return queue()

    @router.post("/queue/resume", responses=fault_responses(), tags=["service"])
    def resume_queue(principal: Admin) -> Queue:
        """Let a paused queue move again."""
        jobs.unpause(principal.name)
        return queue()

    @router.get("/spec/schema", responses=fault_responses(), tags=["service"], dependencies=[needs("read")])
    def schema() -> dict[str, Any]:
        """The JSON schema of a job spec."""
        return Spec.model_json_schema()

    @router.post(
        "/jobs", status_code=201, responses=fault_responses(409, 415, 503, 507), tags=["jobs"], openapi_extra=_BODY
    )
    async def submit(
        request: Request,
        response: Response,
        principal: Submitter,
        upload: Annotated[bool, Query(description="Wait for uploads, until /inputs is called.")] = False,
    ) -> JobOut:
        """Submit a job spec (JSON or YAML). It is checked now; the job runs when its turn comes."""
        data = _parse(await request.body(), request.headers.get("content-type", ""))
        if isinstance(data, dict) and "stages" in data:
            raise JobError(422, "this is the run file of a training run; send it to /api/runs, as `run_file`")
        job = await asyncio.to_thread(jobs.submit, data, principal.name, upload)
        response.headers["Location"] = f"/api/jobs/{job.record.id}"
        return JobOut.of(job)

    @router.get("/jobs", responses=fault_responses(), tags=["jobs"], dependencies=[needs("read")])
    def list_jobs(
        state: Annotated[State | None, Query(description="Only jobs in this state.")] = None,
        owner: Annotated[str | None, Query(description="Only this owner's jobs.", max_length=100)] = None,
    ) -> list[JobOut]:
        """All jobs, the one submitted last first."""
        found = [JobOut.of(job) for job in jobs.list()]
        return [job for job in found if state in (None, job.state) and owner in (None, job.owner)]

    @router.get("/jobs/{job}", responses=fault_responses(404), tags=["jobs"], dependencies=[needs("read")])
    def inspect(job: JobId) -> JobWithSpec:
        """One job with its spec."""
        spec = public(jobs.settings(job))
        return JobWithSpec(**JobOut.of(jobs.get(job)).model_dump(), spec=spec)

    @router.get("/jobs/{job}/progress", responses=fault_responses(404), tags=["jobs"], dependencies=[needs("read")])
    def progress(job: JobId) -> ProgressOut:
        """How far a job is, how fast, what failed, and how long it will take."""
        return progress_of(jobs, job)

    @router.get("/jobs/{job}/kept", include_in_schema=False, dependencies=[needs("read")])
    def kept(job: JobId) -> Kept | None:
        return kept_of(jobs, job)

    @router.get(
        "/jobs/{job}/logs",
        responses=fault_responses(404, 503) | {200: {"content": {"text/plain": {"schema": {"type": "string"}}}}},
        response_class=PlainTextResponse,
        tags=["jobs"],
        dependencies=[needs("read")],
    )
    async def logs(job: JobId, follow: Annotated[bool, Query(description="Stream until it ends.")] = False) -> Response:
        """The log of all attempts; with `follow`, streamed."""
        text = await asyncio.to_thread(jobs.logs, job)
        if not follow:
            return PlainTextResponse(text)
        return StreamingResponse(_followed(jobs, job, text), media_type="text/plain; charset=utf-8")

    @router.post("/jobs/{job}/cancel", responses=fault_responses(404, 409), tags=["jobs"])
    def cancel(job: JobId, principal: Submitter) -> JobOut:
        """Stop a job or take it out of the queue. What it has finished is kept."""
        return JobOut.of(jobs.cancel(job, principal.name))

    @router.post("/jobs/{job}/resume", responses=fault_responses(404, 409, 503), tags=["jobs"])
    def resume(
        job: JobId,
        retry_failed: bool = False,
        wanted: ResumeIn | None = None,
        despite: Annotated[tuple[str, ...], Query(description="The holders of a model that more steps replace.")] = (),
    ) -> JobOut:
        """Queue an ended job again. It resumes where it stopped; with `retry_failed`, also with all failed videos."""
        changes = wanted.changes if wanted else ()
        if jobs.get(job).record.kind == "run":
            return JobOut.of(resume_run(jobs, job, changes, despite))
        return JobOut.of(jobs.resume(job, retry_failed, changes))

    @router.post("/jobs/{job}/score", responses=fault_responses(404, 409, 503), tags=["jobs"])
    def score(job: JobId, wanted: ScoreIn) -> JobOut:
        """Queue an ended job again, to add scores to its clips. Sources are not read."""
        return JobOut.of(jobs.score(job, Scoring(tuple(wanted.changes), wanted.decision)))

    @router.post("/jobs/{job}/inputs", responses=fault_responses(404, 409, 503), tags=["jobs"])
    def add_inputs(job: JobId, wanted: InputsIn) -> JobOut:
        """Queue a job that has ended or waits for uploads, with more inputs. They are curated with its settings."""
        return JobOut.of(jobs.add(job, wanted.uris, wanted.uploads))

    @router.get("/jobs/{job}/exports", responses=fault_responses(404), tags=["jobs"], dependencies=[needs("read")])
    def list_exports(job: JobId) -> list[ExportOut]:
        """The exports for trainers that were asked for since the service was started."""
        return [ExportOut.of(export) for export in exports.list(job)]

    @router.post("/jobs/{job}/exports", status_code=202, responses=fault_responses(404, 409), tags=["jobs"])
    def export(job: JobId, wanted: ExportIn) -> ExportOut:
        """Write a decision's clips for a trainer, into the job's dataset. Repeating it updates the export."""
        order = Order(
            wanted.trainer,
            wanted.decision,
            wanted.model,
            wanted.caption,
            wanted.trigger,
            tuple(wanted.frames) if wanted.frames else None,
            even_motion=wanted.even_motion,
            batch_size=wanted.batch_size,
            caption_template=wanted.caption_template,
            piece_captions=wanted.piece_captions,
            job_models=job_models,
            max_sizes=wanted.max_sizes,
        )
        return ExportOut.of(exports.plan(job, order) if wanted.dry_run else exports.start(job, order))

    @router.get("/jobs/{job}/holders", responses=fault_responses(404), tags=["jobs"], dependencies=[needs("read")])
    def list_holders(job: JobId) -> list[Holder]:
        """Who still needs a job's dataset: training runs, named versions of its shards, and merged datasets."""
        return list(jobs.holders(job))

    @router.delete("/jobs/{job}", status_code=204, responses=fault_responses(404, 409), tags=["jobs"])
    def delete(
        job: JobId,
        principal: Submitter,
        despite: Annotated[tuple[str, ...], Query(description="The id of each of its holders.")] = (),
    ) -> None:
        """Delete an ended job and its whole dataset. One that has holders is deleted only `despite` all of them."""
        jobs.delete(job, despite, principal.name)

    return router


def _parse(body: bytes, kind: str) -> Any:
    """The data of a body. Raises JobError: 415 another kind, 400 not what it says."""
    kind = kind.partition(";")[0].strip().lower()
    try:
        if kind in _YAML:
            return read_yaml(body, aliases=False)
        if kind == "application/json":
            return read_json(body)
    except ValueError as error:
        raise JobError(400, f"the body is not {kind}: {error}") from None
    raise JobError(415, "send a spec as application/json or application/yaml")


async def _followed(jobs: Jobs, job: str, text: str) -> AsyncIterator[str]:
    """A log as it grows, from `text` on, until the job has ended or is gone."""
    shown = 0
    while True:
        yield text[shown:]
        shown = max(shown, len(text))
        try:
            ended = (await asyncio.to_thread(jobs.get, job)).state in ENDED
            text = await asyncio.to_thread(jobs.logs, job)
        except JobError as error:
            if error.status != 503:
                return
            ended = False
        if ended and len(text) <= shown:
            return
        if not ended:
            await asyncio.sleep(1.0)
