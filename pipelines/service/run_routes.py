"""The routes that only training runs have. Once a run is queued, those of jobs serve it."""

from typing import Annotated, Literal

from fastapi import APIRouter, Query, Response
from pydantic import BaseModel, ConfigDict, Field

from pipelines.service._trainer import ask_trainer
from pipelines.service.jobs import Jobs
from pipelines.service.record import JOB_ID
from pipelines.service.routes import BODY_BYTES, JobId, JobOut, Submitter, fault_responses, needs
from pipelines.service.runs import RunOrder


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


class RunCheck(BaseModel):
    """A run that could be queued."""

    name: str
    cpus: float = Field(description="That it needs at least.")
    gpus: float
    notes: list[str] = Field(description="The clips of each stage, and warnings.")


class RecipeOut(BaseModel):
    """The paper's three stages, fitted to a dataset."""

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
        run = jobs.check_run(wanted.order())
        return RunCheck(name=run.name, cpus=run.cpus, gpus=run.gpus, notes=run.notes)

    @router.get("/jobs/{job}/recipe", responses=fault_responses(404, 409), dependencies=[needs("submit")])
    def recipe(
        job: JobId,
        size: Literal["mini", "tiny", "full"] = "full",
        export: Annotated[str | None, Query(pattern=JOB_ID, description="A decision; null: the job's own.")] = None,
        hold: Annotated[str | None, Query(pattern=JOB_ID, description="A kept version of its shards.")] = None,
    ) -> RecipeOut:
        """A run file for a job's shards, as `clipmill train recipe` writes it."""
        own = jobs.spec(job).decision.name
        dataset, output = jobs.storage(job).url(), jobs.free_name(f"{job}-{size}")
        made = ask_trainer("recipe", dataset=dataset, export=export or own, hold=hold or "", size=size, output=output)
        return RecipeOut(run_file=made["text"], notes=made["notes"])

    return router
