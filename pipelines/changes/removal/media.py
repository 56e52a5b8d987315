"""Take clips out of `media/`: the other clips of their tars move to new files, and the old files are deleted."""

import tarfile
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

import pyarrow as pa

from curation.dataset.storage import Storage
from pipelines.job.store.small_sources import LOCATION_COLUMNS, copy_to_new_tar, with_new_locations

Show = Callable[[str], None]
"""Is told what is being done, in a few words."""


def moved_out(storage: Storage, clips: pa.Table, files: Collection[str], show: Show) -> pa.Table:
    """These rows of `clips/`, with the clips that lie in one of `files` copied into new tars."""
    there = set(files).intersection(storage.list("media"), clips["media_file"].unique().to_pylist())
    if not there:
        return clips
    rows = clips.select(LOCATION_COLUMNS).to_pylist()
    by_file: dict[str, list[dict[str, Any]]] = {}
    for row in rows:
        if row["media_file"] in there:
            by_file.setdefault(row["media_file"], []).append(row)
    for number, some in enumerate(by_file.values(), start=1):
        show(f"rewriting media file {number} of {len(by_file)}")
        copy_to_new_tar(storage, some)
    return with_new_locations(clips, rows)


def with_strays(storage: Storage, explained: Mapping[str, int], clip_ids: Collection[str]) -> list[str]:
    """The tars that hold one of these clips although no row points to it: it was moved, or its video was replaced,
    and others stayed. Only tars without rows, or larger than the bytes that these have `explained`, are opened."""
    found = []
    for name, (size, *_) in storage.stamps("media").items():
        ends = explained.get(name, 0) + 2 * tarfile.BLOCKSIZE
        if name.endswith(".tar") and (name not in explained or size > ends + -ends % tarfile.RECORDSIZE):
            found += [name] * any(key(member) in clip_ids for member, _ in members(storage, f"media/{name}"))
    return found


def key(member: tarfile.TarInfo) -> str:
    """The id of the clip that a member belongs to."""
    return member.name.partition(".")[0]


def members(
    storage: Storage, name: str, read: Callable[[tarfile.TarInfo], bool] = lambda _: False
) -> Iterator[tuple[tarfile.TarInfo, bytes]]:
    """The members of a tar, up to the first damaged one; with their content where `read(member)`."""
    with storage.fs.open(storage.path(name), "rb") as file:
        try:
            with tarfile.open(fileobj=file, mode="r:") as tar:
                for member in tar:
                    content = tar.extractfile(member) if read(member) else None
                    yield member, content.read() if content else b""
        except tarfile.ReadError:
            return
