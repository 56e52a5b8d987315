"""What the pages load besides themselves: clips and thumbnails straight out of the media tars, and downloads.

A clip is served by HTTP range (RFC 9110, section 14): the range asked for becomes a range of the tar. A request names
a dataset and a clip, never a path. The path comes from the clip's row; because a dataset is data too, it must be the
plain name of a tar that lies in the media folder of the dataset, or of a part that it was merged from.
"""

import asyncio
import io
import os
import re
import tempfile
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

import av
import pyarrow as pa
import pyarrow.parquet as pq
from fastapi import APIRouter, HTTPException, Request
from fastapi.concurrency import run_in_threadpool
from fastapi.responses import FileResponse, Response, StreamingResponse
from pyarrow import csv
from starlette.background import BackgroundTask

from curation.clips.correction import stored_parts
from curation.clips.delivery import COLUMNS, Delivery, plan_delivery
from curation.clips.render import render
from curation.dataset.column_reader import SchemaError
from curation.dataset.media import missing
from curation.errors import CannotDecode
from curation.rules.rules import Rules, RulesError
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.tables.media import KeyFrame, clip_media, clip_thumbnail
from pipelines.catalog.verdicts.records import TABLE
from pipelines.catalog.words.display import Part, delivered_thumbnail, for_player, part_of
from pipelines.catalog.words.spreadsheet import cells
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.registry import Registry
from pipelines.dashboard.common.static_files import static_file
from pipelines.dashboard.common.view import read_view

# ----------------------------------------------------------------------------------------------------------------------
# Videos of clips as they are exported, or in a codec that a browser plays, made when a page asks for them.

_KEPT_BYTES = 128 << 20


class DeliveredVideos:
    """Renders one video at a time, and keeps the latest ones: a player asks for each in several ranges."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()
        self._kept: OrderedDict[tuple[str, str, Delivery], bytes] = OrderedDict()

    async def get(self, request: Request, dataset: Dataset, row: dict[str, Any], delivery: Delivery) -> bytes | None:
        """The mp4; None if the browser no longer waits at its turn, as when the pointer has moved to another tile.

        Raises:
            CannotDecode: the stored clip is missing or damaged.
        """
        key = dataset.storage.uri, row["clip_id"], delivery
        if key in self._kept:
            self._kept.move_to_end(key)
            return self._kept[key]
        async with self._turn:
            if key not in self._kept and not await request.is_disconnected():
                stored = await run_in_threadpool(clip_media, dataset, row)
                self._kept[key] = await run_in_threadpool(render, stored, for_player(delivery))
                while len(self._kept) > 1 and sum(map(len, self._kept.values())) > _KEPT_BYTES:
                    self._kept.popitem(last=False)
            return self._kept.get(key)


# ----------------------------------------------------------------------------------------------------------------------
# Whether a browser plays a stored clip as it is. Its row has the codec, but only its header has the pixel format.

Read = Callable[[int, int], bytes]
"""So many bytes from an offset."""

_PLAIN_PIXELS = ("yuv420p", "yuvj420p")  # with more bits or more chroma, playback depends on the viewer's hardware
_READ_AHEAD_BYTES = 256 << 10  # each read is a request to an object store


def plain_codec(size: int, read: Read) -> str | None:
    """Return the codec of an mp4 in 8-bit 4:2:0; None for any other file. Raises OSError if `read` does."""
    try:
        with av.open(io.BufferedReader(_Ranges(size, read), _READ_AHEAD_BYTES), "r", format="mp4") as container:
            if not container.streams.video:
                return None
            video = container.streams.video[0].codec_context
            return video.codec.canonical_name if video.pix_fmt in _PLAIN_PIXELS else None
    except av.FFmpegError:
        return None


class _Ranges(io.RawIOBase):
    """A file of which only the parts that are read are fetched."""

    def __init__(self, size: int, read: Read) -> None:
        self._size, self._read, self._offset = size, read, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        origin = {io.SEEK_SET: 0, io.SEEK_CUR: self._offset, io.SEEK_END: self._size}[whence]
        self._offset = max(0, origin + offset)
        return self._offset

    def readinto(self, buffer: Any) -> int:
        count = min(len(buffer), self._size - self._offset)
        data = self._read(self._offset, count) if count > 0 else b""
        buffer[: len(data)] = data
        self._offset += len(data)
        return len(data)


# ----------------------------------------------------------------------------------------------------------------------

_MEDIA = re.compile(r"(\d+/)*[A-Za-z0-9][A-Za-z0-9_.-]*\.tar")
_RANGE = re.compile(r"bytes=(\d*)-(\d*)")
_CHUNK = 1 << 20
_KNOWN_CODECS = 10_000  # a player asks for each clip in several ranges
_Planned = tuple[OpenDataset, dict[str, Any], Delivery]


def routes(registry: Registry) -> APIRouter:
    """The routes for these datasets."""
    router, videos = APIRouter(), DeliveredVideos()
    router.add_api_route("/static/{version}/{name:path}", static_file, include_in_schema=False)

    def dataset(name: str) -> OpenDataset:
        found = registry.get(name)
        if found is None:
            raise HTTPException(404, f"no dataset is called {name!r}")
        return found.pinned()

    def row(name: str, clip_id: str, place: int | None, anew: bool = False) -> tuple[OpenDataset, dict[str, Any]]:
        where = dataset(name)
        try:
            if anew:
                where.refresh()
                where.dataset.media.forget_parts()
            found = where.stored(clip_id, place)
        except (DatasetError, SchemaError) as error:
            raise HTTPException(404, str(error)) from None
        if found is None:
            raise HTTPException(404, f"no clip of {name!r} is called {clip_id!r}")
        return where, found

    def piece(request: Request, name: str, clip_id: str, place: int | None, what: str, kind: str) -> Response:
        where, found = row(name, clip_id, place)
        try:
            return _piece(request, where, found, what, kind)
        except FileNotFoundError:  # the end of a job moves the clips of small films
            where, found = row(name, clip_id, place, anew=True)
        try:
            return _piece(request, where, found, what, kind)
        except FileNotFoundError:
            raise HTTPException(404, missing(found["media_file"])) from None

    def planned(name: str, clip_id: str, place: int | None, limit: float | None, part: Part) -> _Planned:
        where, found = row(name, clip_id, place)
        check_media(where, found["media_file"] or "")
        storage, path = where.dataset.media.locate(found["media_file"])
        if not storage.exists(path):  # moved, as in `piece`
            where, found = row(name, clip_id, place, anew=True)
        if not found.keys() >= set(COLUMNS):  # a tile of Browse, with fewer columns
            found = where.clip(clip_id, place) or found
        check_parts(where, found)
        return where, found, part_of(plan_delivery(found, limit), part)

    def is_recut(name: str, clip_id: str, place: int | None) -> bool:
        """Whether it was trimmed, split or joined: then it is no range of a tar."""
        where, found = row(name, clip_id, place)
        return found["media_offset"] is None and clip_id in where.snapshot.edits.corrected

    @lru_cache(_KNOWN_CODECS)
    def codec_of(name: str, clip_id: str, place: int | None, size: int) -> str | None:
        """The `size` tells a clip from an earlier one with its id, such as that of a deleted job."""
        return plain_codec(*_member(*row(name, clip_id, place), "media"))

    def needs_encoding(name: str, clip_id: str, place: int | None, plays: str | None) -> bool:
        if is_recut(name, clip_id, place):
            return True
        if plays is None:
            return False
        try:
            size = row(name, clip_id, place)[1]["media_size"]
            return codec_of(name, clip_id, place, size) not in plays.split(",")
        except FileNotFoundError:  # it has moved, and `planned` finds it
            return True

    @router.get("/d/{name}/clip/{clip_id}.mp4")
    async def clip(
        request: Request,
        name: str,
        clip_id: str,
        place: int | None = None,
        delivery: str = "",
        crop_limit: float | None = None,
        part: Part = "delivered",
        plays: str | None = None,
    ) -> Response:
        """The stored clip; with `delivery`, whose value only tells a browser's cache of a change, its `part`.

        With `plays`, the codecs that the browser decodes in 8-bit 4:2:0, any other stored clip comes as H.264.
        """
        if not delivery and not await run_in_threadpool(needs_encoding, name, clip_id, place, plays):
            return await run_in_threadpool(piece, request, name, clip_id, place, "media", "video/mp4")
        where, found, plan = await run_in_threadpool(
            planned, name, clip_id, place, crop_limit, part if delivery else "stored"
        )
        try:
            data = await videos.get(request, where.dataset, found, plan)
        except CannotDecode as error:
            raise HTTPException(404, str(error)) from None
        if data is None:
            return Response(status_code=204)
        return ranged(request, len(data), f"{clip_id}-{plan.key}", "video/mp4", lambda at, n: data[at : at + n])

    @router.get("/d/{name}/clip/{clip_id}.jpg")
    @as_listed(shared=True)
    def thumbnail(
        request: Request,
        name: str,
        clip_id: str,
        place: int | None = None,
        delivery: str = "",
        crop_limit: float | None = None,
        part: Part = "delivered",
        frame: KeyFrame = "middle",
    ) -> Response:
        if frame == "middle" and not delivery and not is_recut(name, clip_id, place):
            return piece(request, name, clip_id, place, "thumbnail", "image/jpeg")
        where, found, plan = planned(name, clip_id, place, crop_limit, part if delivery else "stored")
        try:
            stored = clip_thumbnail(where.dataset, found, frame, plan.trim)
        except CannotDecode as error:
            raise HTTPException(404, str(error)) from None
        if not stored:
            raise HTTPException(404, "this clip has no thumbnail")
        data = delivered_thumbnail(stored, plan)
        return ranged(request, len(data), f"{clip_id}-{plan.key}", "image/jpeg", lambda at, n: data[at : at + n])

    @router.get("/d/{name}/download.{kind}")
    def download(request: Request, name: str, kind: str) -> Response:
        where = dataset(name)
        if kind not in ("csv", "parquet"):
            raise HTTPException(404, "there are download.csv and download.parquet")
        try:
            where.refresh()  # the rows are read from the files of now
            view = read_view(where, request.query_params)
            bounds = where.bounds(view.rules, view.recorded)
        except (RulesError, DatasetError, SchemaError) as error:
            raise HTTPException(400, str(error)) from None
        handle, path = tempfile.mkstemp(suffix=f".{kind}", prefix="clipmill-")
        os.close(handle)
        shown = _downloaded(where.snapshot, view.rules)
        whole = pa.schema([*TABLE, *map(where.snapshot.clip_schema.field, shown)], TABLE.metadata)
        where.write_decided(bounds, shown, (_CsvWriter if kind == "csv" else pq.ParquetWriter)(path, whole))
        media_type = "text/csv; charset=utf-8" if kind == "csv" else "application/vnd.apache.parquet"
        name = f"{view.saved or 'decision'}.{kind}"
        return FileResponse(path, media_type=media_type, filename=name, background=BackgroundTask(os.unlink, path))

    return router


def _downloaded(scores: Snapshot, rules: Rules) -> list[str]:
    """The columns of a download: where a clip is from, its scores, and the stored columns that have a rule."""
    ruled = [rule.score for rule in rules.rules if rule.score in scores.clip_schema.names and rule.score != "clip_id"]
    return list(dict.fromkeys(["source_uri", "start_s", "duration_s", *(each.column for each in scores.known), *ruled]))


class _CsvWriter:
    """Record batches as CSV, with the interface of a ParquetWriter."""

    def __init__(self, path: str, whole: pa.Schema) -> None:
        self._header = cells(pa.array(whole.names)).to_pylist()
        self._writer = csv.CSVWriter(path, pa.schema([(name, pa.string()) for name in self._header]))

    def write_batch(self, batch: pa.RecordBatch) -> None:
        self._writer.write_table(pa.table([cells(column) for column in batch.columns], names=self._header))

    def close(self) -> None:
        self._writer.close()


def _piece(request: Request, where: OpenDataset, row: dict[str, Any], what: str, kind: str) -> Response:
    """A clip or a thumbnail, whole or the range asked for. Raises FileNotFoundError without its tar."""
    size, read = _member(where, row, what)
    return ranged(request, size, f"{row['clip_id']}-{what}", kind, read)


def _member(where: OpenDataset, row: dict[str, Any], what: str) -> tuple[int, Read]:
    """The size of a stored clip or thumbnail, and what reads it."""
    name, offset, size = row["media_file"], row[f"{what}_offset"], row[f"{what}_size"]
    if not name or not size or offset is None or offset < 0 or size < 0:
        raise HTTPException(404, f"this clip has no {what}")
    check_media(where, name)
    storage, path = where.dataset.media.locate(name)
    if what == "thumbnail" and not storage.is_local:
        with suppress(OSError):  # one request if all is well; else the size says what is wrong
            if len(data := storage.read_range(path, offset, size)) == size:
                return size, lambda at, count: data[at : at + count]
    if offset + size > storage.fs.size(storage.path(path)):
        raise HTTPException(404, f"media/{name} is shorter than the clip's row says")
    return size, lambda at, count: storage.read_range(path, offset + at, count)


def ranged(request: Request, size: int, tag: str, kind: str, read: Read) -> Response:
    """Answer with the range of `size` bytes that the request asks for. `tag` names their content."""
    first, last, partial = _asked(request.headers.get("range"), size)
    headers = {
        "Accept-Ranges": "bytes",
        "Content-Length": str(last - first + 1),
        "Cache-Control": "private, max-age=3600",
        "ETag": f'"{tag}-{size}"',
        "X-Content-Type-Options": "nosniff",
    }
    if partial:
        headers["Content-Range"] = f"bytes {first}-{last}/{size}"

    def body() -> Iterator[bytes]:
        for at in range(first, last + 1, _CHUNK):
            yield read(at, min(_CHUNK, last + 1 - at))

    return StreamingResponse(body(), status_code=206 if partial else 200, media_type=kind, headers=headers)


def check_parts(where: OpenDataset, row: dict[str, Any]) -> None:
    """`check_media` of every stored clip that a clip is made of."""
    for part in stored_parts(row):
        check_media(where, part["media_file"] or "")


def check_media(where: OpenDataset, name: str) -> None:
    """Refuse (404) whatever is not a tar directly inside the dataset's media folder, links out of it included."""
    if not _MEDIA.fullmatch(name):
        raise HTTPException(404, "this clip's row does not name a media tar")
    try:
        storage, path = where.dataset.media.locate(name)
    except OSError as error:
        raise HTTPException(404, str(error)) from None
    if storage.is_local:
        folder = os.path.realpath(storage.path("media"))
        if os.path.dirname(os.path.realpath(storage.path(path))) != folder:
            raise HTTPException(404, "this clip's media lies outside the dataset")


def _asked(header: str | None, size: int) -> tuple[int, int, bool]:
    """(first, last, whether it is a part) of the range that a request asks for. Raises HTTPException(416)."""
    if header is None:
        return 0, size - 1, False
    match = _RANGE.fullmatch(header.strip())
    if match is None:  # several ranges, or another unit: the whole thing is a correct answer
        return 0, size - 1, False
    begin, end = match.groups()
    if begin:
        first, last = int(begin), min(int(end), size - 1) if end else size - 1
    elif end and int(end) > 0:
        first, last = max(0, size - int(end)), size - 1
    else:
        first, last = size, size - 1
    if first >= size or first > last:
        raise HTTPException(416, "no such range", headers={"Content-Range": f"bytes */{size}"})
    return first, last, True
