"""The HTTP interface for uploads: ask which files a job lacks, then send each as the body of one request."""

import asyncio
import io
import posixpath
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Annotated, Literal

from fastapi import APIRouter, Query, Request, Response
from pydantic import BaseModel, ConfigDict, Field, NonNegativeInt, ValidationError
from starlette.requests import ClientDisconnect

from curation.lists.text import encoding_of
from curation.plural import plural
from curation.storage.storage import Storage
from pipelines.inputs.folder import has_films_name
from pipelines.inputs.upload_captions import MOST_BYTES, Matches, preview
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.routes import JobId, fault_responses, needs
from pipelines.service.jobs.store import JobError
from pipelines.service.uploads import photos
from pipelines.service.uploads.broken import delete_broken
from pipelines.service.uploads.receiver import Needed, Uploads, stored_sizes, why_left_out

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
    async def match_captions(request: Request, job: str | None = None) -> Listing:
        """For the page: what a job, or a new one, would make of chosen files. Nothing is stored."""
        if job is not None:
            jobs.check_has_dataset(job)
        with _body_size(request, "the list of files") as size:
            if size > MOST_BODY_BYTES:
                raise JobError(413, f"its captions exceed {MOST_BODY_BYTES >> 20} MiB; send them in parts")
            body = await request.body()
        return await asyncio.to_thread(listing, None if job is None else jobs.storage(job), body)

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

    @router.delete("/jobs/{job}/uploads/broken", status_code=204, responses=fault_responses(404, 409))
    def delete_broken_uploads(job: JobId) -> None:
        """Delete the uploaded videos that could not be read, with their captions."""
        jobs.check_takes_uploads(job)
        with jobs.captions_lock:
            delete_broken(jobs.storage(job), stored_sizes(jobs.storage(job)))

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


# ----------------------------------------------------------------------------------------------------------------------
# What the page says about chosen files before it sends them: the caption that each gets, or why it is unused.

MOST_BODY_BYTES = 2 * MOST_BYTES
_SHOWN_CHARACTERS = 300

Kind = Literal["problem", "note", "caption"]


class _Head(BaseModel):
    """The first line of the request. The content of the `attached` files follows it, in their order."""

    sizes: dict[str, NonNegativeInt]
    attached: list[str]


@dataclass
class Listing:
    """What becomes of chosen files.

    Attributes:
        rows: by name, what to say about a file, or about a video of the job that gets a caption.
            A sidecar that is shown as its video's caption has none.
        uploads: the files to send, but for photos and their captions; the videos first.
        photos: each with its file of a caption, if it has one.
        is_curated: whether there is anything for a job to do.
    """

    rows: dict[str, tuple[Kind, str]] = field(default_factory=dict)
    uploads: list[str] = field(default_factory=list)
    photos: dict[str, str | None] = field(default_factory=dict)
    is_curated: bool = False


def listing(storage: Storage | None, body: bytes) -> Listing:
    """Answer the page's request, for a job or for a new one. Raises JobError."""
    sizes, contents = _unpacked(body)
    found = Listing(photos=_photo_captions(sizes))
    others = {name: size for name, size in sizes.items() if name not in found.photos}
    left_out = why_left_out(storage, others)
    videos = [name for name in others if has_films_name(name) and name not in left_out]
    files = {name: data for name, data in contents.items() if name in others and name not in left_out}
    matches = preview(storage, videos, files, [name for name in left_out if has_films_name(name)])
    of_photos = set(found.photos.values()) - matches.readers.keys()
    found.uploads = sorted(
        (name for name in others if name not in of_photos), key=lambda name: not has_films_name(name)
    )
    found.is_curated = bool(videos) or any(matches.readers.values())
    for name in found.uploads:
        if name in left_out:
            found.rows[name] = "problem", f"left out: {left_out[name]}"
        elif row := _row(name, matches):
            found.rows[name] = row
    for video in matches.captions.keys() - sizes.keys():
        found.rows[video] = _video_row(video, matches)
    if not found.is_curated:  # captions would wait for a job that is never queued
        found.uploads = []
    for photo, caption in found.photos.items():
        found.rows[photo] = _photo_row(photo, sizes[photo], contents.get(caption or "", b""))
    return found


def _unpacked(body: bytes) -> tuple[dict[str, int], dict[str, bytes]]:
    stream = io.BytesIO(body)
    try:
        head = _Head.model_validate_json(stream.readline())
        return head.sizes, {name: stream.read(min(head.sizes[name], len(body))) for name in head.attached}
    except ValidationError, KeyError:
        raise JobError(400, "the body does not begin with the list of files") from None


def _photo_captions(names: Mapping[str, int]) -> dict[str, str | None]:
    texts = {posixpath.splitext(name)[0]: name for name in names if photos.suffix_of(name) == photos.CAPTION}
    chosen = (name for name in names if photos.suffix_of(name) in (*photos.TYPES, *photos.UNREADABLE))
    return {name: texts.get(posixpath.splitext(name)[0]) or texts.get(name) for name in chosen}


def _row(name: str, matches: Matches) -> tuple[Kind, str] | None:
    if has_films_name(name):
        return _video_row(name, matches)
    if name in matches.problems:
        return "problem", matches.problems[name]
    readers = matches.readers.get(name, [])
    is_shown_with_video = len(readers) == 1 and posixpath.basename(name).startswith(_stem(readers[0]))
    return ("note", f"describes {plural(len(readers), 'video')}") if readers and not is_shown_with_video else None


def _video_row(video: str, matches: Matches) -> tuple[Kind, str]:
    captions = matches.captions.get(video, [])
    kind, text = _caption_row(captions)
    if (earlier := matches.earlier.get(video, captions)) != captions:
        text += f" (replaces “{_caption_row(earlier)[1]}”)"
    return kind, text


def _stem(name: str) -> str:
    return posixpath.splitext(posixpath.basename(name))[0] + "."


def _photo_row(name: str, size: int, caption: bytes) -> tuple[Kind, str]:
    try:
        photos.check_fit(name, size)
    except JobError as error:
        return "problem", f"left out{str(error).removeprefix(name)}"
    text = caption.decode(encoding_of(caption, None), errors="replace").strip()
    return _caption_row([text] if text else [])


def _caption_row(captions: list[str]) -> tuple[Kind, str]:
    if not captions:
        return "note", "no caption"
    text = " · ".join(captions)
    return "caption", text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]} …"
