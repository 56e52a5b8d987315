"""What becomes of a stored clip when it is exported, read or shown: planned here, from its row alone.

    delivery = plan_delivery(row, crop_limit, OutputFormat(size=(832, 480), fps=16))
    mp4 = render(stored_mp4, delivery)               # curation.clips.render

The steps, in order: the time range (`span`), the rectangle (`box`), repeated frames, then the format's size and rate.
A clip that is only trimmed, or cropped in its header, keeps its packets.
Whatever is delivered is upright and has square pixels, and whatever is re-encoded is tone-mapped.
"""

import math
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Literal, NamedTuple

import numpy as np

from curation.clips import clean_range
from curation.clips.clip import Stretch
from curation.clips.correction import CORRECTION, MANUAL_CROP, correction_of
from curation.clips.mask import OVERLAY_BOXES, Mask, MaskBox, mask_between, stored_mask
from curation.clips.quantizer import coarsest_qp

MAX_LOSS = 0.4
"""Fraction of the image inside the bars that a crop may remove, unless a rule on `crop_loss` says otherwise."""
CROP_SUBJECT = "crop_subject"
"""The column with the fraction of the subject that the clean rectangle keeps. Releases before 0.11 stored none."""
TONE_MAPPED = ("hlg", "pq", "bt2020")
"""Values of `tone_mapping` that are never delivered as stored. Display P3 is common and near BT.709, so it is."""
_SIDES = ("left", "top", "right", "bottom")
BOX_COLUMNS = (
    *("width", "height", "crop_area", "picture_area"),
    *(f"{prefix}_{side}" for prefix in ("crop", "clean") for side in _SIDES),
    CROP_SUBJECT,
)
"""The columns that `boxes` reads, besides `MANUAL_CROP`."""
SOURCE_BITS, DISTINCT_FRAMES = ENCODING_COLUMNS = ("bits_per_pixel_of_source", "distinct_frame_mask")
"""What a job notes for encoding a clip again. The clips of releases before 0.10 have neither."""
DISPLAY_TRANSFORM = "display_transform"
"""The column that says whether a clip must be encoded to be upright with square pixels. If null, its file tells."""
COLUMNS = (
    *BOX_COLUMNS,
    *MANUAL_CROP,
    *clean_range.COLUMNS,
    "frames",
    "rate_fps",
    "duration_s",
    "true_fps",
    "codec",
    "tone_mapping",
    DISPLAY_TRANSFORM,
    CORRECTION,
    OVERLAY_BOXES,
    *ENCODING_COLUMNS,
)
"""The columns that `plan_delivery` reads."""
HEADER_CODECS = ("h264", "hevc")
_HEADER_LEFT_PX, _HEADER_TOP_PX = 64, 4  # FFmpeg's libraries reduce a left offset until all planes start aligned
_CUT_CODECS = (*HEADER_CODECS, "vp9")
_REPEATS = 0.97  # of the stored rate: 24 fps in 25 is below it, 29.97 in 30 is not
SMALLEST_PX = 16
_AMPLE_PX = 540  # the short side of half of 1080p
_WHOLE_SUBJECT = 0.85
_LARGEST_LOSS = 0.75  # 1024x576 of 1080p loses 0.72
_OVERLAY_MARGIN = 0.02  # of the shorter side: an overlay's box is about so much larger than the overlay

Size = tuple[int, int]
"""(width, height) in pixels."""
Audio = Literal["keep", "drop"]


class Box(NamedTuple):
    """A rectangle in pixels of the upright frame."""

    left: int
    top: int
    width: int
    height: int

    @property
    def size(self) -> Size:
        return self.width, self.height

    def even(self) -> Box:
        """Without a last odd column and row, which 4:2:0 cannot hold."""
        return Box(self.left, self.top, self.width // 2 * 2, self.height // 2 * 2)

    def for_header(self) -> Box:
        """Return the largest box inside this one whose left edge decoders take from a header."""
        if self.left == 0:
            return self
        columns, rows = -self.left % _HEADER_LEFT_PX, -self.top % _HEADER_TOP_PX
        return Box(self.left + columns, self.top + rows, self.width - columns, self.height - rows)

    def middle(self, shape: Size) -> Box:
        """The largest even box in the middle of this one that has the aspect ratio of `shape`."""
        scale = min(self.width / shape[0], self.height / shape[1])
        width = 2 * max(2, min(self.width // 2, round(scale * shape[0] / 2)))
        height = 2 * max(2, min(self.height // 2, round(scale * shape[1] / 2)))
        left = self.left + (self.width - width) // 4 * 2
        top = self.top + (self.height - height) // 4 * 2
        return Box(left, top, width, height)

    def cut(self, image: np.ndarray, frame_size: Size) -> np.ndarray:
        """This part of an image (height, width, ...) that shows a whole frame of `frame_size` at any scale.

        Rounded inward, so that no pixel mixes with a bar.
        """
        rows = _scaled_inward(self.top, self.height, frame_size[1], image.shape[0])
        columns = _scaled_inward(self.left, self.width, frame_size[0], image.shape[1])
        return image[rows, columns]


class Stored(NamedTuple):
    """What a stored clip's row says of its video."""

    width: int
    height: int
    frames: int
    rate_fps: float
    duration_s: float
    codec: str | None = None
    tone_mapping: str | None = None


class Distinct(NamedTuple):
    """The frames that remain of a clip without its repeated ones, and the even rate at which they play."""

    frames: int
    rate_fps: float


@dataclass(frozen=True)
class OutputFormat:
    """What a reader asks of all clips. A size or a rate implies H.264."""

    codec: str = "stored"
    """`stored`, `h264`, or `auto`, which converts only AV1: the wheels of decord and OpenCV cannot decode that."""
    size: Size | None = None
    """The rectangle is scaled to cover it, and what stands out is cut off evenly."""
    fps: int | None = None
    even_motion: bool = False
    """Interpolate frames where taking the nearest ones would judder."""
    header_crop: bool = False
    """Crop in the video's header where that spares encoding it. The pixels stay in the file."""
    audio: Audio = "keep"
    quality: str = "source"
    """Of the clips that are encoded: `source`, `high` or `compact`. It is no reason to encode one."""
    all_sides: bool = False
    """Header crops take all four sides, HEVC and trimmed clips. Else only the right and bottom of whole H.264 clips."""
    frames: int | None = None
    """With a `size`: only so many frames, from the start."""


CONVERTED_CODEC = "av1"
"""The one that the codec `auto` does not copy."""
AS_STORED = OutputFormat()
FOR_SHARDS = OutputFormat("auto")
HEADER_CROPS = OutputFormat(header_crop=True, all_sides=True)


@dataclass(frozen=True)
class Delivery:
    """What becomes of one stored clip."""

    stored: Stored
    box: Box
    """The whole frame if nothing is cropped."""
    distinct: Distinct | None = None
    """None if no frame is dropped as a repeat."""
    span: Stretch | None = None
    """The stored frames that are used; None for all. `distinct` counts within them."""
    format: OutputFormat = AS_STORED
    pieces: tuple[Stretch, ...] = ()
    """Delivered frames that make one file each, in order and without overlap; none for one file of all frames."""
    trim: clean_range.CleanRange | None = None
    """The part of the clip's row that `span` is, if `crop: auto` has trimmed it."""
    overlays: Mask = ()
    """What `overlays: mask` masks, in the whole stored frame and timed from the start of `span`. See `mask`."""
    source_bits_per_pixel: float | None = None
    distinct_mask: int = 0
    """Bit n is set if the job found that stored frame n is no repeat; 0 if the repeats must be searched for."""
    is_drawn: bool = False
    """A person has drawn its crop or an overlay, which may hide something."""
    is_joined: bool = False
    """It is made of several stored clips."""
    is_transformed: bool = False
    """Its row says that players rotate, flip or stretch it."""

    @property
    def coarsest_qp(self) -> int | None:
        """The limit that the source's quality sets; None for a fixed quality. Scaling makes a source's errors finer."""
        if self.format.quality != "source" or self.format.size or self.format.fps:
            return None
        return coarsest_qp(self.source_bits_per_pixel, self.stored.width, self.stored.height, self.stored.rate_fps)

    @property
    def is_cropped(self) -> bool:
        return self.box.size != (self.stored.width, self.stored.height)

    @property
    def is_repaired(self) -> bool:
        """Whether it loses pixels or frames, whatever the format."""
        return bool(self.is_cropped or self.distinct or self.span)

    @property
    def is_converted(self) -> bool:
        """Whether it is brought to H.264 in 8-bit 4:2:0, which every reader takes. Else its bit depth stays."""
        if self.format.size or self.format.fps:
            return True
        if self.format.codec == "auto":
            return self.stored.codec == CONVERTED_CODEC
        return self.format.codec == "h264" and (self.stored.codec != "h264" or self.stored.tone_mapping == "p3")

    @property
    def is_stored(self) -> bool:
        """Whether the stored bytes are delivered as they are."""
        return not (self.is_cropped or self._changes_more)

    @property
    def plays_as_stored(self) -> bool:
        """Whether the stored clip shows the same in a player, which rotates and stretches frames by itself."""
        return replace(self, is_transformed=False).is_stored

    @property
    def may_be_copied(self) -> bool:
        """Whether a smart cut and a header crop can make it, as far as its row tells."""
        if self.is_stored or self._needs_encoding or self.is_joined:
            return False
        codec, box = self.stored.codec or "h264", self.box
        if not self.is_cropped:
            return codec in _CUT_CODECS
        if self.is_drawn or not self.format.header_crop:
            return False
        if self.format.all_sides:
            return codec in HEADER_CODECS and box == box.for_header()
        return codec == "h264" and (box.left, box.top) == (0, 0) and not self.span

    @property
    def _changes_more(self) -> bool:
        return bool(self.span) or self._needs_encoding

    @property
    def _needs_encoding(self) -> bool:
        other_pixels = self.is_converted or self.stored.tone_mapping in TONE_MAPPED or self.is_transformed
        return bool(self.distinct or self.pieces or other_pixels or self.format.audio != "keep")

    @property
    def shown(self) -> Box:
        """The part of the stored frame that the delivered file shows."""
        if self.is_stored:
            return self.box
        return self.box.even().middle(self.format.size) if self.format.size else self.box.even()

    @property
    def size(self) -> Size:
        return self.format.size or self.shown.size

    @property
    def rate_fps(self) -> float:
        return float(self.format.fps or (self.distinct or self.stored).rate_fps)

    @property
    def frames(self) -> int:
        if self.format.frames:
            return self.format.frames
        if self.format.fps:
            return max(1, int(self._footage_s * self.format.fps + 0.49))  # those whose middle lies in the clip
        return (self.distinct or self.span or self.stored).frames

    @property
    def duration_s(self) -> float:
        return self.frames / self.rate_fps if self.format.fps or self.format.frames else self._footage_s

    @property
    def _footage_s(self) -> float:
        if self.distinct:
            return self.distinct.frames / self.distinct.rate_fps
        return self.span.frames / self.stored.rate_fps if self.span else self.stored.duration_s

    @property
    def mask(self) -> Mask:
        """The overlays that it shows, in its own frame and time. Of `pieces`, each has its part of that time."""
        if not self.overlays:
            return ()
        is_resampled = self.distinct or self.format.fps  # then a frame may show what was a little earlier or later
        shift_s = 1 / self.rate_fps if is_resampled else 0.0
        boxes = []
        for box in self.overlays:
            if sides := self._shown_sides(box):
                boxes.append(MaskBox._make((*sides, box.start_s - shift_s, box.end_s + shift_s)))
        return mask_between(tuple(boxes), 0.0, self.duration_s)

    def _shown_sides(self, box: MaskBox) -> list[float] | None:
        """Its sides in fractions of the delivered frame; None if no more than its margin is left there."""
        frame, shown = (self.stored.width, self.stored.height), self.shown
        corners = np.reshape(box[:4], (2, 2)) * frame
        inside = np.clip(corners - (shown.left, shown.top), 0, shown.size)
        if (inside[1] - inside[0]).min() <= _OVERLAY_MARGIN * min(frame):
            return None
        return list((inside / shown.size).ravel().tolist())

    @property
    def key(self) -> str:
        """Eight hex digits that change with the rectangle and the frames. Exported files have them in their names."""
        frames = self.distinct or self.stored
        parts: tuple[float, ...] = (*self.box.even(), frames.frames, frames.rate_fps)
        if self.span:
            parts += (self.span.start, self.span.frames)
        return f"{zlib.crc32(repr(parts).encode()):08x}"

    def columns(self) -> dict[str, Any]:
        """The columns in which the delivered clip differs from the stored one."""
        if self.is_stored:
            return {}
        width, height = self.size
        timing = {"frames": self.frames, "rate_fps": self.rate_fps, "duration_s": self.duration_s}
        codec = self.stored.codec if self.may_be_copied else None
        return {"width": width, "height": height, **timing, "codec": codec or "h264", "copied_s": 0.0}

    def words(self) -> str:
        """The repairs, for a person; empty if there are none."""
        said = []
        if self.span and self.span.frames < self.stored.frames:
            said.append(f"trimmed to {self._footage_s:.1f} s")
        if self.is_cropped:
            said.append(f"cropped to {self.box.width}×{self.box.height}")
        if self.distinct:
            said.append(f"{self.stored.rate_fps:.4g} → {self.distinct.rate_fps:.4g} fps")
        if self.mask:
            said.append("masked")
        return ", ".join(said)


def plan_delivery(
    row: Mapping[str, Any],
    crop_limit: float | None,
    format: OutputFormat = AS_STORED,
    *,
    masks: bool = False,
    box: Box | None = None,
) -> Delivery:
    """The delivery of the clip with this row. Of `COLUMNS`, those that were not measured may be missing.

    Args:
        crop_limit: the largest `crop_loss` of a decision with `crop: auto`; None if only manual corrections apply.
        masks: the decision also says `overlays: mask`.
        box: from `boxes`, which is much faster for many clips at once.
    """
    delivery = _with_repairs(row, crop_limit, box or _box(row, crop_limit), format, masks=masks)
    correction = correction_of(row)
    has_jobs_repeats = delivery.distinct and not correction
    mask = int(row.get(DISTINCT_FRAMES) or "0", 16) if has_jobs_repeats else 0
    has_mark = bool(correction) and any(box["probability"] == 1 for box in row.get(OVERLAY_BOXES) or ())
    return replace(
        delivery,
        source_bits_per_pixel=row.get(SOURCE_BITS),
        distinct_mask=mask,
        is_drawn=has_mark or row.get(MANUAL_CROP[0]) is not None,
        is_joined=correction is not None and len(correction.parts) > 1,
        is_transformed=bool(row.get(DISPLAY_TRANSFORM)),
    )


def _box(row: Mapping[str, Any], crop_limit: float | None) -> Box:
    if crop_limit is None and row.get(MANUAL_CROP[0]) is None:
        return Box(0, 0, row.get("width", 0), row.get("height", 0))
    numbers = {name: np.array([row.get(name)], np.float64) for name in (*BOX_COLUMNS, *MANUAL_CROP)}
    return Box(*boxes(numbers, crop_limit)[0].tolist())


def _with_repairs(
    row: Mapping[str, Any], crop_limit: float | None, box: Box, format: OutputFormat, *, masks: bool
) -> Delivery:
    stored = Stored._make(row.get(name) for name in Stored._fields)
    used, span, correction = stored.frames, None, correction_of(row)
    if correction and (footage := correction.footage):  # the row's frames and duration are those of the span
        span = Stretch(footage.start, footage.frames)
        stored = stored._replace(frames=footage.stored_frames, duration_s=correction.stored_s)
    trim = None if crop_limit is None else clean_range.clean_range(row)
    if trim:
        used = trim.span.frames
        span = Stretch(trim.start + (span.start if span else 0), used)
    if crop_limit is None:
        return Delivery(stored, box, span=span, format=format)
    rate_fps = float(delivered_rate(stored.rate_fps, row.get("true_fps") or 0))
    frames = max(1, int(used * rate_fps / stored.rate_fps + 0.01))
    distinct = Distinct(frames, rate_fps) if frames < used else None
    if trim:  # at a variable frame rate, a part has a rate of its own
        stored = stored._replace(rate_fps=_rate_of_part(stored.rate_fps, used / trim.duration_s))
    overlays = stored_mask(row) if masks else ()
    if trim:
        overlays = mask_between(overlays, trim.start_s, trim.end_s)
    return Delivery(stored, box, distinct, span, format, trim=trim, overlays=overlays)


def _rate_of_part(whole_fps: float, part_fps: float) -> float:
    """Keep the clip's rate where that of a part differs only by the rounding of its times."""
    return whole_fps if math.isclose(whole_fps, part_fps, rel_tol=1e-3) else part_fps


def boxes(columns: Mapping[str, np.ndarray], crop_limit: float | None) -> np.ndarray:
    """`Delivery.box` of many clips, int64 (clips, 4), from their `BOX_COLUMNS` with NaN for no value.

    A clip whose clean rectangle would exceed the limit, but is kept by a manual choice, loses only its bars.
    A manual crop replaces both, and needs no limit.
    """
    width, height = (np.asarray(columns[name], np.float64) for name in ("width", "height"))
    whole = np.stack([np.zeros_like(width), np.zeros_like(height), width, height], axis=1)
    given = {name: np.asarray(columns.get(name, np.nan), np.float64) for name in (*BOX_COLUMNS, *MANUAL_CROP)}
    rectangles = {}
    if crop_limit is not None:
        lost = judged_loss(given).astype(np.float32)  # as a rule compares it
        rectangles = {"crop": np.isfinite(lost), "clean": lost <= np.float32(crop_limit)}
    found = whole
    for prefix, allowed in (*rectangles.items(), ("manual", True)):
        left, its_width = even_span(width, given[f"{prefix}_left"], given[f"{prefix}_right"])
        top, its_height = even_span(height, given[f"{prefix}_top"], given[f"{prefix}_bottom"])
        usable = allowed & (its_width >= SMALLEST_PX) & (its_height >= SMALLEST_PX)
        found = np.where(usable[:, None], np.stack([left, top, its_width, its_height], axis=1), found)
    is_cropped = (found != whole).any(axis=1)
    return np.where(is_cropped[:, None], found // 2 * 2, whole).astype(np.int64)


def even_span(size: Any, start: Any, end: Any) -> tuple[Any, Any]:
    """First pixel and length between two fractions of a side, rounded inward to the even numbers that 4:2:0 needs."""
    first = 2 * np.ceil(np.maximum(start, 0) * size / 2 - 0.01)
    length = np.maximum(2 * np.floor(np.minimum(end, 1) * size / 2 + 0.01) - first, 0)
    return first, np.where(size - length < 2, size, length)  # an odd side alone is no reason to re-encode


def crop_loss(crop_area: Any, picture_area: Any) -> Any:
    """Fraction of the image inside the bars that the clean rectangle leaves out."""
    inside = np.where(picture_area > 0, picture_area, 1)
    return np.round(np.clip(1 - crop_area / inside, 0, 1), 6)


def is_ample(loss: Any, short_side_px: Any, subject: Any) -> Any:
    """Return whether a crop leaves a large image with the whole subject, however it compares with `MAX_LOSS`."""
    return (loss <= _LARGEST_LOSS) & (short_side_px >= _AMPLE_PX) & (subject >= _WHOLE_SUBJECT)


def judged_loss(columns: Mapping[str, np.ndarray]) -> np.ndarray:
    """Return the `crop_loss` that a limit is compared with, from `BOX_COLUMNS`: at most `MAX_LOSS` if `is_ample`."""
    loss = crop_loss(columns["crop_area"], columns["picture_area"])
    _, width = even_span(columns["width"], columns["clean_left"], columns["clean_right"])
    _, height = even_span(columns["height"], columns["clean_top"], columns["clean_bottom"])
    has_enough = is_ample(loss, np.minimum(width, height), columns[CROP_SUBJECT])
    return np.where(has_enough, np.minimum(loss, MAX_LOSS), loss)


def delivered_rate(rate_fps: Any, true_fps: Any) -> Any:
    """The true frame rate where frames repeat, else the stored one."""
    return np.where((true_fps > 0) & (true_fps < _REPEATS * rate_fps), true_fps, rate_fps)


def _scaled_inward(start: int, length: int, side: int, scaled_side: int) -> slice:
    first = min(-(-start * scaled_side // side), scaled_side - 1)
    return slice(first, max(first + 1, (start + length) * scaled_side // side))
