"""The bytes of a stored clip, out of its media tar by offset, and checked."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Literal

from curation.clips.clean_range import CleanRange
from curation.clips.clip import Stretch
from curation.clips.correction import correction_of, stored_parts
from curation.clips.delivery import plan_delivery
from curation.dataset.media import missing
from curation.dataset.segment import PRUNED
from curation.errors import CannotDecode
from curation.storage.tars import BLOCK, parse_header
from pipelines.catalog.dataset import Dataset

KeyFrame = Literal["first", "middle", "last"]
"""The frames of a clip that models see."""


class MediaChanged(Exception):
    """The media tar does not hold the clip where its row says it does."""


def clip_media(dataset: Dataset, row: Mapping[str, Any]) -> bytes:
    """The mp4 that a clip's `Delivery` starts from: its stored clip, or its stored clips as one.

    Raises CannotDecode with a reason of `ERRORS`.
    """
    parts = stored_media(dataset, row)
    if len(parts) == 1:
        return parts[0]
    from curation.clips.join import joined  # brings the codecs, which deciding does not need

    return joined(parts)


def stored_media(dataset: Dataset, row: Mapping[str, Any]) -> list[bytes]:
    """The mp4 of each stored clip that a clip is made of. Raises as `clip_media`."""
    return [_stored_media(dataset, part) for part in stored_parts(row)]


def frame_times(dataset: Dataset, *rows: Mapping[str, Any]) -> list[float]:
    """Seconds at which each frame of `clip_media` begins, and the last one ends. Raises CannotDecode."""
    from curation.clips.join import frame_edges

    return frame_edges([data for row in rows for data in stored_media(dataset, row)])


def clip_thumbnail(
    dataset: Dataset, row: Mapping[str, Any], which: KeyFrame = "middle", trim: CleanRange | None = None
) -> bytes:
    """A JPEG of a whole frame of a clip as it is corrected and trimmed; empty if it has none. Raises CannotDecode."""
    correction = correction_of(row)
    footage = correction.footage if correction else None
    if footage is None and (which == "middle" or row["media_file"] == PRUNED):
        name, offset, size = row["media_file"], row["thumbnail_offset"], row["thumbnail_size"]
        try:
            return dataset.media.read(name, offset, size) if size else b""
        except OSError as error:
            raise CannotDecode(*why(name, error)) from None
    from curation.clips.render import render_frames
    from curation.video.frames import jpeg
    from curation.video.views import THUMBNAIL_PX

    start, end = (trim.start, trim.end) if trim else (0, footage.frames if footage else row["frames"])
    stored_id, frame = row["clip_id"], {"first": start, "middle": (start + end) // 2, "last": end - 1}[which]
    if footage:
        stored_id, frame, _ = next(footage._replace(start=footage.start + frame).ranges())
    part = next(each for each in stored_parts(row) if each["clip_id"] == stored_id)
    whole = plan_delivery({name: row[name] for name in ("width", "height", "frames")}, None)
    data, delivery = _stored_media(dataset, part), replace(whole, span=Stretch(frame, 1))
    return jpeg(render_frames(data, delivery, short_side_px=THUMBNAIL_PX)[0])


def _stored_media(dataset: Dataset, row: Mapping[str, Any]) -> bytes:
    """The mp4 of one stored clip, which is surely that clip."""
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
    if (member := parse_header(piece[:BLOCK])) is None:
        return MediaChanged(f"{where} has no member at byte {row['media_offset']}")
    if member.name != f"{row['clip_id']}.mp4" or member.size != row["media_size"]:
        return MediaChanged(f"{where} holds {member.name!r} ({member.size} B) at byte {row['media_offset']}")
    return piece[BLOCK:]
