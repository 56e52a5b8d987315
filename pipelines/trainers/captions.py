"""Which caption goes with a clip of a training set: one of the data set's own, a person's from a list, or none but the
trigger word."""

import logging
import os
from collections import defaultdict
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from curation.dataset.trigger_word import with_trigger
from curation.fetch.location import local_uri, on_disk
from curation.fetch.member import Span, member_of, seconds_at
from curation.lists.files import ListError, suffix_of
from curation.lists.layout import Choices, Layout, Video, column_of, header_names
from curation.lists.records import Records, read_records
from curation.lists.text import without_controls
from curation.scorers.captions.kinds import CAPTIONS, EDITED, clip_caption
from pipelines.catalog.dataset import DatasetError
from pipelines.trainers.option_error import OptionError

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
            raise OptionError(
                "--trigger", "without captions the trigger word is all that a clip is trained on: give one"
            )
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


# ----------------------------------------------------------------------------------------------------------------------
# A user's list of captions for an export: by clip, by video, or by time span of a video.

logger = logging.getLogger(__name__)
_NEEDS = "a list of captions has the columns caption, and clip_id or uri"


class CaptionList:
    """Called with a clip's row, it gives the caption: of the clip, else of the span that covers most of the clip and at
    least half of it, else of its video."""

    def __init__(self, path: Path) -> None:
        """Videos are named relative to the list. Raises DatasetError."""
        self._path, self._layout = path, Layout(Choices())
        self._whole: dict[str, str] = {}
        self._spans: dict[str, list[tuple[Span, str]]] = defaultdict(list)
        try:
            with path.open("rb") as file:
                known = ["caption", "clip_id", *header_names(Choices())]
                for records in read_records(file, str(path), known, logger.warning):
                    self._add(records)
        except OSError as error:
            raise DatasetError(f"{path}: {error.strerror}") from None
        except ListError as error:
            raise DatasetError(f"{error}; {_NEEDS}") from None
        if not (self._whole or self._spans):
            raise DatasetError(f"{path}: gives no caption to any clip or video; {_NEEDS}")

    def __call__(self, row: Mapping[str, Any]) -> str | None:
        return self._whole.get(row["clip_id"]) or self._of_span(row) or self._whole.get(row["source_uri"])

    def _of_span(self, row: Mapping[str, Any]) -> str | None:
        if not (spans := self._spans.get(row["source_uri"])):
            return None
        first, last = row["start_s"], row["start_s"] + row["duration_s"]

        def fit(span: Span) -> tuple[float, float]:
            """Seconds of the clip that it covers; among equals, the span that starts nearest fits best."""
            try:
                start, end = (last if time is None else seconds_at(time, row["rate_fps"]) for time in span)
            except ValueError as error:
                raise DatasetError(f"{self._path}: {error}; give the list a column fps") from None
            return round(min(last, end) - max(first, start), 1), -abs(start - first) - abs(end - last)

        span, caption = max(spans, key=lambda each: fit(each[0]))
        return caption if fit(span)[0] >= row["duration_s"] / 2 else None

    def _add(self, records: Records) -> None:
        line = 1
        try:
            video = Video.of(records.header, Choices()) if Video.is_in(records.header) else None
            clip_id = column_of("clip_id", records.header)
            for line, row in records.rows():  # noqa: B007 (for the error)
                name = video.name(row) if video else ""
                for span, caption, _ in self._layout.clips(row):
                    if not (caption := str(caption or "").strip()):
                        continue
                    if clip_id and row[clip_id]:
                        self._whole[str(row[clip_id]).strip()] = caption
                    if name and span:
                        self._spans[self._uri(name)].append((span, caption))
                    elif name:
                        self._whole[self._uri(name)] = caption
        except ValueError as error:
            raise ListError(f"{self._path}, line {line}: {error}") from None

    def _uri(self, name: str) -> str:
        if member := member_of(name):
            return member._replace(archive=self._uri(member.archive)).uri
        if "://" in name:
            return name
        return local_uri(on_disk(os.path.normpath(self._path.parent.resolve() / Path(name).expanduser())))
