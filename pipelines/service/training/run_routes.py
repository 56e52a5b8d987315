"""The routes that only training runs have. Once a run is queued, those of jobs serve it."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, Literal

from fastapi import APIRouter, Path, Query, Request, Response
from pydantic import Base64Bytes, BaseModel, ConfigDict, Field

from curation.runs.files import IMAGE, NO_START, PROGRESS, START, TRAINED, SampleOrder, step_video
from curation.url_secrets import public
from pipelines.dashboard.common.files import ranged
from pipelines.service.auth.gate import BODY_BYTES
from pipelines.service.jobs.job_list import Job
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.record import JOB_ID, State
from pipelines.service.jobs.routes import JobId, JobOut, Submitter, fault_responses, needs
from pipelines.service.jobs.store import JobError
from pipelines.service.training import orders
from pipelines.service.training.runs import RunOrder, ask_trainer, run_policy
from pipelines.service.training.samples import MOST_STEPS, open_stages
from pipelines.service.training.train_page import check_lora, check_start
from pipelines.service.uploads import photos as _photos
from pipelines.service.uploads.photos import without_metadata


class RunIn(BaseModel):
    """A training run."""

    model_config = ConfigDict(extra="forbid")

    run_file: str = Field(description="Its text, in YAML or JSON.", max_length=BODY_BYTES)
    name: str | None = Field(None, description="Of the run and its folder; null: the run file's `output`.")
    workers: int | str = Field(1, description="A number, or LEAST:MOST for as many as the cluster has room for.")
    gpus: bool | None = Field(None, description="One for each worker; null: if the cluster has any.")
    changes: list[Annotated[str, Field(max_length=10_000)]] = Field(
        [], description="To the run file, each as KEY=VALUE: stages.0.steps=500.", max_length=100
    )
    folder: str | None = Field(None, description="Where relative paths are looked for before the service's folder.")

    def order(self) -> RunOrder:
        return RunOrder(self.run_file, self.name, str(self.workers), self.gpus, self.changes, self.folder)


class ShapeOut(BaseModel):
    """The clips of a batch."""

    frames: int
    width: int
    height: int


class StagePlan(BaseModel):
    """What a stage would train on."""

    name: str
    task: str
    trigger_word: str
    start: str = Field(description="`model.start` for the first stage, and else empty.")
    lora_start: str
    lora_rank: int | None = Field(description="Null if it trains all weights.")
    clips: int
    left_out: dict[str, int] = Field(description="Clips that do not suit it, by reason.")
    held_out: int = Field(description="Held-out clips that suit it.")
    shapes: list[ShapeOut]
    steps: int
    global_batch: int
    learning_rate: float
    lacks_captions: bool = Field(description="It also trains on clips without a caption.")
    memory_bytes: int | None = Field(description="Of a worker's tensors; null unless it starts from a whole model.")
    host_bytes: int | None = Field(
        default=None, description="Of a worker's processes, on its host. Both are estimated."
    )
    disk_bytes: int | None = Field(default=None, description="The most that it writes, estimated.")
    warnings: list[str]


class RunCheck(BaseModel):
    """A run that could be queued."""

    name: str
    cpus: float = Field(description="That it needs at least.")
    gpus: float
    notes: list[str] = Field(description="The clips of each stage, and warnings.")
    stages: list[StagePlan] = []


Task = Literal["text_to_video", "image_to_video"]
Prompt = Annotated[str, Field(max_length=2000)]


class RecipeIn(BaseModel):
    """What to fit a run file to. What is null is as `lora` was trained, or else the recipe's own choice."""

    model_config = ConfigDict(extra="forbid", strict=True)

    job: str = Field(pattern=JOB_ID)
    export: str | None = Field(default=None, pattern=JOB_ID, description="A decision; null: the job's own.")
    hold: str | None = Field(default=None, pattern=JOB_ID, description="A kept version of its shards.")
    size: Literal["mini", "tiny", "full"] = Field(default="full", description="Of the paper's stages, without `start`.")
    start: str | None = Field(default=None, max_length=4096, description="The model's folder. All below needs it.")
    task: Task | None = None
    all_weights: bool = False
    fp8: bool | None = Field(default=None, description="Sets `compute.fp8_base`.")
    steps: int | None = Field(default=None, ge=1, le=10**9)
    global_batch: int = Field(default=1, ge=1, le=10**6)
    clips: bool = True
    photos: bool = Field(default=False, description="Train on the job's uploaded photos, if the model can.")
    trigger_word: str | None = Field(default=None, max_length=200, description="If the model takes prompts.")
    prompts: list[Prompt] | None = Field(default=None, max_length=20, description="To validate.")
    lora: str | None = Field(default=None, max_length=4096, description="The file or folder of a LoRA to start from.")
    width: int | None = Field(default=None, ge=1, le=10**4)
    height: int | None = Field(default=None, ge=1, le=10**4)
    frames: int | None = Field(default=None, ge=1, le=10**4)
    rank: int | None = Field(default=None, ge=1, le=4096)
    learning_rate: float | None = Field(default=None, gt=0, le=1)


class RecipeValues(BaseModel):
    """What the run file has for the choices, and which of them the model has."""

    task: str
    tasks: list[str]
    trigger_word: str
    prompts: list[str]
    fp8: bool
    takes_text: bool
    takes_photos: bool
    takes_fp8: bool
    steps: int
    width: int
    height: int
    frames: int
    rank: int | None
    learning_rate: float


class RecipeOut(BaseModel):
    """A run file that is fitted to a dataset."""

    run_file: str
    notes: list[str] = Field(description="What was fitted, and what each stage loses.")
    reasons: dict[str, str] = Field(default={}, description="By the key of a stage, why it was fitted to the clips.")
    values: RecipeValues | None = Field(default=None, description="With `start`.")


def run_api(jobs: Jobs) -> APIRouter:
    """The routes for the runs among these jobs."""
    router = APIRouter(prefix="/api", tags=["runs"])

    @router.post("/runs", status_code=201, responses=fault_responses(409, 503, 507))
    def submit_run(wanted: RunIn, response: Response, principal: Submitter) -> JobOut:
        """Submit a training run. It is checked now, and is then one of /api/jobs."""
        job = orders.submit_run(jobs, wanted.order(), principal.name)
        response.headers["Location"] = f"/api/jobs/{job.record.id}"
        return JobOut.of(job)

    @router.post("/runs/check", responses=fault_responses(409, 503))
    def check_run(wanted: RunIn, principal: Submitter) -> RunCheck:
        """Check a training run as for submitting it, and queue nothing."""
        run = orders.check_order(jobs, replace(wanted.order(), estimates=True), principal.name)
        stages = [StagePlan(**each) for each in run.stages]
        return RunCheck(name=run.name, cpus=run.cpus, gpus=run.gpus, notes=run.notes, stages=stages)

    @router.get("/jobs/{job}/recipe", responses=fault_responses(404, 409), dependencies=[needs("submit")])
    def recipe(
        job: JobId,
        size: Literal["mini", "tiny", "full"] = "full",
        export: Annotated[str | None, Query(pattern=JOB_ID, description="A decision; null: the job's own.")] = None,
        hold: Annotated[str | None, Query(pattern=JOB_ID, description="A kept version of its shards.")] = None,
        start: Annotated[str | None, Query(max_length=4096, description="Fine-tune the model in this folder.")] = None,
        all_weights: Annotated[bool, Query(description="With `start`: no LoRA.")] = False,
        steps: Annotated[int | None, Query(ge=1, le=10**9, description="With `start`; null: fitted.")] = None,
        global_batch: Annotated[int, Query(ge=1, le=10**6, description="With `start`.")] = 1,
    ) -> RecipeOut:
        """A run file for a job's shards, as `clipmill train recipe` writes it: the paper's stages, or one `--from`."""
        choices: dict[str, Any] = {"start": start, "all_weights": all_weights, "steps": steps}
        order = RecipeIn(job=job, size=size, export=export, hold=hold, global_batch=global_batch, **choices)
        return _fitted_recipe(jobs, order)

    @router.post("/runs/recipe", responses=fault_responses(404, 409), dependencies=[needs("submit")])
    def recipe_with_choices(wanted: RecipeIn) -> RecipeOut:
        """The same, with all the choices of the page Train. It changes nothing."""
        return _fitted_recipe(jobs, wanted)

    return router


def _fitted_recipe(jobs: Jobs, wanted: RecipeIn) -> RecipeOut:
    own, storage = jobs.spec(wanted.job).decision.name, jobs.storage(wanted.job)
    shards = {"dataset": storage.url(), "export": wanted.export or own, "hold": wanted.hold or ""}
    if wanted.start is None:
        made = ask_trainer("recipe", **shards, size=wanted.size, output=jobs.free_name(f"{wanted.job}-{wanted.size}"))
        return RecipeOut(run_file=made.pop("text"), **made)
    policy = run_policy(jobs.policy, jobs.root)
    check_start(wanted.start, policy)
    if wanted.lora is not None:
        check_lora(wanted.lora, policy)
    if (wanted.width is None) != (wanted.height is None):
        raise JobError(422, "width, height: give both or neither")
    if not wanted.clips and not wanted.photos:
        raise JobError(422, "there is nothing to train on without the photos")
    choices = wanted.model_dump(exclude={"job", "size", "export", "hold", "photos"})
    photos = [storage.url(_photos.FOLDER)] if wanted.photos else []
    made = ask_trainer("fine_tune", **shards, roots=policy.roots, photos=photos, **choices)
    return RecipeOut(run_file=made.pop("text"), **made)


# ----------------------------------------------------------------------------------------------------------------------
# The routes of a run's samples. A sample is not listed in /api/jobs, but is cancelled and deleted there.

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
