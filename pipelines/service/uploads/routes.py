"""The HTTP interface for uploads: ask which files a job lacks, then send each as the body of one request."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated

from fastapi import APIRouter, Query, Request, Response
from pydantic import BaseModel, ConfigDict, Field
from starlette.requests import ClientDisconnect

from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.routes import JobId, fault_responses, needs
from pipelines.service.jobs.store import JobError
from pipelines.service.uploads import chosen, photos
from pipelines.service.uploads.receiver import Needed, Uploads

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
    photo_bytes: int = Field(default=0, ge=0, le=1 << 60, description="Of the photos that are sent beside them.")


class PhotoOut(BaseModel):
    """A stored photo, or its caption."""

    name: str


def upload_api(jobs: Jobs) -> APIRouter:
    """The routes for the uploads of these jobs."""
    router = APIRouter(prefix="/api", tags=["jobs"], dependencies=[needs("submit")])
    uploads = Uploads(jobs)

    @router.post("/uploads/match", include_in_schema=False)
    async def match_captions(request: Request, job: str | None = None) -> chosen.Listing:
        """For the page: what a job, or a new one, would make of chosen files. Nothing is stored."""
        if job is not None:
            jobs.check_has_dataset(job)
        with _body_size(request, "the list of files") as size:
            if size > chosen.MOST_BODY_BYTES:
                raise JobError(413, f"its captions exceed {chosen.MOST_BODY_BYTES >> 20} MiB; send them in parts")
            body = await request.body()
        return await asyncio.to_thread(chosen.listing, None if job is None else jobs.storage(job), body)

    @router.post("/jobs/{job}/uploads/check", responses=fault_responses(404, 409))
    def check_uploads(job: JobId, wanted: FilesIn) -> Needed:
        """Say which files are still to be sent, and whether they fit the limit."""
        return uploads.check(job, wanted.sizes, wanted.checksums, wanted.photo_bytes)

    @router.put(
        "/jobs/{job}/uploads", status_code=204, responses=fault_responses(404, 409, 411, 507), openapi_extra=_BODY
    )
    async def upload(
        request: Request, job: JobId, name: Annotated[str, Query(description="Its path below the job's uploads/.")]
    ) -> None:
        """Send a video, or a file of captions, to a job that has ended or waits for uploads. It starts nothing."""
        with _body_size(request, name) as size:
            await uploads.receive(job, name, size, request.stream())

    @router.put("/jobs/{job}/photos", responses=fault_responses(404, 409, 411, 507), openapi_extra=_BODY)
    async def upload_photo(request: Request, job: JobId, name: str) -> PhotoOut:
        """Send a photo to train on. Then send its caption under the name in the answer, with the suffix .txt."""
        with _body_size(request, name) as size:
            return PhotoOut(name=await uploads.receive_photo(job, name, size, request.stream()))

    @router.get("/jobs/{job}/photos", responses=fault_responses(404, 409))
    def list_photos(job: JobId) -> list[PhotoOut]:
        """The photos that were uploaded to a job."""
        jobs.check_has_dataset(job)
        return [PhotoOut(name=name) for name in photos.photo_names(jobs.storage(job))]

    @router.delete("/jobs/{job}/photos", status_code=204, responses=fault_responses(404, 409))
    def delete_photo(job: JobId, name: str) -> None:
        """Delete a photo and its caption."""
        jobs.check_has_dataset(job)
        photos.check_unread(jobs, job)
        photos.delete(jobs.storage(job), name)

    @router.get("/jobs/{job}/photo", include_in_schema=False)
    def photo(job: JobId, name: str, most_px: Annotated[int | None, Query(ge=1, le=1 << 16)] = None) -> Response:
        jobs.check_has_dataset(job)
        if name not in photos.photo_names(jobs.storage(job)):
            raise JobError(404, f"there is no photo called {name}")
        data, kind = photos.without_metadata(jobs.storage(job).read(f"{photos.FOLDER}/{name}"), most_px)
        return Response(data, media_type=kind)

    return router


@contextmanager
def _body_size(request: Request, name: str) -> Iterator[int]:
    """Provide the size of the file that the block reads."""
    length = request.headers.get("content-length", "")
    if not length.isdecimal():
        raise JobError(411, "send the file with a Content-Length")
    try:
        yield int(length)
    except ClientDisconnect:
        raise JobError(400, f"{name} did not arrive whole; send it again") from None
