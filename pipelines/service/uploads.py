"""Videos and captions that are sent to a job. Each file is written beside the job's `uploads/`, and linked into it once
it is whole, so no job ever sees a part of one.
"""

import asyncio
import tempfile
import threading
from collections import Counter
from collections.abc import AsyncIterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from curation.dataset.storage import TEMPORARY_PREFIX, Storage
from curation.fetch.location import is_unicode
from curation.plural import plural
from pipelines.catalog.words import formatting
from pipelines.errors import Refused
from pipelines.inputs.folder import has_films_name
from pipelines.inputs.removed import read_removed
from pipelines.inputs.uploads import CAPTION_SUFFIXES, FOLDER, TABLE_SUFFIXES, names_beside, upload_name
from pipelines.service.jobs import JobError, Jobs
from pipelines.service.record import Record

_PART_BYTES = 240  # file systems allow 255, and a sidecar's name is longer than its video's
_NAME_BYTES = 700  # object stores allow 1024, with the dataset's path


@dataclass
class Needed:
    """What becomes of the files that a client has.

    Attributes:
        missing: these are to be sent.
        arrived: videos that the job has, by name and size.
        left_out: by name, why the job would refuse the file.
    """

    missing: list[str] = field(default_factory=list)
    arrived: list[str] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)


class Uploads:
    """The uploads of all jobs. Those of one owner's jobs together stay within `Jobs.upload_limit`."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._lock = threading.Lock()
        self._arriving: Counter[str] = Counter()
        self._at_most: dict[str, int] = {}  # bytes by owner, so that the folders are not listed for every file

    def check(self, job: str, sizes: Mapping[str, int]) -> Needed:
        """Say which of these files to send. Raises JobError as `receive`, for all of them together."""
        record = self._jobs.check_takes_uploads(job)
        storage = self._jobs.storage(job)
        stored, removed, needed = stored_sizes(storage), _removed_names(storage), Needed()
        refused = {name: _why_taken(name, size, stored.get(name), removed) for name, size in sizes.items()}
        their_sidecars = {each for name, why in refused.items() if why for each in names_beside(name)}
        has_namesake = any(why and name in stored for name, why in refused.items())
        for name, size in sizes.items():
            if why := _why_unfit(name, size) or refused[name]:
                needed.left_out[name] = why
            elif name in their_sidecars or (has_namesake and name.lower().endswith(TABLE_SUFFIXES)):
                needed.left_out[name] = "it describes a video that is left out, and would caption another one"
            elif name in stored and has_films_name(name):
                needed.arrived.append(name)
            else:  # an edited caption can have the size that it had
                needed.missing.append(name)
        with self._lock:
            self._check_room(record.owner, sum(sizes[name] for name in needed.missing))
        return needed

    async def receive(self, job: str, name: str, size: int, chunks: AsyncIterable[bytes]) -> None:
        """Store one file. A caption replaces an earlier one, and a video never does.

        Raises:
            JobError: 422 a name or kind that is not taken, 409 a busy job or a name that is taken, 413 over the limit,
                400 fewer or more bytes than `size`, 507 no room on the disk.
        """
        record = await asyncio.to_thread(self._admit, job, name, size)
        try:
            with await asyncio.to_thread(self._staging_file, job) as file:
                async for chunk in chunks:
                    await asyncio.to_thread(file.write, chunk)
                    if file.tell() > size:
                        break
                if file.tell() != size:
                    raise JobError(400, f"{name} did not arrive with its {plural(size, 'byte')}; send it again")
                await asyncio.to_thread(self._commit, record, name, file)
        except (FileExistsError, NotADirectoryError, IsADirectoryError):
            raise JobError(409, f"{name}: {job} has a file or folder of that name; rename it") from None
        except OSError as error:
            raise JobError(507, f"{name}: cannot write it into {job} ({error.strerror or error})") from None
        finally:
            await asyncio.to_thread(self._release, record.owner, size)

    def _admit(self, job: str, name: str, size: int) -> Record:
        record = self._jobs.check_takes_uploads(job)
        if why := _why_unfit(name, size):
            raise JobError(422, f"{name!r}: {why}")
        storage = self._jobs.storage(job)
        if why := _why_taken(name, size, _stored_size(storage, name), _removed_names(storage)):
            raise JobError(409, f"{name}: {why}")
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
            own = [job.record.id for job in self._jobs.list() if job.record.owner == owner]
            stored = sum(sum(stored_sizes(self._jobs.storage(job)).values()) for job in own)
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

    def _commit(self, record: Record, name: str, file: IO[bytes]) -> None:
        if self._jobs.check_takes_uploads(record.id).epoch != record.epoch:
            raise JobError(409, f"{record.id} was deleted while {name} arrived")
        file.flush()
        storage, staged = self._jobs.storage(record.id), Path(file.name)
        if storage.is_local:  # a temporary file is private, and the cluster may run as another user
            staged.chmod(storage.local("job.yaml").stat().st_mode)
        if not has_films_name(name):
            storage.remove(f"{FOLDER}/{name}")
        elif _stored_size(storage, name) == file.tell():  # sent again, because the answer was lost
            return
        storage.create_from(f"{FOLDER}/{name}", staged)


def stored_sizes(storage: Storage) -> dict[str, int]:
    """Return the bytes of a job's uploads, by name."""
    storage.fs.invalidate_cache()
    found = storage.fs.find(storage.path(FOLDER), detail=True)
    return {path.removeprefix(f"{storage.path(FOLDER)}/"): int(entry["size"]) for path, entry in found.items()}


def _stored_size(storage: Storage, name: str) -> int | None:
    return storage.size(f"{FOLDER}/{name}") if storage.exists(f"{FOLDER}/{name}") else None


def _removed_names(storage: Storage) -> set[str]:
    try:
        removed = read_removed(storage)
    except Refused as error:
        raise JobError(409, str(error)) from None
    return {name for each in removed if (name := upload_name(storage, each.source_uri))}


def _why_unfit(name: str, size: int) -> str:
    """Return why no job takes this file, or nothing."""
    if not is_unicode(name) or any(character < " " or character == "\\" for character in name) or "::" in name:
        return "its name has a control character, a backslash or ::; rename it"
    parts = name.split("/")
    if any(not part or part.startswith(".") for part in parts):
        return "a part of its path is empty or begins with a dot; rename it"
    if len(name.encode()) > _NAME_BYTES or any(len(part.encode()) > _PART_BYTES for part in parts):
        return "its name is too long; rename it"
    if not has_films_name(name) and not name.lower().endswith(CAPTION_SUFFIXES):
        return "it is neither a video nor a file of captions, and archives are not unpacked"
    return "" if size else "it is empty"


def _why_taken(name: str, size: int, stored_size: int | None, removed: set[str]) -> str:
    """Return why this job does not take the name, or nothing."""
    if name in removed:
        return "a video of that name was removed from this dataset"
    if has_films_name(name) and stored_size not in (None, size):
        return "the dataset has another video of that name; rename it"
    return ""
