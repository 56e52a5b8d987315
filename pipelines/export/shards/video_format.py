"""The format that all clips of the shards get: chosen, checked, and recorded beside them."""

import json
import shlex
from collections import Counter
from contextlib import suppress
from dataclasses import replace

from curation.advice import Advised
from curation.clips.delivery import FOR_SHARDS, OutputFormat, Size
from curation.dataset.shard_listing import FORMAT
from curation.plural import plural
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.dataset import DatasetError

CODECS = ("auto", "stored", "h264")
QUALITIES = ("source", "high", "compact")
_MAX_SIDE_PX, _MAX_FPS = 8192, 240


def chosen_format(
    storage: Storage,
    folder: str,
    *,
    codec: str | None,
    size: Size | None,
    fps: int | None,
    even_motion: bool,
    header_crop: bool | None,
    quality: str | None = None,
) -> OutputFormat:
    """The format recorded in `folder`, with the changes that are asked for; it is recorded there.

    Raises:
        DatasetError: there can be no such format.
    """
    path = f"{folder}/{FORMAT}"
    try:
        recorded = _recorded(storage, path)
    except DatasetError:
        if codec is None:
            raise
        recorded = FOR_SHARDS  # this is how a damaged record is replaced
    if (codec, size, fps, even_motion, header_crop, quality) == (None, None, None, False, None, None):
        return recorded
    chosen = _with_codec(recorded, codec)
    if size is not None or fps is not None:
        chosen = replace(chosen, codec="stored" if codec == "stored" else "h264", header_crop=False)
    if size is not None:
        chosen = replace(chosen, size=(size[0], size[1]))
    if fps is not None:
        chosen = replace(chosen, fps=fps)
    if even_motion:
        chosen = replace(chosen, even_motion=True)
    header_crop = chosen.header_crop if header_crop is None else header_crop
    # Shards that were cropped on two sides stay so, or asking for header crops again would replace them.
    all_sides = header_crop and (recorded.all_sides or not recorded.header_crop)
    quality = quality or recorded.quality
    chosen = check_video(replace(chosen, header_crop=header_crop, all_sides=all_sides, quality=quality))
    if chosen == FOR_SHARDS:
        storage.remove(path)
    else:
        storage.write(path, (as_json(chosen) + "\n").encode())
    return chosen


def _with_codec(recorded: OutputFormat, codec: str | None) -> OutputFormat:
    """`auto` begins anew, and copied clips can have no other size or rate."""
    if codec == "auto":
        return FOR_SHARDS
    if codec == "stored":
        return replace(FOR_SHARDS, codec=codec, header_crop=recorded.header_crop)
    return replace(recorded, codec=codec or recorded.codec)


def recorded_format(storage: Storage, name: str) -> OutputFormat:
    """Return the format in which the export of this decision was last written. Raises DatasetError."""
    return _recorded(storage, f"shards/{name}/{FORMAT}")


def has_header_crops(storage: Storage, name: str) -> bool:
    """Return whether the export of this decision was last written with header crops."""
    with suppress(DatasetError):
        return recorded_format(storage, name).header_crop
    return False


def as_json(video: OutputFormat) -> str:
    """As format.json and each sample hold it. Newer keys are there only if set, so older shards still match."""
    fields = {"codec": video.codec, "size": video.size, "fps": video.fps, "even_motion": video.even_motion}
    if video.quality != FOR_SHARDS.quality:
        fields["quality"] = video.quality
    if video.header_crop:
        fields["header_crop"] = True
    if video.all_sides:
        fields["all_sides"] = True
    return json.dumps(fields)


def _recorded(storage: Storage, path: str) -> OutputFormat:
    if not storage.exists(path):
        return FOR_SHARDS
    try:
        saved = parse_record(dict, storage.read(path), storage.url(path))
        size = saved["size"] and tuple(saved["size"])
        header_crop = saved.get("header_crop", False)
        video = OutputFormat(saved["codec"], size, saved["fps"], saved["even_motion"], header_crop)
        quality, all_sides = saved.get("quality", video.quality), saved.get("all_sides", False)
        return check_video(replace(video, quality=quality, all_sides=all_sides))
    except DamagedRecord as error:
        raise DatasetError(f"{error}; export with --codec to replace it") from None
    except (ValueError, TypeError, KeyError) as error:
        raise DatasetError(f"{path} is damaged ({error}); export with --codec to replace it") from None


def check_video(video: OutputFormat) -> OutputFormat:
    codec, size, fps = video.codec, video.size, video.fps
    if codec not in CODECS:
        raise DatasetError(f"codec must be one of {', '.join(CODECS)} (got {codec!r})")
    if video.quality not in QUALITIES:
        raise DatasetError(f"quality must be one of {', '.join(QUALITIES)} (got {video.quality!r})")
    if size is not None and not all(16 <= side <= _MAX_SIDE_PX and side % 2 == 0 for side in size):
        raise DatasetError(f"width and height must be even, from 16 to {_MAX_SIDE_PX} (got {size[0]}x{size[1]})")
    if fps is not None and not (isinstance(fps, int) and 1 <= fps <= _MAX_FPS):
        raise DatasetError(f"fps must be a whole number from 1 to {_MAX_FPS} (got {fps})")
    if video.even_motion and fps is None:
        raise DatasetError("--even-motion needs a frame rate: add --fps, or --for TRAINER")
    if codec != "h264" and (size or fps):
        raise DatasetError(f"--size and --fps re-encode every clip as H.264; leave out --codec {codec}")
    if video.header_crop and (size or fps):
        raise DatasetError("--size and --fps re-encode every clip; leave out --header-crop, or give --codec auto")
    return video


def codec_warnings(codecs: Counter[str], dataset: str, name: str) -> list[str]:
    """What to say of shards with so many clips of each codec."""
    if "av1" not in codecs:
        return []
    way_out = f"clipmill export {shlex.quote(dataset)} --decision {shlex.quote(name)} --codec h264"
    fact = f"the shards have {plural(codecs['av1'], 'clip')} in AV1, which decord and OpenCV often cannot read"
    return [Advised(fact, f". For one codec: {way_out}", "h264")]
