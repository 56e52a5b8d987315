"""What the page says about chosen files before it sends them: the caption that each gets, or why it is unused."""

import io
import posixpath
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from pydantic import BaseModel, NonNegativeInt, ValidationError

from curation.lists.text import encoding_of
from curation.plural import plural
from curation.storage.storage import Storage
from pipelines.inputs.folder import has_films_name
from pipelines.inputs.upload_captions import MOST_BYTES, Matches, preview
from pipelines.service.jobs.store import JobError
from pipelines.service.uploads import photos
from pipelines.service.uploads.receiver import why_left_out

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
        rows: by name, what to say about a file. A sidecar that is shown as its video's caption has none.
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
        elif row := _row(name, matches, sizes):
            found.rows[name] = row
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
    except (ValidationError, KeyError):
        raise JobError(400, "the body does not begin with the list of files") from None


def _photo_captions(names: Mapping[str, int]) -> dict[str, str | None]:
    texts = {posixpath.splitext(name)[0]: name for name in names if photos.suffix_of(name) == photos.CAPTION}
    chosen = (name for name in names if photos.suffix_of(name) in (*photos.TYPES, *photos.UNREADABLE))
    return {name: texts.get(posixpath.splitext(name)[0]) or texts.get(name) for name in chosen}


def _row(name: str, matches: Matches, chosen: Mapping[str, int]) -> tuple[Kind, str] | None:
    if has_films_name(name):
        return _caption_row(matches.captions.get(name, []))
    if name in matches.problems:
        return "problem", matches.problems[name]
    readers = matches.readers.get(name, [])
    if len(readers) == 1 and readers[0] not in chosen:
        kind, caption = _caption_row(matches.captions.get(readers[0], []))
        return kind, f"for {readers[0]}: {caption}"
    is_shown_with_video = len(readers) == 1 and posixpath.basename(name).startswith(_stem(readers[0]))
    return ("note", f"describes {plural(len(readers), 'video')}") if readers and not is_shown_with_video else None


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
