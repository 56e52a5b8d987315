"""The files of a checkpoint, in the format of torch.distributed.checkpoint (DCP), on a disk or a store.

    __RANK_TOKEN.distcp   a rank's parts of the tensors, one `torch.save` archive after the other
    .metadata             where each part lies
    manifest.json         written last

DCP's own writer renames a file and reuses names, and its reader checks nothing. Here a rank's file has a random name
and the other two are never replaced, so a writer that wakes late cannot overwrite its successor's. `torch.save` gives
every record of an archive a CRC-32, which `torch.load` ignores. It is checked here, also for earlier releases.
DCP's reader also unpickles `.metadata` as it is, which would let somebody else's run execute code.
"""

import errno
import io
import logging
import math
import pickle
import secrets
import shutil
import zipfile
import zlib
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from enum import EnumType
from pathlib import Path, PurePath
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch import Tensor
from torch.distributed.checkpoint import metadata as metadata_classes
from torch.distributed.checkpoint.filesystem import CURRENT_DCP_VERSION, _StorageInfo
from torch.distributed.checkpoint.storage import WriteResult
from torch.futures import Future

from curation.storage.storage import Storage
from model.data.faults import retry
from model.data.input_storage import InputStorage
from model.training._output import Folder, create_file
from model.training.checkpoints.manifest import (
    CheckpointProblem,
    DamagedCheckpoint,
    Manifest,
    path_of,
    remove_incomplete,
    remove_outdated,
    write_manifest,
)
from model.training.output_lock import guarded

log = logging.getLogger("clipmill.train")
_METADATA = ".metadata"
_REQUEST_BYTES = 64 << 20  # a rank has thousands of small parts, which must not take a request each
_SKIPPED_BYTES = 1 << 20  # reading past so much that is not needed is faster than another request


class TensorWriter(dcp.StorageWriter):
    """Writes one checkpoint. DCP calls `prepare_global_plan` and `finish` on the first rank only."""

    def __init__(self, folder: Folder, manifest: Manifest, keep: int) -> None:
        self._folder, self._manifest, self._keep = folder, manifest, keep
        self._path = path_of(folder, manifest.step)

    def prepare_global_plan(self, plans: list[dcp.SavePlan]) -> list[dcp.SavePlan]:
        remove_incomplete(self._folder, also=self._manifest.step)
        if isinstance(self._folder, Path):
            _check_space(self._folder, plans)
        return plans

    def write_data(self, plan: dcp.SavePlan, planner: dcp.SavePlanner) -> Future[list[WriteResult]]:
        name = f"__{dist.get_rank()}_{secrets.token_hex(6)}.distcp"
        torch.serialization.set_crc32_options(True)

        def write() -> list[WriteResult]:
            results, offset = [], 0
            with Storage(str(self._path)).streaming(name) as file:
                for item in plan.items:
                    archive = io.BytesIO()  # `torch.save` would hide the error of a failed write
                    torch.save(planner.resolve_data(item), archive)
                    file.write(archive.getbuffer())
                    length = archive.tell()
                    results.append(WriteResult(item.index, length, _StorageInfo(name, offset, length)))
                    offset += length
            return results

        return _completed(guarded(write, f"writing {self._path}") if plan.items else [])

    def finish(self, metadata: dcp.Metadata, results: list[list[WriteResult]]) -> None:
        metadata.version, metadata.storage_data = CURRENT_DCP_VERSION, {}
        sizes = Counter[str]()
        for of_rank in results:
            for result in of_rank:
                metadata.storage_data[result.index] = result.storage_data
                sizes[result.storage_data.relative_path] += result.size_in_bytes
        pickled = pickle.dumps(metadata)
        create_file(self._path / _METADATA, pickled)
        files = {**sizes, _METADATA: len(pickled)}
        write_manifest(self._folder, replace(self._manifest, files=files, metadata_crc32=zlib.crc32(pickled)))
        try:
            remove_outdated(self._folder, self._manifest.step, self._keep)
        except OSError as error:
            log.warning("%s: older checkpoints could not be deleted: %s", self._folder, error)

    def prepare_local_plan(self, plan: dcp.SavePlan) -> dcp.SavePlan:
        return plan

    def set_up_storage_writer(self, is_coordinator: bool, *args: Any, **kwargs: Any) -> None:
        pass

    def reset(self, checkpoint_id: Any = None) -> None:
        pass

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: Any) -> bool:
        return False


def _check_space(folder: Path, plans: list[dcp.SavePlan]) -> None:
    """Refuse what cannot fit before anything is written."""
    needed = 0
    for plan in plans:
        for item in plan.items:
            assert item.tensor_data is not None
            needed += math.prod(item.tensor_data.chunk.sizes) * item.tensor_data.properties.dtype.itemsize
    folder.mkdir(parents=True, exist_ok=True)
    disk = shutil.disk_usage(folder)
    if disk.total and needed > disk.free:  # a mounted bucket may report no size
        raise OSError(errno.ENOSPC, f"{needed / 2**30:.2f} GiB are needed, {disk.free / 2**30:.2f} GiB are free")


class TensorReader(dcp.FileSystemReader):
    """Reads one checkpoint, whose files the first rank has found with their sizes.

    Raises:
        DamagedCheckpoint: two reads have found a wrong checksum.
        OSError: a read keeps failing.
    """

    def __init__(self, path: Folder, manifest: Manifest, *, is_inspected: bool = False) -> None:
        """`is_inspected`: the first rank has read the metadata, so what this rank finds wrong with it is no damage."""
        super().__init__(str(path))
        self.manifest, self._storage = manifest, InputStorage(str(path), is_checked=False)
        self._items: list[dcp.ReadItem] = []
        try:
            self._metadata = self._parse_metadata()
        except DamagedCheckpoint:
            try:
                self._metadata = self._parse_metadata()
            except DamagedCheckpoint as error:
                if is_inspected:
                    raise OSError(f"{error} on rank {dist.get_rank()}, but not on the first rank") from None
                raise

    def read_metadata(self, *args: Any, **kwargs: Any) -> dcp.Metadata:
        return self._metadata

    def prepare_local_plan(self, plan: dcp.LoadPlan) -> dcp.LoadPlan:
        """The items stay here: DCP would send those of all ranks to the first one, only to send them back."""
        self._items = plan.items
        return replace(plan, items=[])

    def read_data(self, plan: dcp.LoadPlan, planner: dcp.LoadPlanner) -> Future[None]:
        for items in self._neighbours(self._items):
            first, last = self._place(items[0]), self._place(items[-1])
            data = self._read(first.relative_path, first.offset, last.offset + last.length - first.offset)
            for item in items:
                start = self._place(item).offset - first.offset
                tensor = self._checked_tensor(item, data[start : start + self._place(item).length])
                for dimension, (offset, length) in enumerate(zip(item.storage_offsets, item.lengths, strict=True)):
                    tensor = tensor.narrow(dimension, offset, length)
                target = planner.resolve_tensor(item).detach()
                target.copy_(tensor)
                planner.commit_tensor(item, target)
        return _completed(None)

    def _parse_metadata(self) -> dcp.Metadata:
        data, url = self._read(_METADATA, 0, self.manifest.files[_METADATA]), self._storage.url(_METADATA)
        if self.manifest.metadata_crc32 not in (None, zlib.crc32(data)):
            raise DamagedCheckpoint(f"{url} is damaged (wrong checksum)")
        try:
            metadata = _MetadataUnpickler(io.BytesIO(data)).load()
            if not isinstance(metadata, dcp.Metadata):
                raise pickle.UnpicklingError(f"it holds a {type(metadata).__name__}")
        except Exception as error:  # damage can make unpickling raise anything
            if self.manifest.metadata_crc32 is not None:  # it is as it was written, so it is not set aside
                raise CheckpointProblem(f"{url} is not the metadata of a checkpoint ({error})") from error
            raise DamagedCheckpoint(f"{url} is damaged ({error})") from error
        return metadata

    def _place(self, item: dcp.ReadItem) -> _StorageInfo:
        return self.storage_data[item.storage_index]

    def _neighbours(self, items: list[dcp.ReadItem]) -> Iterator[list[dcp.ReadItem]]:
        """Yield the items in groups that one request reads."""
        group: list[dcp.ReadItem] = []
        for item in sorted(items, key=lambda item: (self._place(item).relative_path, self._place(item).offset)):
            if group:
                first, last, place = self._place(group[0]), self._place(group[-1]), self._place(item)
                is_near = place.offset - (last.offset + last.length) <= _SKIPPED_BYTES
                fits = place.offset + place.length - first.offset <= _REQUEST_BYTES
                if not (place.relative_path == first.relative_path and is_near and fits):
                    yield group
                    group = []
            group.append(item)
        if group:
            yield group

    def _read(self, name: str, offset: int, length: int) -> bytes:
        """A file that is missing or short here has not reached this machine's view of the folder yet."""
        if offset + length > self.manifest.files.get(name, 0):
            raise DamagedCheckpoint(f"{self._storage.url(_METADATA)} is damaged: it points beyond the files")

        def read() -> bytes:
            try:
                data = self._storage.read_range(name, offset, length)
            except FileNotFoundError:
                if dist.get_rank() == 0:  # it has seen the file, so a running attempt has deleted it
                    raise
                data = b""
            if len(data) != length:
                raise OSError(f"{self._storage.url(name)} gave {len(data)} bytes of {length}")
            return data

        return retry(read, f"reading {self._storage.url(name)}")

    def _checked_tensor(self, item: dcp.ReadItem, archive: bytes) -> Tensor:
        place = self._place(item)
        tensor = sound_tensor(archive)
        if tensor is None:  # it may have been garbled on the way
            tensor = sound_tensor(self._read(place.relative_path, place.offset, place.length))
        if tensor is None:
            url = self._storage.url(place.relative_path)
            raise DamagedCheckpoint(f"{url} is damaged (wrong checksum of {item.storage_index.fqn})")
        return tensor


class _MetadataUnpickler(pickle.Unpickler):
    """Makes the records of DCP's metadata, and nothing else."""

    def find_class(self, module: str, name: str) -> Any:
        if module == metadata_classes.__name__:
            found = vars(metadata_classes).get(name)
            if isinstance(found, type) and found.__module__ == module:
                return found
        if module == "torch" and isinstance(vars(torch).get(name), torch.dtype):
            return vars(torch)[name]
        if (module, name) in _IN_METADATA:
            return _IN_METADATA[module, name]
        raise pickle.UnpicklingError(f"it names {module}.{name}, which could run code")


def _enum_member(enum: Any, name: str) -> Any:
    if not isinstance(enum, EnumType):
        raise pickle.UnpicklingError(f"it reads the attribute {name}, which could run code")
    return enum[name]


_IN_METADATA = {
    ("torch", "Size"): torch.Size,
    ("torch.serialization", "_get_layout"): torch.serialization._get_layout,
    ("torch.distributed.checkpoint.filesystem", "_StorageInfo"): _StorageInfo,
    ("builtins", "getattr"): _enum_member,  # some versions of Python pickle an enum's members by name
    ("pathlib", "PosixPath"): PurePath,  # DCP's own writer notes its folder
    ("pathlib._local", "PosixPath"): PurePath,
}


def sound_tensor(archive: bytes) -> Tensor | None:
    """Return the tensor in a `torch.save` archive, or None if the archive is damaged."""
    try:
        with zipfile.ZipFile(io.BytesIO(archive)) as records:
            has_attributes = any(each.external_attr for each in records.infolist())  # torch would skip a "folder"
            if has_attributes or records.testzip() is not None:
                return None
    except MemoryError:
        raise
    except Exception:  # damaged headers can make zipfile raise anything
        return None
    try:
        tensor: Tensor = torch.load(io.BytesIO(archive), map_location="cpu", weights_only=True)
    except (RuntimeError, ValueError, pickle.UnpicklingError) as error:  # headers that only torch's reader looks at
        if "allocate memory" in str(error):
            raise
        return None
    return tensor


def _completed(result: Any) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_result(result)
    return future
