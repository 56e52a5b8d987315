"""Files that appear complete under their final name or not at all, on a local path or any fsspec URL.

On a local file system: a temporary name in the same folder, then an atomic rename. On an object store an upload is
atomic by itself, in one request or in parts, and one that fails leaves the object that was there: so nothing is to be
cleaned up after it. What is streamed is made on this machine first, because closing an object half written would upload
the half. Nothing here appends or rewrites in place.

A local change is on the disk when its call returns, so a power cut leaves what a killed process would.
The changes of a driver, worker or rank are made only while it is current (`curation.storage.attempts`).
"""

import errno
import math
import os
import shutil
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import IO, Any

import fsspec
import pyarrow as pa
from fsspec.implementations.local import LocalFileSystem

from curation.errors import writing_scratch
from curation.fetch.failures import describe_failure
from curation.fetch.location import file_system, local_uri
from curation.scratch import scratch_file
from curation.storage import store_cache
from curation.storage.arrow_memory import arrow_file
from curation.storage.fence import Fence, check_all, deleting, fence_for, nearest_fence, spares_of
from curation.storage.segment_copies import keep_copy, read_copy
from curation.storage.store_cache import Entry, Listings
from curation.storage.sync import make_folder, sync, sync_folder

TEMPORARY_PREFIX = ".tmp-"
"""Names that a killed writer may leave behind; no reader looks at them and `remove_leftovers` deletes them."""
DESKTOP_FILES = ("._", ".DS_Store", "Thumbs.db", "desktop.ini")
"""How the names begin that macOS and Windows add to folders on their own. They are ignored everywhere."""

REQUESTS_AT_ONCE = 16  # to an object store
_DELETED_AT_ONCE = 1000
_READ_AHEAD_BYTES = 256 << 10  # the small columns of a large Parquet file come in one request
_LARGE_FOLDERS = ("clips", "media")
_SMALL_TREE_FILES = 300  # listing more takes longer than listing the few folders that are needed
_large_trees: set[str] = set()
_ALREADY_THERE = ("PreconditionFailed", "412", "ConditionalRequestConflict")
_CANNOT_RENAME = (errno.ENOTSUP, errno.ENOSYS)
_CANNOT_LINK = (*_CANNOT_RENAME, errno.EPERM, errno.EXDEV, errno.EMLINK)

_STAMP = ("size", "mtime", "created", "LastModified", "ETag", "updated", "etag", "last_modified")
"""What file systems call a file's size, time and content hash; each of them has some."""


class Storage:
    """One folder tree, addressed by paths relative to its root, `/`-separated.

    What goes wrong is an OSError, whatever the file system behind it raises.
    """

    def __init__(self, root: str | Path) -> None:
        """Open the tree at `root` (a local path or a URL that fsspec knows). Creates nothing."""
        self.root = str(root)
        self.fs: fsspec.AbstractFileSystem
        self.fs, path = file_system(self.root)
        self.base = path.rstrip("/") or "/"

    @property
    def is_local(self) -> bool:
        """Whether the tree is a folder of this machine."""
        return isinstance(self.fs, LocalFileSystem)

    @property
    def is_s3(self) -> bool:
        """Whether the tree is on S3, which lists, copies and deletes in fewer requests than fsspec's methods do."""
        return hasattr(self.fs, "call_s3")

    @property
    def uri(self) -> str:
        """The root as a process in another folder opens it."""
        return local_uri(self.base) if self.is_local else self.root

    def path(self, name: str = "") -> str:
        """The path of `name` inside the file system (without the protocol)."""
        return f"{self.base}/{name}" if name else self.base

    def url(self, name: str = "") -> str:
        """The path of `name` as a person or another program would write it."""
        return self.path(name) if self.is_local else self.fs.unstrip_protocol(self.path(name))

    def local(self, name: str = "") -> Path:
        """The path of `name` as a pathlib path. Raises ValueError when the tree is not local."""
        if not self.is_local:
            raise ValueError(f"{self.root}: not a local folder")
        return Path(self.path(name))

    def exists(self, name: str = "") -> bool:
        """Whether a file or folder of that name is there now."""
        if name and self._is_listed(name):
            return self._entry(name) is not None
        self.fs.invalidate_cache()
        with self._faults(name):
            return bool(self.fs.exists(self.path(name)))

    def read(self, name: str) -> bytes:
        """All bytes of one file. Raises FileNotFoundError."""
        return self._read_version(name, self._info(name)) if self._is_listed(name) else self._fetch(name)

    def modified_at(self, name: str) -> float:
        """Return when a file was last written, in seconds since 1970, or 0 if the file system cannot tell."""
        try:
            return float(self.fs.modified(self.path(name)).timestamp())
        except NotImplementedError:
            return 0.0

    def size(self, name: str) -> int:
        """Of one file, in bytes. Raises FileNotFoundError."""
        return int(self._info(name)["size"])

    def open(self, name: str) -> IO[bytes] | pa.NativeFile:
        """A file to read parts of, such as a Parquet file. From a store, a small one is fetched whole.

        Raises:
            FileNotFoundError: there is none.
        """
        if self.is_local:
            return pa.OSFile(self.path(name))
        entry = self._info(name)
        if entry["size"] <= store_cache.SMALL_BYTES:
            return arrow_file(self._read_version(name, entry))
        with self._faults(name):
            return self.fs.open(self.path(name), "rb", block_size=_READ_AHEAD_BYTES, cache_type="readahead")

    def _read_version(self, name: str, entry: Entry) -> bytes:
        version = store_cache.version_of(self.url(name), entry)
        if version is None or (data := store_cache.kept(version)) is None:
            data = self._fetch(name)
        if version is not None and len(data) == entry["size"]:
            store_cache.keep(version, data)
        return data

    def _fetch(self, name: str) -> bytes:
        if not self.is_local and (copy := read_copy(self.url(name))) is not None:
            return copy
        with self._faults(name):
            return bytes(self.fs.cat_file(self.path(name)))

    def _info(self, name: str) -> Entry:
        if not self._is_listed(name):
            self.fs.invalidate_cache()
            with self._faults(name):
                return dict(self.fs.info(self.path(name)))
        if (entry := self._entry(name)) is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), self.url(name))
        return entry

    def _is_listed(self, name: str) -> bool:
        """Whether a listing answers for a file. A folder that may have millions is not listed for one of them."""
        if (held := self._listings()) is None:
            return False
        folder = name.rpartition("/")[0]
        is_missing = self.url() in held and folder not in held[self.url()]
        return folder not in _LARGE_FOLDERS or self.url(folder) in held or is_missing

    def list_tree(self) -> None:
        """In an `as_listed` block, list a small tree now, so that no `Storage` of a folder in it needs a request."""
        self._listings()

    def _listings(self) -> Listings | None:
        """Those of the current `as_listed` block. S3 lists all folders of a small tree in one request."""
        held = None if self.is_local else store_cache.listings()
        if held is None or self.url() in held or self.url() in _large_trees or not self.is_s3:
            return held
        bucket, prefix, _ = self.fs.split_path(f"{self.base}/")
        with suppress(OSError), self._faults(""):  # listing a folder will say what is wrong
            options = {"Bucket": bucket, "Prefix": prefix, "MaxKeys": _SMALL_TREE_FILES, **self.fs.req_kw}
            reply = self.fs.call_s3("list_objects_v2", **options)
            if reply["IsTruncated"]:
                _large_trees.add(self.url())
            else:
                tree = _by_folder({each["Key"].removeprefix(prefix): each for each in reply.get("Contents", ())})
                held |= {self.url(folder): entries for folder, entries in tree.items()}
        return held

    def _entry(self, name: str) -> Entry | None:
        folder, _, leaf = name.rpartition("/")
        return self._entries(folder).get(leaf)

    def _entries(self, folder: str) -> dict[str, Entry]:
        """Its files and folders by name; none if it does not exist."""
        held = self._listings()
        if held is not None and (known := held.get(self.url(folder))) is not None:
            return known
        entries = []
        if held is None or not folder or self._entry(folder) is not None:
            self.fs.invalidate_cache()
            with self._faults(folder), suppress(FileNotFoundError):
                entries = self.fs.ls(self._as_folder(folder), detail=True)
        found = {str(each["name"]).rstrip("/").rpartition("/")[2]: each for each in entries}
        if held is not None:
            held[self.url(folder)] = found
        return found

    def _as_folder(self, folder: str) -> str:
        """With a final slash, S3 is not also asked for a file of that name."""
        return f"{self.path(folder)}/" if self.is_s3 else self.path(folder)

    def read_range(self, name: str, offset: int, size: int) -> bytes:
        """`size` bytes from `offset`: how a clip is taken out of its tar."""
        version = store_cache.version_of(self.url(name), self._info(name)) if self._is_listed(name) else None
        if version is None or (data := store_cache.kept((version, offset, size))) is None:
            with self._faults(name):
                data = bytes(self.fs.cat_file(self.path(name), start=offset, end=offset + size))
        if version is not None:
            store_cache.keep((version, offset, size), data)
        return data

    def download(self, name: str, path: str) -> None:
        """Copy a file to this path of this machine."""
        if self._is_listed(name) and self._info(name)["size"] <= store_cache.SMALL_BYTES:
            Path(path).write_bytes(self.read(name))
            return
        with self._faults(name):
            self.fs.get_file(self.path(name), path)

    def write(self, name: str, data: bytes | memoryview) -> None:
        """Put a whole file under its final name, atomically. Raises OSError."""
        if self.is_local:
            try:
                self._write_local(name, data)
            except FileNotFoundError:  # a job that starts just now has taken the temporary file for a leftover
                if not self.exists(os.path.dirname(name)):
                    raise
                self._write_local(name, data)
        else:
            with self._changing(name), self._putting(self.path(name), len(data := bytes(data))) as path:
                self.fs.pipe_file(path, data)
            keep_copy(self.url(name), data)

    def update(self, name: str, data: bytes) -> None:
        """`write` a small file, unless it has this content. To write takes a store three times the requests."""
        with suppress(FileNotFoundError):
            if self.read(name) == data:
                return
        self.write(name, data)

    def _write_local(self, name: str, data: bytes | memoryview) -> None:
        try:
            with self.new_file(name) as file:
                file.write(data)
        except OSError as error:
            if error.errno not in _CANNOT_RENAME:
                raise
            with self.streaming(name) as file:  # a mounted bucket, on which a file appears when it is closed
                file.write(data)

    @contextmanager
    def streaming(self, name: str, mode: str = "wb") -> Iterator[IO[bytes]]:
        """Write a file in place, without a local copy. A failure may leave half of it, so commit it by another file."""
        self._confirm(name)
        self.make_folder(os.path.dirname(name))
        with self._changing(name):
            with open(self.path(name), mode) if self.is_local else self.fs.open(self.path(name), mode) as file:
                yield file
            if self.is_local:
                sync(self.path(name))
                self.sync(os.path.dirname(name))
            self._write_spares(self.path(name))

    def create(self, name: str, data: bytes) -> None:
        """`write`, where there is no such file yet. Raises FileExistsError, or another OSError."""
        if not self.is_local:
            with self._creating(name):
                self.fs.pipe_file(self.path(name), data, mode="create")
            return
        self.make_folder(os.path.dirname(name))
        temporary = self.local(name).with_name(TEMPORARY_PREFIX + uuid.uuid4().hex)
        try:
            temporary.write_bytes(data)
            self.create_from(name, temporary)
        finally:
            temporary.unlink(missing_ok=True)

    def create_from(self, name: str, source: Path) -> None:
        """`create` with the content of a local file, which must not change afterwards: it may be hard-linked."""
        if not self.is_local:
            with self._creating(name):
                self.fs.put_file(str(source), self.path(name), mode="create")
            return
        self.make_folder(os.path.dirname(name))
        sync(str(source))
        try:
            _link(str(source), self.path(name), os.link, fence_for(self.fs, self.path(name)))
            self.sync(os.path.dirname(name))
        except OSError as error:
            if error.errno not in _CANNOT_LINK:
                raise
            with source.open("rb") as content, self.streaming(name, "xb") as file:
                shutil.copyfileobj(content, file)

    @contextmanager
    def _creating(self, name: str) -> Iterator[None]:
        self._confirm(name)
        with self._changing(name):
            try:
                yield
            except OSError as error:
                # s3fs recognises only AWS's wording of a 412, and not the 409 of two writes at the same moment.
                reply = getattr(error.__cause__, "response", None)
                if isinstance(reply, dict) and reply.get("Error", {}).get("Code") in _ALREADY_THERE:
                    raise FileExistsError(self.url(name)) from error
                raise
            self._write_spares(self.path(name))

    @contextmanager
    def new_file(self, name: str) -> Iterator[IO[bytes]]:
        """A file of this machine to write `name` to; it becomes `name` when the block ends without an exception.

        Its own name (`.name`) may be written to as well. Raises OSError.
        """
        if self.is_local:
            with self.writing(name) as temporary, open(temporary, "wb") as file:
                yield file
            return
        with scratch_file() as file:
            # Closing a file writes too, so this one is closed inside the block.
            with writing_scratch(file.name), open(file.name, "w+b") as opened:
                yield opened
            self.upload(name, file.name)

    def upload(self, name: str, file: str) -> None:
        """Copy a file of this machine to an object store."""
        with self._changing(name):
            self._upload(file, self.path(name))

    @contextmanager
    def writing(self, name: str) -> Iterator[str]:
        """A path inside the file system to write `name` to; it becomes `name` when the block ends without an exception.

        On an object store, `new_file` is the shorter way.
        """
        final = self.path(name)
        folder, _, leaf = final.rpartition("/")
        temporary = f"{folder}/{TEMPORARY_PREFIX}{uuid.uuid4().hex[:12]}-{leaf}"
        fence = fence_for(self.fs, final) if self.is_local else None
        try:
            with fence.staging() if fence else nullcontext(temporary) as temporary:
                if self.is_local:
                    make_folder(folder)
                yield temporary
                if self.is_local and not leaf.startswith(TEMPORARY_PREFIX):  # no later run reads a scratch file
                    sync(temporary)
                with self._changing(name):
                    self._move(temporary, final)
        except BaseException as error:
            with suppress(Exception):  # what cannot be deleted now either is a leftover
                self.fs.rm_file(temporary)
            if isinstance(error, OSError) and error.errno is not None and error.filename is None:
                error.filename = final  # a full disk is told by `write`, which knows no name
            raise

    def list(self, folder: str) -> list[str]:
        """Names of the files directly inside `folder`, sorted, without temporary ones; none when it does not exist."""
        return list(self.stamps(folder))

    def names(self, folder: str) -> Sequence[str]:
        """Return all names in `folder`, also the temporary ones. On a disk, this is far faster than `list`."""
        if not self.is_local:
            return list(self._entries(folder))
        try:
            return os.listdir(self.path(folder))
        except FileNotFoundError, NotADirectoryError:
            return []

    def stamps(self, folder: str) -> dict[str, tuple[Any, ...]]:
        """The files of `list`, each with what is different when it is replaced."""
        entries = self._entries(folder).items()
        found = {name: _stamp(each) for name, each in entries if each["type"] == "file"}
        ignored = (TEMPORARY_PREFIX, *DESKTOP_FILES)
        return {name: found[name] for name in sorted(found) if name and not name.startswith(ignored)}

    def folders(self, folder: str) -> Sequence[str]:
        """Names of the folders directly inside `folder`; none when it does not exist."""
        return [name for name, each in self._entries(folder).items() if each["type"] == "directory"]

    def files_below(self, folder: str) -> Sequence[str]:
        """Return the paths in the tree of all files in a folder and its subfolders."""
        self.fs.invalidate_cache()
        with self._faults(folder):
            return [path.removeprefix(f"{self.base}/") for path in self.fs.find(self._as_folder(folder))]

    def copy(self, old: str, new: str) -> None:
        """Copy a file, atomically. S3 does that by itself. Raises FileNotFoundError, or another OSError."""
        if self.is_local:
            with self.new_file(new) as file:
                self.download(old, file.name)
            return
        with self._changing(old):
            self._copy_object(self.path(old), self.path(new))

    def copy_from(self, source: Storage, old: str, new: str) -> None:
        """`copy` from another tree. One disk makes a hard link, so neither file may change afterwards."""
        if self.is_local and source.is_local and self._link_from(source, old, new):
            return
        if self.fs is source.fs and not self.is_local:
            with self._changing(new):
                self._copy_object(source.path(old), self.path(new))
            return
        with self.new_file(new) as file:
            source.download(old, file.name)

    def can_link(self, source: Storage, name: str) -> bool:
        """Whether `copy_from` of this file takes no space."""
        trial = TEMPORARY_PREFIX + uuid.uuid4().hex
        try:
            return self.is_local and source.is_local and self._link_from(source, name, trial)
        finally:
            self.remove(trial)

    def _link_from(self, source: Storage, old: str, new: str) -> bool:
        try:
            with self.writing(new) as temporary:
                os.link(source.path(old), temporary)
        except OSError as error:
            if error.errno not in _CANNOT_LINK:
                raise
            return False
        return True

    def _copy_object(self, old: str, new: str) -> None:
        """S3 and GCS copy by themselves. Azure would do it in the background, and `new` would be empty meanwhile."""
        self.fs.invalidate_cache()
        if self.is_s3 or "gs" in self.fs.protocol:
            with self._putting(new) as path:
                self.fs.cp_file(old, path)
            return
        with scratch_file() as file:
            with writing_scratch(file.name):
                self.fs.get_file(old, file.name)
            self._upload(file.name, new)

    def rename(self, old: str, new: str) -> None:
        """Move a file, replacing what is there. Killed on an object store or under a claim, it may leave both names."""
        source, target = self.path(old), self.path(new)
        if self.is_local and (fence := fence_for(self.fs, target)):
            try:
                _link(source, target, os.replace, fence)  # moved into the fence's folder, it would be lost with that
            except OSError as error:
                if error.errno not in _CANNOT_LINK:
                    raise
            else:
                self.sync(os.path.dirname(new))
                self.remove(old)
                return
        with self._changing(old):
            self._move(source, target)

    def _move(self, old: str, new: str) -> None:
        if self.is_local:
            fence_for(self.fs, new)  # checks the fences that the file has not come through
            os.replace(old, new)
            for folder in dict.fromkeys(map(os.path.dirname, (new, old))):
                sync_folder(folder)
            return
        self._copy_object(old, new)
        self._delete(old, self.fs.rm_file)

    def _upload(self, file: str, path: str) -> None:
        """Azure's file system, and no other, replaces an object only when it is told to."""
        options = {"overwrite": True} if "abfs" in self.fs.protocol else {}
        with self._putting(path, os.path.getsize(file)) as target:
            self.fs.put_file(file, target, **options)

    @contextmanager
    def _putting(self, path: str, size: float = math.inf) -> Iterator[str]:
        """Give the path to upload an object to. Under a fence it is in the writer's folder, and is then copied."""
        if (fence := nearest_fence(self.fs, path)) is None:
            check_all(self.fs, path)
            yield path
        else:
            with fence.staging(size) as staged:
                yield staged
                check_all(self.fs, path)
                self.fs.cp_file(staged, path)
        self._write_spares(path)

    def _write_spares(self, path: str) -> None:
        for spare in spares_of(self.fs, path):
            self._copy_object(path, spare)

    def _delete(self, path: str, delete: Callable[[str], object], *, is_folder: bool = False) -> None:
        if not self.is_local:
            with deleting(self.fs, [f"{path}/" if is_folder else path]):
                delete(path)
            return
        if fence := fence_for(self.fs, path):
            try:
                with fence.staging() as staged:
                    os.replace(path, staged)
                return
            except OSError as error:
                if error.errno not in (*_CANNOT_RENAME, errno.ENOSPC, errno.EDQUOT):
                    raise
        delete(path)

    def _confirm(self, name: str) -> None:
        """Raise Revoked unless the caller may change this file now. This is for changes that cannot be staged."""
        with self._faults(name):
            check_all(self.fs, self.path(name))

    def make_folder(self, folder: str = "") -> None:
        """Create a local folder, by default the root, if it is missing."""
        if self.is_local:
            make_folder(self.path(folder))

    def sync(self, folder: str) -> None:
        """Wait until the names in a local folder are on the disk. An object store needs no such step."""
        if self.is_local:
            sync_folder(self.path(folder))

    def remove(self, name: str, *, sync: bool = True) -> None:
        """Delete one file; no error when it is already gone. Without `sync`, the caller syncs its folder."""
        if self._is_listed(name) and self._entries(name.rpartition("/")[0]).pop(name.rpartition("/")[2], None) is None:
            return
        with suppress(FileNotFoundError), self._faults(name):
            self._delete(self.path(name), self.fs.rm_file)
            if sync:
                self.sync(os.path.dirname(name))

    def remove_all(self, names: Sequence[str]) -> None:
        """`remove` each of these. S3 takes a thousand in one request."""
        if not names:
            return
        store_cache.forget_listings()
        _large_trees.discard(self.url())
        for start in range(0, len(names), _DELETED_AT_ONCE):
            some = names[start : start + _DELETED_AT_ONCE]
            if len(some) == 1 or not self._removed_together(some):
                self.each(partial(self.remove, sync=False), some)
        for folder in set(map(os.path.dirname, names)):
            self.sync(folder)

    def _removed_together(self, names: Sequence[str]) -> bool:
        """s3fs's own `rm` does not report the objects that the store has refused to delete."""
        if not self.is_s3:
            return False
        bucket = self.fs.split_path(self.base)[0]
        objects = [{"Key": self.fs.split_path(self.path(name))[1]} for name in names]
        paths = [self.path(name) for name in names]
        # Not every store has this request. Whatever else goes wrong does so again for the single files.
        with suppress(OSError), self._faults(names[0]), deleting(self.fs, paths):
            reply = self.fs.call_s3("delete_objects", Bucket=bucket, Delete={"Objects": objects, "Quiet": True})
            return not reply.get("Errors")
        return False

    def remove_tree(self, folder: str) -> None:
        """Delete a folder with all that is in it; no error when it is already gone."""
        if self.exists(folder):
            with suppress(FileNotFoundError), self._changing(folder):
                self._delete(self.path(folder), partial(self.fs.rm, recursive=True), is_folder=True)
            self.sync(os.path.dirname(folder))

    def remove_leftovers(self, folder: str) -> None:
        """Delete the temporary files that killed writers left in `folder`."""
        for name in [name for name in self.names(folder) if name.startswith(TEMPORARY_PREFIX)]:
            with suppress(FileNotFoundError), self._faults(folder):
                self._delete(self.path(f"{folder}/{name}".lstrip("/")), self.fs.rm_file)

    def pause_s(self, usual_s: float, began: float) -> float:
        """Between two writes of a job's progress. A store bills each, so there it grows with the job's age."""
        grown_s = 0.0 if self.is_local else (time.monotonic() - began) / 10
        return min(max(usual_s, grown_s), 5 * usual_s)

    def each[T, File](self, work: Callable[[File], T], names: Iterable[File]) -> Sequence[T]:
        """What `work` (`read`, `remove`) gives for each of many files. An object store takes its time over every
        request, so it gets several at once."""
        if self.is_local:
            return [work(name) for name in names]
        with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
            context = copy_context()
            return list(pool.map(lambda name: context.copy().run(work, name), names))

    @contextmanager
    def _changing(self, name: str) -> Iterator[None]:
        try:
            with self._faults(name):
                yield
        finally:
            store_cache.forget_listings()

    @contextmanager
    def _faults(self, name: str) -> Iterator[None]:
        """Object stores have exceptions of their own: no credentials, nobody who answers, an operation that is not."""
        try:
            yield
        except OSError:
            store_cache.forget_listings()  # a listed file may have gone, and the caller may look again
            raise
        except Exception as error:
            raise OSError(f"{self.url(name)}: {describe_failure(error)}") from error


def _link(source: str, target: str, place: Callable[[str, str], None], fence: Fence | None) -> None:
    """Call `place` on a local file, or on a hard link to it in the fence's folder."""
    with fence.staging() if fence else nullcontext(source) as staged:
        if fence:
            os.link(source, staged)
        place(staged, target)


def _by_folder(objects: dict[str, Entry]) -> dict[str, dict[str, Entry]]:
    """Arrange S3's objects, by their path in a tree, as the entries of each of its folders."""
    folders: dict[str, dict[str, Entry]] = {"": {}}
    for path, found in objects.items():
        entry = {**found, "type": "file", "size": found["Size"]}
        while path:
            path, _, leaf = path.rpartition("/")
            folders.setdefault(path, {})[leaf], entry = entry, {"type": "directory", "size": 0}
    return folders


def _stamp(entry: Entry) -> tuple[Any, ...]:
    """On a disk, `created` is the time of the last change of status, which a hard link or a `chmod` sets too."""
    if "mtime" in entry:
        entry = {**entry, "created": None}
    return tuple(entry.get(key) for key in _STAMP)
