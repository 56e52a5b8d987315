"""Which caption goes with a clip of a training set: one of the data set's own, a person's from a list, or none but the
trigger word."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from curation.dataset.lists import suffix_of
from curation.dataset.plain_text import without_controls
from curation.dataset.trigger_word import with_trigger
from curation.scorers.captions.kinds import CAPTIONS, EDITED, clip_caption
from pipelines.catalog.dataset import DatasetError
from pipelines.trainers._caption_list import CaptionList

Captioner = Callable[[Mapping[str, Any]], str]
"""From a clip's row to its caption, in one line; "" when it has none."""


def captioner(which: str | None, trigger: str = "") -> Captioner:
    """The caption that `which` names, with the trigger word before it unless it has the word already.

    Args:
        which: source, merged, short, long, spatial or temporal; none (the trigger word is all); a list with columns
            `caption` and `clip_id` or `uri` (a film: all of its clips); None: the first of the data set's captions.

    Raises:
        DatasetError: `which` is none of these, the list cannot be used, or nothing is left as a caption.
    """
    trigger = " ".join(trigger.split())
    if which == "none":
        if not trigger:
            raise DatasetError("without captions the trigger word is all that a clip is trained on: give one")
        return lambda row: trigger
    chosen = _chosen(which)

    def caption(row: Mapping[str, Any]) -> str:
        text = without_controls(chosen(row) or "")
        text = " ".join(text.split())  # trainers take a further line for a further caption
        return with_trigger(text, trigger)

    return caption


def generated_kind(which: str | None, row: Mapping[str, Any]) -> str | None:
    """The kind of the caption that `which` gives this clip, if a captioner wrote it and nobody has edited it."""
    kinds = CAPTIONS if which is None else [which] if which in CAPTIONS else []
    kind = next((each for each in kinds if row.get(f"caption_{each}")), None)
    return None if kind == "source" or row.get(EDITED) else kind


def _chosen(which: str | None) -> Callable[[Mapping[str, Any]], str | None]:
    if which is None:
        return clip_caption
    if which in CAPTIONS:
        return lambda row: row.get(EDITED) or row[f"caption_{which}"]
    if suffix_of(which):
        return CaptionList(Path(which))
    kinds = ", ".join(CAPTIONS)
    raise DatasetError(
        f"{which!r} is no caption: there are {kinds}, none, and a list of your own (.csv, .xlsx, .parquet ...)"
    )
