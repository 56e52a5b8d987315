"""What a rule can name besides a score: any scalar column of the clips, and a few that are derived from those."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa

from curation.clips.correction import MANUAL_CROP
from curation.clips.delivery import BOX_COLUMNS, crop_loss, delivered_rate, even_span, judged_loss
from curation.clips.mask import MASK
from curation.dataset import schema
from curation.rules import repairs
from curation.rules.sampling_rules import BALANCE, COPIES, SPLIT
from curation.scoring.column import SCORED_ON, Words

BOOLEAN = ("false", "true")
OTHER = "(other)"
"""In counts of a text column, all values but the most frequent."""
RESERVED = frozenset(
    {
        "rules",
        "on_error",
        "description",
        "crop",
        "crop_box",
        "header_crop",
        MASK,
        repairs.OVERLAYS,
        BALANCE,
        SPLIT,
        COPIES,
        "extends",
        "percentages_among",
        "keep",
        "reasons",
        "decision",
        "place",
        "missing",
        "file_row_number",
        "caption_edited",
        "transcript_edited",
        "manual_tags",
    }
)
"""No score or joined column can have these names: rules files, decisions and shards use them beside the columns."""


@dataclass(frozen=True)
class Column(schema.Score):
    """A scalar column, described like a score. It has no `_error` and no `_model`; text and booleans are labels."""

    wide: bool = False  # compared as float64: float32 cannot tell 20240101 from 20240100
    inputs: tuple[str, ...] = ()  # of `formula`, for a column that is not stored
    formula: Callable[..., np.ndarray] | None = None
    reads_lists: bool = False  # `formula` takes a table with the inputs, in place of an array of numbers for each
    is_int64: bool = False  # see `pipelines.catalog.scores.large_integers`

    @property
    def reads(self) -> tuple[str, ...]:
        """The stored columns that its values come from."""
        return self.inputs or (self.name,)

    def numbers(self, clips: pa.Table) -> np.ndarray:
        """Its values as they are compared, NaN where there is no finite one: (rows,)."""
        given = [clips] if self.reads_lists else [repairs.floats(clips[name]) for name in self.reads]
        with np.errstate(all="ignore"):
            values: np.ndarray = (self.formula(*given) if self.formula else given[0]).astype(precision(self))
        values[~np.isfinite(values)] = np.nan
        return values


def precision(score: schema.Score | None) -> Any:
    """The NumPy type in which values and bounds are compared."""
    return np.float64 if isinstance(score, Column) and score.wide else np.float32


def has_integers(score: schema.Score | None) -> bool:
    """Return whether a column is stored as 64-bit integers."""
    return isinstance(score, Column) and score.is_int64


def _bits_per_pixel(size: np.ndarray, width: np.ndarray, height: np.ndarray, frames: np.ndarray) -> np.ndarray:
    return np.asarray(8 * size / (width * height * frames))


def _real_short_side(scale: np.ndarray, width: np.ndarray, height: np.ndarray, *box: np.ndarray) -> np.ndarray:
    left, top, right, bottom = box
    return np.asarray(scale * np.minimum(width * (right - left), height * (bottom - top)))


def _automatic_loss(crop_area: np.ndarray, picture_area: np.ndarray, manual_left: np.ndarray) -> np.ndarray:
    return np.where(np.isnan(manual_left), crop_loss(crop_area, picture_area), 0)


def _judged_loss(manual_left: np.ndarray, *box: np.ndarray) -> np.ndarray:
    return np.where(np.isnan(manual_left), judged_loss(dict(zip(BOX_COLUMNS, box, strict=True))), 0)


def _trimmed(whole: np.ndarray, start: np.ndarray, end: np.ndarray) -> np.ndarray:
    return np.where(np.isnan(start), whole, end - start)


def _trim_loss(duration_s: np.ndarray, start_s: np.ndarray, end_s: np.ndarray) -> np.ndarray:
    return np.asarray(1 - _trimmed(duration_s, start_s, end_s) / duration_s)


def _in_clean_range(score: str) -> Column:
    """The twin of a score that is also stored for the clean range, as `clean_SCORE`."""

    def values(whole: np.ndarray, inside: np.ndarray, start_s: np.ndarray) -> np.ndarray:
        return np.where(np.isnan(start_s) | np.isnan(inside), whole, inside)

    plain = next(each for each in schema.SCORES if each.name == score)
    inputs = (score, f"clean_{score}", "clean_start_s")
    doc = f"{score} after trimming"
    return Column(f"{score}.cropped", "number", plain.unit, doc, plain.better, inputs=inputs, formula=values)


DERIVED = (
    Column("aspect_ratio", "number", "", "width / height", inputs=("width", "height"), formula=np.divide),
    Column("short_side", "number", "px", "the smaller of width and height", inputs=("width", "height"),
           formula=np.minimum, words=Words("resolution", low="low resolution")),
    Column("real_short_side", "number", "px", "short side inside the bars, times real_scale", "high",
           inputs=("real_scale", "width", "height", "crop_left", "crop_top", "crop_right", "crop_bottom"),
           formula=_real_short_side, words=Words("real resolution", low="low real resolution")),
    Column("bits_per_pixel", "number", "bit", "file size, audio included, per pixel and frame",
           inputs=("media_size", "width", "height", "frames"), formula=_bits_per_pixel),
    Column("crop_loss", "number", "fraction", "how much of the image the crop removes, not counting black bars", "low",
           inputs=("crop_area", "picture_area", "manual_left"), formula=_automatic_loss,
           words=Words("area cropped off", high="crop removes too much")),
    Column("trim_loss", "number", "fraction", "how much of the clip's duration `crop: auto` trims off", "low",
           inputs=("duration_s", "clean_start_s", "clean_end_s"), formula=_trim_loss,
           words=Words("time trimmed off", high="too much trimmed off")),
    Column("mask_area", "number", "fraction", "how much of the image `overlays: mask` ever covers", "low",
           inputs=repairs.AREA_INPUTS, formula=repairs.mask_area, reads_lists=True),
    Column("mask_on_face", "number", "fraction", "how much of the main faces the mask covers", "low",
           inputs=repairs.FACE_INPUTS, formula=repairs.mask_on_face, reads_lists=True),
)  # fmt: skip


def _of_rectangle(
    name: str, unit: str, formula: Callable[[np.ndarray, np.ndarray], np.ndarray], *, masked: bool = False
) -> Column:
    def values(*given: np.ndarray) -> np.ndarray:
        width, height, clean, manual = *given[:2], given[2:6], given[6:]
        left, top, right, bottom = np.where(np.isnan(manual), clean, manual)
        sides = (width, left, right), (height, top, bottom)
        return formula(*(np.fmin(side[0], even_span(*side)[1]) for side in sides))

    twin, prefix, doc = ("masked", "crop", "inside the bars") if masked else ("cropped", "clean", "after cropping")
    sides = (f"{prefix}_{side}" for side in ("left", "top", "right", "bottom"))
    inputs = ("width", "height", *sides, *MANUAL_CROP)
    return Column(f"{name}.{twin}", "number", unit, f"{name} {doc}", inputs=inputs, formula=values)


_SIZES: tuple[tuple[str, str, Callable[[np.ndarray, np.ndarray], np.ndarray]], ...] = (
    ("width", "px", lambda width, _: width),
    ("height", "px", lambda _, height: height),
    ("short_side", "px", np.minimum),
    ("aspect_ratio", "", np.divide),
)
CROPPED = (
    *(_of_rectangle(*size) for size in _SIZES),
    Column("rate_fps.cropped", "number", "1/s", "rate_fps without repeats", inputs=("rate_fps", "true_fps"),
           formula=delivered_rate),
    Column("duration_s.cropped", "number", "s", "duration_s after trimming",
           inputs=("duration_s", "clean_start_s", "clean_end_s"), formula=_trimmed),
    Column("frames.cropped", "number", "", "frames in the clean range",
           inputs=("frames", "clean_start_frame", "clean_end_frame"), formula=_trimmed),
    Column("crop_loss.cropped", "number", "fraction",
           "crop_loss, but at most 0.4 if the crop leaves a large image with the whole subject", "low",
           inputs=("manual_left", *BOX_COLUMNS), formula=_judged_loss),
    _in_clean_range("continuity"),
    _in_clean_range("black"),
)  # fmt: skip
"""With `crop: auto`, a rule on NAME reads NAME.cropped where there is such a score or column."""
UNCROPPED = (
    *(_of_rectangle(*size, masked=True) for size in _SIZES),
    Column("crop_loss.masked", "number", "fraction", "0, as no crop is made", inputs=("width",), formula=np.zeros_like),
)
"""What rules read of a masked clip that loses only its bars."""
MASKED = (
    *UNCROPPED,
    Column("overlay_left.masked", "number", "probability", "an overlay is left outside the mask", "low",
           inputs=repairs.LEFT_INPUTS, formula=repairs.overlay_left_unmasked, reads_lists=True),
)  # fmt: skip
"""With `overlays: mask`, a rule on NAME reads NAME.masked of a masked clip, where there is such a score or column."""


_WORDS = {
    "duration_s": Words("duration", "too short", "too long"),
    "rate_fps": Words("frame rate", low="low frame rate"),
    "source_uri": Words("source"),
    "crop_subject": Words("subject inside the crop", low="crop cuts the subject"),
}
"""Of the stored columns that no scorer declares."""


def _column(field: pa.Field) -> Column | None:
    unit, doc = ((field.metadata or {}).get(key, b"").decode() for key in (b"unit", b"doc"))
    words = _WORDS.get(field.name, Words())
    if field.type in (pa.string(), pa.bool_()):
        return Column(field.name, "label", unit, doc, labels=BOOLEAN if field.type == pa.bool_() else (), words=words)
    if pa.types.is_integer(field.type) or pa.types.is_floating(field.type):
        # Seconds are pts * time_base: rounded to float32, 1.9999999999999998 satisfies `min: 2`.
        wide = field.type != pa.float32() and unit != "s"
        return Column(field.name, "number", unit, doc, wide=wide, words=words, is_int64=field.type == pa.int64())
    return None


def filterable(clips: pa.Schema) -> tuple[schema.Score, ...]:
    """Everything that a rule can name in a table of clips: its scores, then its other scalar and derived columns."""
    scores = schema.scores_of(clips)
    taken = {score.column for score in scores} | {"gate"}  # no rule sees a clip that a gate has stopped
    stored = [column for field in clips if field.name not in taken and (column := _column(field))]
    return (*scores, *stored, *(each for each in DERIVED if each.name not in clips.names), *CROPPED, *MASKED)


WITHOUT_COLUMN = {
    each.name: each
    for each in (
        schema.FOUND,
        schema.BY_HAND,
        schema.Score(COPIES, "label", "", "of several copies of the same footage, only the best clip is kept"),
        schema.Score(repairs.OVERLAYS, "label", "", "overlays that no crop or trim removes are masked"),
        schema.Score(BALANCE, "label", "", "a budget, and a limit per source, for the clips that pass the other rules"),
        schema.Score(SPLIT, "label", "", "the fraction of the source videos that is held out for validation"),
    )
}
"""Rules that stand among those on scores, and read no column."""
BUILT_IN = {each.name: each for each in filterable(schema.CLIPS)} | WITHOUT_COLUMN

_COMMON = ("height", "width", "duration_s", "frames", "rate_fps", "has_audio", "codec", "source_uri")


def is_joined(column: schema.Score) -> bool:
    """Whether a column was computed elsewhere and joined to the dataset."""
    of_a_score = column.name.endswith(("_error", "_model", SCORED_ON))
    return isinstance(column, Column) and column.name not in BUILT_IN and not of_a_score


def suggested(columns: Iterable[schema.Score]) -> list[str]:
    """Names of the plain columns that messages and menus offer first: joined, common and derived ones."""
    joined = [each.name for each in columns if is_joined(each)]
    return [*joined, *_COMMON, *(each.name for each in DERIVED)]
