"""The bytes of stored clips, out of the media tars by offset, checked and repaired."""

import tarfile
from collections.abc import Generator, Iterator, Mapping
from typing import Any

from curation.dataset.segment import PRUNED
from curation.errors import CannotDecode
from pipelines.catalog.dataset import Dataset
from pipelines.export.shards._samples import BLOCK, Sample
from workers.tasks import in_threads, threads

_READ_BYTES = 64 << 20  # media fetched at once: enough to keep an object store busy, little enough for memory


class MediaChanged(Exception):
    """The media tar does not hold the clip where its row says it does."""


def clip_media(dataset: Dataset, row: Mapping[str, Any]) -> bytes:
    """The mp4 of one clip, which is surely that clip. Raises CannotDecode with a reason of `ERRORS`."""
    name, begin, size = row["media_file"], (row["media_offset"] or BLOCK) - BLOCK, row["media_size"] or 0
    found: bytes | Exception
    try:
        found = _checked(row, dataset.storage.read_range(f"media/{name}", begin, BLOCK + size))
    except OSError as error:
        found = error
    if isinstance(found, Exception):
        raise CannotDecode(*why(name, found))
    return found


def why(media_file: str, error: Exception) -> tuple[str, str]:
    """The reason and the message of a clip whose bytes cannot be had."""
    if media_file == PRUNED:
        return "media_missing", "its video was deleted by `clipmill prune`"
    if isinstance(error, FileNotFoundError):
        return "media_missing", f"media/{media_file} is missing"
    if isinstance(error, CannotDecode):
        return error.reason, str(error)
    if isinstance(error, MediaChanged):
        return "media_changed", str(error)
    return "media_unreadable", f"media/{media_file}: {error}"


def fetch(dataset: Dataset, samples: list[Sample]) -> Generator[bytes | Exception, None, None]:
    """Each sample's clip, or why it cannot be had. Re-encodes on all CPUs."""
    return in_threads(_delivered, _pieces(dataset, samples), threads() if any(each.repair for each in samples) else 1)


def _pieces(dataset: Dataset, samples: list[Sample]) -> Iterator[tuple[Sample, bytes | Exception]]:
    """Each sample with its tar member. Fetches several ranges at once."""
    storage = dataset.storage
    start = 0
    while start < len(samples):
        end, size = start, 0
        while end < len(samples) and (end == start or size < _READ_BYTES):
            size += samples[end].row["media_size"] or 0
            end += 1
        chunk = samples[start:end]
        pieces = storage.fs.cat_ranges(
            [storage.path(f"media/{sample.row['media_file']}") for sample in chunk],
            [(sample.row["media_offset"] or BLOCK) - BLOCK for sample in chunk],
            [(sample.row["media_offset"] or BLOCK) + (sample.row["media_size"] or 0) for sample in chunk],
            on_error="return",
        )
        yield from zip(chunk, pieces, strict=True)
        start = end


def _delivered(sample: Sample, piece: bytes | Exception) -> bytes | Exception:
    data = piece if isinstance(piece, Exception) else _checked(sample.row, bytes(piece))
    try:
        return data if isinstance(data, Exception) or sample.repair is None else sample.repair(data)
    except CannotDecode as error:
        return error


def _checked(row: Mapping[str, Any], piece: bytes) -> bytes | Exception:
    """The clip's bytes out of a tar member with its header, when the header says that it is this clip."""
    where = f"media/{row['media_file']}"
    if len(piece) != BLOCK + (row["media_size"] or 0):
        return MediaChanged(f"{where} ends before byte {(row['media_offset'] or 0) + (row['media_size'] or 0)}")
    try:
        member = tarfile.TarInfo.frombuf(piece[:BLOCK], "utf-8", "surrogateescape")
    except tarfile.HeaderError:
        return MediaChanged(f"{where} has no member at byte {row['media_offset']}")
    if member.name != f"{row['clip_id']}.mp4" or member.size != row["media_size"]:
        return MediaChanged(f"{where} holds {member.name!r} ({member.size} B) at byte {row['media_offset']}")
    return piece[BLOCK:]
