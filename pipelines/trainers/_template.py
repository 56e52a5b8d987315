"""`--caption-template`: the caption of an exported file, composed from its clip's columns and its own spoken words."""

import difflib
import math
import re
import string
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from curation.clips.correction import correction_of
from curation.dataset.trigger_word import has_trigger, with_placeholder_filled
from curation.scorers.transcript import writing
from pipelines.trainers.option_error import OptionError
from pipelines.trainers.target import PLAIN_TEMPLATE, QUOTED_DIALOGUE, Model

OF_MODEL = "model"
"""Given as a template, it stands for the model's ready one."""
_SENTENCES = ("camera", "shot", "dialogue")
_SPOKEN = ("dialogue", "transcript")
_FIELDS = ("trigger", "caption", *_SENTENCES, "transcript", "language")
_NO_CONTENT = ("trigger", "camera", "shot", "language")  # alone, they do not say what a clip shows
_OPTION = "--caption-template"
_MOST_OF_CLIP = 0.8
_SEPARATORS = " ,;:."


class Piece(NamedTuple):
    """What a file shows of its clip: a time range, and so many rows of pixels."""

    row: Mapping[str, Any]
    start_s: float
    end_s: float
    height_px: int

    @property
    def is_whole(self) -> bool:
        """Whether it is so much of the clip that what is true of one is true of the other."""
        return bool(self.end_s - self.start_s >= _MOST_OF_CLIP * self.row["duration_s"])


class Template:
    """A text with `{fields}`. An empty field takes the punctuation after it along."""

    def __init__(self, text: str, model: Model | None, trigger: str = "", *, needs_content: bool = True) -> None:
        """`needs_content`: a clip of which it says nothing but the trigger and the framing has no caption.

        Raises:
            DatasetError: the text is no template.
        """
        if text == OF_MODEL:
            text = model.template if model else PLAIN_TEMPLATE
        self._parts = _parsed(text)
        self._trigger = " ".join(trigger.split())
        if self._trigger and "trigger" not in self.fields:
            text = f"{{trigger}}, {text}"
            self._parts = _parsed(text)
        self._trigger_is_prefix = not re.search(r"\w\s*\{trigger\}", text)  # not as in "a video of {trigger}"
        self._dialogue = model.dialogue if model else QUOTED_DIALOGUE
        self._content = [name for name in self.fields if needs_content and name not in _NO_CONTENT]

    @property
    def fields(self) -> list[str]:
        return [name for _, name, _ in self._parts if name]

    @property
    def has_speech(self) -> bool:
        return any(name in _SPOKEN for name in self.fields)

    def columns(self, known: Collection[str]) -> list[str]:
        """Those of a dataset's columns that it reads. Raises DatasetError for a field that is none of them."""
        named = [name for name in self.fields if name not in _FIELDS]
        for name in named:
            if name not in known:
                near = difflib.get_close_matches(name, [*_FIELDS, *known])
                hint = f" (did you mean {' or '.join(near)}?)" if near else ""
                raise OptionError(_OPTION, f"there is no {{{name}}}{hint}; use {', '.join(_FIELDS)} or a column's name")
        return [name for name in (*named, *COLUMNS, *writing.COLUMNS, writing.EDITED) if name in known]

    def caption(self, piece: Piece, description: str) -> str:
        """In one line; "" if there is nothing to say. `description` is the value of `{caption}`."""
        description = with_placeholder_filled(description, self._trigger)
        values = self._values(piece, description)
        if self._trigger_is_prefix and "caption" in self.fields and has_trigger(description, self._trigger):
            values["trigger"] = ""
        if self._content and not any(_shown(values.get(name), "") for name in self._content):
            return ""
        text, after_empty = "", False
        for number, (literal, name, digits) in enumerate(self._parts):
            if number == 0 and literal.strip() and description.startswith(literal):
                literal = ""  # a caption of one's own may have the model's form already
            if literal.startswith("."):
                text = text.rstrip(" ,;:")
            if after_empty or (text.endswith((".", "!", "?")) and literal.startswith(".")):
                literal = _without_separator(text, literal)
            text += literal
            value = _shown(values.get(name), digits)
            if value and name in _SENTENCES and text.rstrip()[-1:].isalnum():
                text = f"{text.rstrip()}. "
            text += value
            after_empty = not value
        return " ".join(text.split()).rstrip(" ,;:")

    def _values(self, piece: Piece, description: str) -> dict[str, Any]:
        row = piece.row
        spoken, language = writing.words_between(row, piece.start_s, piece.end_s), writing.language_name(row)
        dialogue = ""
        if spoken and "<d>" not in description:
            dialogue = self._dialogue[bool(language)].format(words=spoken, language=language)
        return {
            **row,
            "trigger": self._trigger,
            "caption": description,
            "camera": camera(row, piece.is_whole),
            "shot": shot_size(row, piece.height_px),
            "dialogue": dialogue,
            "transcript": spoken,
            "language": language if spoken else "",
        }


def _parsed(text: str) -> list[tuple[str, str, str]]:
    """Each literal text, with the name and the format of the field after it."""
    try:
        parts = list(string.Formatter().parse(text))
    except ValueError as error:
        raise OptionError(_OPTION, f"{error}; write {{{{ and }}}} for braces") from None
    for _, name, digits, conversion in parts:
        if name == "" or conversion or not re.fullmatch(r"(\.\df)?", digits or ""):
            raise OptionError(_OPTION, f"in {text!r}, write a field as {{name}}, or a number as {{name:.1f}}")
    if not any(name for _, name, _, _ in parts):
        raise OptionError(
            _OPTION,
            f"{text!r} has no field: write '{{trigger}}, {{caption}} {{camera}} {{dialogue}}' (in a shell, with the "
            f"single quotes), or {OF_MODEL} for the model's ready template",
        )
    return [(literal, (name or "").replace(".", "_"), digits or "") for literal, name, digits, _ in parts]


def _without_separator(text: str, literal: str) -> str:
    """The literal without its leading punctuation, if the text before it is empty or ends in some."""
    if text.rstrip()[-1:].isalnum():
        return literal
    rest = literal.lstrip(_SEPARATORS)
    return rest if rest == literal else f" {rest}"


def _shown(value: Any, digits: str) -> str:
    """Tags are listed, and a score with a value per frame gives their mean."""
    if isinstance(value, list):
        is_numbers = value and all(isinstance(each, float) for each in value)
        value = sum(value) / len(value) if is_numbers else ", ".join(map(str, value))
    if isinstance(value, float):
        return format(value, digits or ".6g")
    return "" if value is None else str(value).strip()


# ----------------------------------------------------------------------------------------------------------------------
# Sentences about what was measured of a clip. Each is empty unless it is certain: a caption may omit, but not lie.

COLUMNS = ("camera", "camera_confidence", "flow_dx", "flow_dy", "flow_divergence", "face_area")
_CERTAIN = 0.9  # of `camera_confidence`
_MOVES = {
    # The optical flow that must confirm the move, its least mean, and the words if it is negative and positive.
    "horizontal": ("flow_dx", 0.1, ("moves to the right", "moves to the left")),
    "vertical": ("flow_dy", 0.1, ("moves down", "moves up")),
    "zooming": ("flow_divergence", 0.01, ("moves back", "moves in")),
}
_FACE_ASPECT = 1.3  # height to width of a face's box
_SHOT_SIZES = {"a close-up": (0.45, math.inf), "a medium close-up": (0.28, 0.40), "a medium shot": (0.15, 0.24)}
"""By the face's fraction of the frame's height. In the gaps, either name would do. A small face proves no wide shot."""


def camera(row: Mapping[str, Any], is_whole: bool) -> str:
    """How the camera moves. A move may lie in another part of the clip, so it is said only of the whole."""
    if (row.get("camera_confidence") or 0) < _CERTAIN or _is_stale(row, "camera"):
        return ""
    if row["camera"] == "static":
        return "The camera holds a static shot."
    if row["camera"] not in _MOVES or not is_whole:
        return ""
    column, least, words = _MOVES[row["camera"]]
    flow = row.get(column) or 0
    return f"The camera {words[flow > 0]}." if abs(flow) >= least else ""


def shot_size(row: Mapping[str, Any], shown_height_px: int) -> str:
    """The shot size, if the largest face gives the same one in the first, middle and last frame."""
    if _is_stale(row, "face_area"):
        return ""
    pixels = row["width"] * row["height"]
    heights = [math.sqrt(_FACE_ASPECT * area * pixels) / shown_height_px for area in row.get("face_area") or ()]
    for name, (least, most) in _SHOT_SIZES.items():
        if heights and least <= min(heights) and max(heights) <= most:
            return f"The framing is {name}."
    return ""


def _is_stale(row: Mapping[str, Any], column: str) -> bool:
    """Whether it was measured before a trim, split, join or manual crop."""
    correction = correction_of(row)
    return correction is not None and column in correction.stale
