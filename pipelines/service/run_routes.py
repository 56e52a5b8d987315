"""The routes that only training runs have. Once a run is queued, those of jobs serve it."""

from dataclasses import replace
from typing import Annotated, Literal

from fastapi import APIRouter, Query, Response
from pydantic import BaseModel, ConfigDict, Field

from pipelines.service._trainer import ask_trainer
from pipelines.service.jobs import Jobs
from pipelines.service.record import JOB_ID
from pipelines.service.routes import BODY_BYTES, JobId, JobOut, Submitter, fault_responses, needs
from pipelines.service.runs import RunOrder, run_policy
from pipelines.service.starting_models import check_start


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
    clips: int
    left_out: dict[str, int] = Field(description="Clips that do not suit it, by reason.")
    held_out: int = Field(description="Held-out clips that suit it.")
    shapes: list[ShapeOut]
    steps: int
    global_batch: int
    learning_rate: float
    lacks_captions: bool = Field(description="It also trains on clips without a caption.")
    memory_bytes: int | None = Field(description="Estimated for one worker; null unless it starts from a whole model.")
    warnings: list[str]


class RunCheck(BaseModel):
    """A run that could be queued."""

    name: str
    cpus: float = Field(description="That it needs at least.")
    gpus: float
    notes: list[str] = Field(description="The clips of each stage, and warnings.")
    stages: list[StagePlan] = []


class RecipeOut(BaseModel):
    """A run file that is fitted to a dataset."""

    run_file: str
    notes: list[str] = Field(description="What was fitted, and what each stage loses.")


def run_api(jobs: Jobs) -> APIRouter:
    """The routes for the runs among these jobs."""
    router = APIRouter(prefix="/api", tags=["runs"])

    @router.post("/runs", status_code=201, responses=fault_responses(409, 503, 507))
    def submit_run(wanted: RunIn, response: Response, principal: Submitter) -> JobOut:
        """Submit a training run. It is checked now, and is then one of /api/jobs."""
        job = jobs.submit_run(wanted.order(), principal.name)
        response.headers["Location"] = f"/api/jobs/{job.record.id}"
        return JobOut.of(job)

    @router.post("/runs/check", responses=fault_responses(409, 503), dependencies=[needs("submit")])
    def check_run(wanted: RunIn) -> RunCheck:
        """Check a training run as for submitting it, and queue nothing."""
        run = jobs.check_run(replace(wanted.order(), estimates=True))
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
        own = jobs.spec(job).decision.name
        shards = {"dataset": jobs.storage(job).url(), "export": export or own, "hold": hold or ""}
        if start is None:
            made = ask_trainer("recipe", **shards, size=size, output=jobs.free_name(f"{job}-{size}"))
        else:
            policy = run_policy(jobs.policy, jobs.root)
            check_start(start, policy)
            choices = {"all_weights": all_weights, "steps": steps, "global_batch": global_batch}
            made = ask_trainer("fine_tune", **shards, start=start, roots=policy.roots, **choices)
        return RecipeOut(run_file=made["text"], notes=made["notes"])

    return router
