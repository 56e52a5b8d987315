"""The bytes of a stored clip, out of its media tar by offset, and checked."""

import tarfile
from collections.abc import Mapping
from typing import Any

from curation.dataset.media import missing
from curation.dataset.segment import PRUNED
from curation.errors import CannotDecode
from pipelines.catalog.dataset import Dataset

BLOCK = tarfile.BLOCKSIZE


class MediaChanged(Exception):
    """The media tar does not hold the clip where its row says it does."""


def clip_media(dataset: Dataset, row: Mapping[str, Any]) -> bytes:
    """The mp4 of one clip, which is surely that clip. Raises CannotDecode with a reason of `ERRORS`."""
    name, begin, size = row["media_file"], (row["media_offset"] or BLOCK) - BLOCK, row["media_size"] or 0
    found: bytes | Exception
    try:
        found = checked_member(row, dataset.media.read(name, begin, BLOCK + size))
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
        return "media_missing", missing(media_file)
    if isinstance(error, CannotDecode):
        return error.reason, str(error)
    if isinstance(error, MediaChanged):
        return "media_changed", str(error)
    return "media_unreadable", f"media/{media_file}: {error}"


def checked_member(row: Mapping[str, Any], piece: bytes) -> bytes | Exception:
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
