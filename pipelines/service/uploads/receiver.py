"""Videos and captions that are sent to a job. Each file is written beside the job's `uploads/`, and linked into it once
it is whole, so no job ever sees a part of one.
"""

import asyncio
import hashlib
import tempfile
import threading
import zlib
from collections import Counter
from collections.abc import AsyncIterable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, NoReturn

from curation.dataset.versions import REMOVAL
from curation.fetch.location import is_unicode
from curation.plural import plural
from curation.storage.storage import TEMPORARY_PREFIX, Storage
from pipelines.catalog.words import formatting
from pipelines.errors import Refused
from pipelines.inputs.folder import has_films_name
from pipelines.inputs.removed import read_removed
from pipelines.inputs.upload_captions import FOLDER, MOST_BYTES, STATE, UploadedCaptions
from pipelines.inputs.uploads import CAPTION_SUFFIXES, upload_name
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.record import Record
from pipelines.service.jobs.store import JobError
from pipelines.service.uploads import photos
from pipelines.service.uploads.broken import broken_uploads

_PART_BYTES = 240  # file systems allow 255, and a sidecar's name is longer than its video's
_NAME_BYTES = 700  # object stores allow 1024, with the dataset's path
_BLOCK_BYTES = 8 << 20
_NAMESAKE = "the dataset has another video of that name; rename it and its captions"
_HELD_BACK = "it describes a video that was refused or removed; to edit a caption, send it with the dataset's own video"


@dataclass
class Needed:
    """What becomes of the files that a client has.

    Attributes:
        missing: these are to be sent.
        arrived: videos that the job has, by name, size and checksum.
        left_out: by name, why the job would refuse the file.
        unconfirmed: missing videos whose name and size the job has. Ask again with their checksums, or send them.
    """

    missing: list[str] = field(default_factory=list)
    arrived: list[str] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)
    unconfirmed: list[str] = field(default_factory=list)


class Uploads:
    """The uploads of all jobs. Those of one owner's jobs together stay within `Jobs.upload_limit`."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._lock = threading.Lock()
        self._arriving: Counter[str] = Counter()
        self._at_most: dict[str, int] = {}  # bytes by owner, so that the folders are not listed for every file

    def check(
        self, job: str, sizes: Mapping[str, int], checksums: Mapping[str, int] | None = None, photo_bytes: int = 0
    ) -> Needed:
        """Say which of these files to send, and hold back the captions of refused videos.

        Args:
            checksums: the CRC-32 of some of the files.
            photo_bytes: of the photos that are sent beside them.

        Raises:
            JobError: as `receive`, for all of them together.
        """
        record = self._jobs.check_takes_uploads(job)
        storage, checksums = self._jobs.storage(job), checksums or {}
        stored, removed = _staying_sizes(storage, sizes), _removed_names(storage)
        needed = Needed(left_out=_why_left_out(sizes, stored, removed))
        for name in sizes:
            if name in needed.left_out:
                continue
            if name not in stored or not has_films_name(name):  # an edited caption can have the size that it had
                needed.missing.append(name)
            elif name not in checksums:
                needed.missing.append(name)
                needed.unconfirmed.append(name)
            elif checksums[name] == _stored_checksum(storage, name):
                needed.arrived.append(name)
            else:
                needed.left_out[name] = _NAMESAKE
        with self._changing_captions(job) as captions:
            captions.refuse([name for name, why in needed.left_out.items() if why == _NAMESAKE])
            captions.release(needed.arrived)
            refused = captions.refused().difference(needed.unconfirmed)
            needed.left_out |= dict.fromkeys(captions.unwanted_sidecars(needed.missing, refused, removed), _HELD_BACK)
        needed.missing = [name for name in needed.missing if name not in needed.left_out]
        new_bytes = sum(sizes[name] for name in {*needed.missing} - {*needed.unconfirmed})
        with self._lock:
            self._check_room(record.owner, new_bytes + photo_bytes)
        return needed

    async def receive(self, job: str, name: str, size: int, chunks: AsyncIterable[bytes]) -> None:
        """Store one file. Captions wait until the job is queued, and only a broken video is replaced.

        Raises:
            JobError: 422 a name, kind or table that is not taken, 409 a busy job or a name that is taken,
                413 over the limit, 400 fewer or more bytes than `size`, 507 no room on the disk.
        """
        if await asyncio.to_thread(self._is_sent_again, job, name, size):
            await self._compare(job, name, size, chunks)
            return
        record = await asyncio.to_thread(self._admit, job, size)
        try:
            with _writing(job, name), await asyncio.to_thread(self._staging_file, job) as file:
                await _read_body(name, size, chunks, file.write)
                await asyncio.to_thread(self._commit, record, name, file)
        finally:
            await asyncio.to_thread(self._release, record.owner, size)

    async def receive_photo(self, job: str, name: str, size: int, chunks: AsyncIterable[bytes]) -> str:
        """Store a photo, or the caption of a stored one, and return its name in the job. Raises as `receive`."""
        if why := _why_unfit_name(name):
            raise JobError(422, f"{name!r}: {why}")
        photos.check_fit(name, size)
        record = await asyncio.to_thread(self._admit, job, size)
        try:
            with _writing(job, name), await asyncio.to_thread(self._staging_file, job) as file:
                await _read_body(name, size, chunks, file.write)
                return await asyncio.to_thread(self._commit_photo, record, name, file)
        finally:
            await asyncio.to_thread(self._release, record.owner, size)

    def _is_sent_again(self, job: str, name: str, size: int) -> bool:
        """Return whether the job has a video of this name and size. Raises JobError if it does not take the file."""
        self._jobs.check_takes_uploads(job)
        if why := _why_unfit(name, size):
            raise JobError(422, f"{name!r}: {why}")
        storage = self._jobs.storage(job)
        stored_size = _staying_size(storage, name) if has_films_name(name) else None
        why = _why_taken(name, size, stored_size, _removed_names(storage))
        if why == _NAMESAKE:
            self._refuse(job, name)
        if why:
            raise JobError(409, f"{name}: {why}")
        if stored_size is not None:
            with self._changing_captions(job) as captions:
                captions.hold_back([name])  # the request may break off before the videos are compared
        return stored_size is not None

    async def _compare(self, job: str, name: str, size: int, chunks: AsyncIterable[bytes]) -> None:
        """Take a video that the job has already, as after a lost answer, and refuse any other."""
        storage, sent, stored = self._jobs.storage(job), hashlib.sha256(), hashlib.sha256()
        await _read_body(name, size, chunks, sent.update)

        def settle() -> None:
            with _writing(job, name):
                for block in _stored_blocks(storage, name):
                    stored.update(block)
            if sent.digest() != stored.digest():
                self._refuse(job, name)
            with self._changing_captions(job) as captions:
                captions.release([name])

        await asyncio.to_thread(settle)

    def _refuse(self, job: str, namesake: str) -> NoReturn:
        with self._changing_captions(job) as captions:
            captions.refuse([namesake])
        raise JobError(409, f"{namesake}: {_NAMESAKE}")

    @contextmanager
    def _changing_captions(self, job: str) -> Iterator[UploadedCaptions]:
        with self._jobs.captions_lock, _writing(job, "a file of captions"):
            self._jobs.check_takes_uploads(job)
            yield UploadedCaptions(self._jobs.storage(job))

    def _admit(self, job: str, size: int) -> Record:
        record = self._jobs.check_takes_uploads(job)
        with self._lock:
            self._check_room(record.owner, size)
            self._at_most[record.owner] += size
            self._arriving[record.owner] += size
        return record

    def _release(self, owner: str, size: int) -> None:
        with self._lock:
            self._arriving[owner] -= size

    def _check_room(self, owner: str, size: int) -> None:
        limit = self._jobs.upload_limit
        if owner not in self._at_most or self._at_most[owner] + size > limit:
            own = [self._jobs.storage(job.record.id) for job in self._jobs.list() if job.record.owner == owner]
            folders = (FOLDER, STATE, photos.FOLDER)
            stored = sum(sum(stored_sizes(storage, folder).values()) for storage in own for folder in folders)
            self._at_most[owner] = stored + self._arriving[owner]
        if self._at_most[owner] + size > limit:
            left = formatting.size(max(0, limit - self._at_most[owner]))
            said = f"the upload has {formatting.size(size)}, and {owner} has {left} left of {formatting.size(limit)}"
            raise JobError(413, f"{said}; delete a job, or ask the operator to raise --upload-limit")

    def _staging_file(self, job: str) -> IO[bytes]:
        """The job's next start deletes one that a killed service has left."""
        storage = self._jobs.storage(job)
        folder = storage.path() if storage.is_local else None
        return tempfile.NamedTemporaryFile(prefix=f"{TEMPORARY_PREFIX}upload-", dir=folder)

    def _whole_file(self, record: Record, name: str, file: IO[bytes]) -> Path:
        if self._jobs.check_takes_uploads(record.id).epoch != record.epoch:
            raise JobError(409, f"{record.id} was deleted while {name} arrived")
        file.flush()
        storage, staged = self._jobs.storage(record.id), Path(file.name)
        if storage.is_local:  # a temporary file is private, and the cluster may run as another user
            staged.chmod(storage.local("job.yaml").stat().st_mode)
        return staged

    def _commit_photo(self, record: Record, name: str, file: IO[bytes]) -> str:
        staged = self._whole_file(record, name, file)
        photos.check_unread(self._jobs, record.id)
        return photos.store(self._jobs.storage(record.id), name, staged)

    def _commit(self, record: Record, name: str, file: IO[bytes]) -> None:
        storage, staged = self._jobs.storage(record.id), self._whole_file(record, name, file)
        if not has_films_name(name):
            self._commit_captions(record.id, name, staged.read_bytes())
            return
        if storage.exists(f"{FOLDER}/{name}") and broken_uploads(storage, [name]):
            storage.remove(f"{FOLDER}/{name}")
        storage.create_from(f"{FOLDER}/{name}", staged)
        with self._changing_captions(record.id) as captions:
            captions.note_video(name)

    def _commit_captions(self, job: str, name: str, data: bytes) -> None:
        with self._changing_captions(job) as captions:
            removed = _removed_names(self._jobs.storage(job))
            if captions.unwanted_sidecars([name], captions.refused(), removed):
                raise JobError(409, f"{name}: {_HELD_BACK}")
            try:
                captions.collect(name, data, removed)
            except ValueError as error:
                raise JobError(422, f"{name}: {error}") from None


@contextmanager
def _writing(job: str, what: str) -> Iterator[None]:
    """Turn the errors of a job's storage into answers."""
    try:
        yield
    except FileExistsError, NotADirectoryError, IsADirectoryError:
        raise JobError(409, f"{what}: {job} has a file or folder of that name; rename it") from None
    except OSError as error:
        raise JobError(507, f"cannot write {what} into {job} ({error.strerror or error})") from None


async def _read_body(name: str, size: int, chunks: AsyncIterable[bytes], take: Callable[[bytes], object]) -> None:
    received = 0
    async for chunk in chunks:
        received += len(chunk)
        if received > size:
            break
        await asyncio.to_thread(take, chunk)
    if received != size:
        raise JobError(400, f"{name} did not arrive with its {plural(size, 'byte')}; send it again")


def _stored_blocks(storage: Storage, name: str) -> Iterator[bytes]:
    with storage.fs.open(storage.path(f"{FOLDER}/{name}"), "rb") as file:
        while block := file.read(_BLOCK_BYTES):
            yield block


def _stored_checksum(storage: Storage, name: str) -> int:
    checksum = 0
    for block in _stored_blocks(storage, name):
        checksum = zlib.crc32(block, checksum)
    return checksum


def stored_sizes(storage: Storage, folder: str = FOLDER) -> dict[str, int]:
    """Return the bytes of a job's uploads, by name."""
    storage.fs.invalidate_cache()
    found = storage.fs.find(storage.path(folder), detail=True)
    return {path.removeprefix(f"{storage.path(folder)}/"): int(entry["size"]) for path, entry in found.items()}


def _staying_sizes(storage: Storage, names: Collection[str]) -> dict[str, int]:
    """Return the bytes of the stored files of these names, without those that a new one would replace."""
    stored = {name: size for name, size in stored_sizes(storage).items() if name in names}
    broken = broken_uploads(storage, stored)
    return {name: size for name, size in stored.items() if name not in broken}


def _staying_size(storage: Storage, name: str) -> int | None:
    if not storage.exists(f"{FOLDER}/{name}") or broken_uploads(storage, [name]):
        return None
    return storage.size(f"{FOLDER}/{name}")


def _removed_names(storage: Storage) -> set[str]:
    if storage.exists(REMOVAL):  # it rewrites the tables too
        raise JobError(409, "`clipmill remove` is running on this dataset, or did not finish; finish it first")
    try:
        removed = read_removed(storage)
    except Refused as error:
        raise JobError(409, str(error)) from None
    return {name for each in removed if (name := upload_name(storage, each.source_uri))}


def why_left_out(storage: Storage | None, sizes: Mapping[str, int]) -> dict[str, str]:
    """Return why this job, or any, refuses some of these files, as far as their names and sizes tell."""
    stored, removed = (_staying_sizes(storage, sizes), _removed_names(storage)) if storage else ({}, set())
    return _why_left_out(sizes, stored, removed)


def _why_left_out(sizes: Mapping[str, int], stored: Mapping[str, int], removed: set[str]) -> dict[str, str]:
    reasons = {
        name: _why_taken(name, size, stored.get(name), removed) or _why_unfit(name, size)
        for name, size in sizes.items()
    }
    return {name: why for name, why in reasons.items() if why}


def _why_unfit_name(name: str) -> str:
    if not is_unicode(name) or any(character < " " or character == "\\" for character in name) or "::" in name:
        return "its name has a control character, a backslash or ::; rename it"
    parts = name.split("/")
    if any(not part or part.startswith(".") for part in parts):
        return "a part of its path is empty or begins with a dot; rename it"
    if len(name.encode()) > _NAME_BYTES or any(len(part.encode()) > _PART_BYTES for part in parts):
        return "its name is too long; rename it"
    return ""


def _why_unfit(name: str, size: int) -> str:
    """Return why no job takes this file, or nothing."""
    if why := _why_unfit_name(name):
        return why
    if not has_films_name(name) and not name.lower().endswith(CAPTION_SUFFIXES):
        return "it is neither a video nor a file of captions, and archives are not unpacked"
    if not has_films_name(name) and size > MOST_BYTES:
        return f"a file of captions may have at most {MOST_BYTES >> 20} MiB; split it"
    return "" if size else "it is empty"


def _why_taken(name: str, size: int, stored_size: int | None, removed: set[str]) -> str:
    """Return why this job does not take the name, or nothing."""
    if name in removed:
        return "a video of that name was removed from this dataset"
    if has_films_name(name) and stored_size not in (None, size):
        return _NAMESAKE
    return ""
