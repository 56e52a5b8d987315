"""Which clips are re-encoded for shards, and to what: repairs, tone mapping, and one codec, size and rate for all."""

import json
import shlex
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any

from curation.dataset.storage import Storage
from curation.decisions.crop import CONVERTED, Repair, delivered, repair_of, uncropped
from pipelines.catalog.decide import DatasetError

CODECS = ("stored", "h264")
FORMAT = "format.json"
"""Beside the shards, unless they have the default format: a later export or job must not undo it."""
_MAX_SIDE_PX, _MAX_FPS = 8192, 240


@dataclass(frozen=True)
class VideoFormat:
    """A size or a rate implies H.264."""

    codec: str = "stored"
    size: tuple[int, int] | None = None
    fps: int | None = None
    even_motion: bool = False

    def apply(self, row: dict[str, Any], limit: float | None) -> Callable[[bytes], bytes] | None:
        """Change a clip's row to describe its sample. Returns what makes the sample's mp4; None to copy it."""
        width, height = row["width"], row["height"]
        repair = repair_of(row, limit)
        box = repair[:4] if repair else (0, 0, width, height)
        uniform = (
            self.size
            or self.fps
            or (self.codec == "h264" and (row["codec"] != "h264" or row.get("tone_mapping") == "p3"))
        )
        if limit is not None or self.size:
            row["crop_box"] = list(_covering(box, self.size))
        if self != VideoFormat():
            row["shard_format"] = json.dumps(asdict(self))  # shards are rewritten when their JSON changes
        if not (repair or uniform or row.get("tone_mapping") in CONVERTED):
            return None
        kept = repair or uncropped(row)
        row.update(kept.columns(row))
        size = row["width"], row["height"] = self.size or (kept.width, kept.height)
        if self.fps is None:
            return partial(_scaled, _covering(kept[:4], self.size), kept, size if uniform else None)
        frames = max(1, int(row["duration_s"] * self.fps + 0.49))  # those whose middle lies in the clip
        row.update(frames=frames, rate_fps=float(self.fps), duration_s=frames / self.fps)
        return partial(_resampled, repair, frames, self.fps, size, self.even_motion)


def chosen_format(
    storage: Storage, folder: str, codec: str | None, size: tuple[int, int] | None, fps: int | None, even_motion: bool
) -> VideoFormat:
    """The format that is asked for, and is recorded in `folder`; else the recorded one. Raises DatasetError."""
    path = f"{folder}/{FORMAT}"
    if (codec, size, fps, even_motion) == (None, None, None, False):
        if not storage.exists(path):
            return VideoFormat()
        try:
            saved = json.loads(storage.read(path))
            return _checked(**saved | {"size": saved["size"] and tuple(saved["size"])})
        except (ValueError, TypeError, KeyError) as error:
            raise DatasetError(f"{path} is damaged ({error}); export with --codec to replace it") from None
    chosen = _checked(codec or "h264", size and (size[0], size[1]), fps, even_motion)
    if chosen == VideoFormat():
        storage.remove(path)
    else:
        storage.write(path, (json.dumps(asdict(chosen)) + "\n").encode())
    return chosen


def _checked(codec: str, size: tuple[int, int] | None, fps: int | None, even_motion: bool) -> VideoFormat:
    if codec not in CODECS:
        raise DatasetError(f"codec must be one of {', '.join(CODECS)} (got {codec!r})")
    if size is not None and not all(16 <= side <= _MAX_SIDE_PX and side % 2 == 0 for side in size):
        raise DatasetError(f"width and height must be even, from 16 to {_MAX_SIDE_PX} (got {size[0]}x{size[1]})")
    if fps is not None and not (isinstance(fps, int) and 1 <= fps <= _MAX_FPS):
        raise DatasetError(f"fps must be a whole number from 1 to {_MAX_FPS} (got {fps})")
    if even_motion and fps is None:
        raise DatasetError("--even-motion needs a frame rate: add --fps, or --for TRAINER")
    if codec == "stored" and (size or fps):
        raise DatasetError("--size and --fps re-encode every clip as H.264; leave out --codec stored")
    return VideoFormat(codec, size, fps, even_motion)


def codec_warnings(codecs: Counter[str], dataset: str, name: str) -> list[str]:
    """What to say of shards with so many clips of each codec."""
    if len(codecs) < 2 and "av1" not in codecs:
        return []
    listed = ", ".join(f"{clips:,} {codec}" for codec, clips in sorted(codecs.items(), key=str))
    risk = "decord and OpenCV often cannot read AV1" if "av1" in codecs else "not every reader decodes all of these"
    way_out = f"clipmill export {shlex.quote(dataset)} --decision {shlex.quote(name)} --codec h264"
    return [f"the shards' clips are {listed}; {risk}. For one codec: {way_out}"]


def _covering(box: tuple[int, int, int, int], size: tuple[int, int] | None) -> tuple[int, int, int, int]:
    """The middle of the box, in the shape of `size`."""
    if size is None:
        return box
    left, top, width, height = box
    scale = min(width / size[0], height / size[1])
    inner = [max(2, min(side // 2, round(scale * wanted / 2)) * 2) for side, wanted in zip(box[2:], size, strict=True)]
    return left + (width - inner[0]) // 4 * 2, top + (height - inner[1]) // 4 * 2, inner[0], inner[1]


def _scaled(box: tuple[int, int, int, int], kept: Repair, size: tuple[int, int] | None, data: bytes) -> bytes:
    from curation.clips.repair import repaired  # the codecs, which copying does not need

    return repaired(data, box, kept.frames, kept.rate_fps, size=size)


def _resampled(repair: Repair | None, frames: int, fps: int, size: tuple[int, int], even: bool, data: bytes) -> bytes:
    from curation.clips.clip import Stretch
    from curation.clips.retime import retimed

    data = delivered(data, repair, intermediate=True)
    (made,) = retimed(data, [Stretch(0, frames)], rate_fps=fps, size=size, sound=True, even_motion=even)
    return made
