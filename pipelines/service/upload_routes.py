"""The HTTP interface for uploads: ask which files a job lacks, then send each as the body of one request."""

from typing import Annotated

from fastapi import APIRouter, Query, Request
from pydantic import BaseModel, ConfigDict, Field
from starlette.requests import ClientDisconnect

from pipelines.service.jobs import JobError, Jobs
from pipelines.service.routes import JobId, fault_responses, needs
from pipelines.service.uploads import Needed, Uploads

_BODY = {
    "requestBody": {
        "description": "The file's bytes, with a Content-Length.",
        "content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
    }
}


class FilesIn(BaseModel):
    """The files that a client has."""

    model_config = ConfigDict(extra="forbid", strict=True)

    sizes: dict[str, Annotated[int, Field(ge=0, le=1 << 60)]] = Field(description="Bytes, by name.")
    checksums: dict[str, Annotated[int, Field(ge=0, lt=1 << 32)]] = Field(
        default={}, description="CRC-32 of whole files, by name. It spares sending those that are `unconfirmed`."
    )


def upload_api(jobs: Jobs) -> APIRouter:
    """The routes for the uploads of these jobs."""
    router = APIRouter(prefix="/api/jobs/{job}/uploads", tags=["jobs"], dependencies=[needs("submit")])
    uploads = Uploads(jobs)

    @router.post("/check", responses=fault_responses(404, 409))
    def check_uploads(job: JobId, wanted: FilesIn) -> Needed:
        """Say which files are still to be sent, and whether they fit the limit."""
        return uploads.check(job, wanted.sizes, wanted.checksums)

    @router.put("", status_code=204, responses=fault_responses(404, 409, 411, 507), openapi_extra=_BODY)
    async def upload(
        request: Request, job: JobId, name: Annotated[str, Query(description="Its path below the job's uploads/.")]
    ) -> None:
        """Send a video, or a file of captions, to a job that has ended or waits for uploads. It starts nothing."""
        length = request.headers.get("content-length", "")
        if not length.isdecimal():
            raise JobError(411, "send the file with a Content-Length")
        try:
            await uploads.receive(job, name, int(length), request.stream())
        except ClientDisconnect:
            raise JobError(400, f"{name} did not arrive whole; send it again") from None

    return router
