"""Which columns of a list hold the video, the time span and the caption, and the clips that a row names.

The published layouts differ in names and in nesting. They are recognised by their column names; the spec's `input`
overrides each choice. Nested values have dotted names: `clip.span`.
"""

import re
import unicodedata
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple

from curation.fetch.location import is_unicode
from curation.fetch.member import Span, Time, escaped, seconds_at
from curation.lists.times import (
    FRAMES,
    SECONDS_PER,
    frame_number,
    frames_in,
    is_duration,
    is_empty,
    is_time,
    likely_spans,
    literal,
    milliseconds,
    range_in,
    rate_column,
    seconds,
    span_columns,
    timecode,
    unit_of,
)
from curation.plural import plural

_VIDEOS = "uri url video_url contentUrl video video_path media_path file_name filename file_path path file".split()  # noqa: SIM905
_VIDEOS += ["video_file_name"]  # Hugging Face's name for one of several files in a row
_SEVERAL = "videos"  # Data-Juicer's list of a row's videos; it counts only where no other column names one
_YOUTUBE = "https://www.youtube.com/watch?v={%s}"
_YOUTUBE_IDS = (("YoutubeID",), ("youtube_id",), ("video_id", "start_frame", "dense_caption"))
"""A column of YouTube ids, then the columns that tell that it is one: InternVid, MiraData v0."""
_SCENES = "json.content_metadata.scenes"  # FineVideo
_CAPTIONS = (
    *("caption", "dense_caption", "captions", "text", "txt", "prompt"),
    *(f"{_SCENES}.activities.description", "json.content_metadata.description"),
)
_RARE_CAPTIONS = ("cap", "json_text", "json_prompt")  # read where there is no other
_PAIRS = ("timestamp", "timestamps", "span", "spans", "clips", "segment", "segments")
_ENDS = ("", "_s", "_sec", "_seconds", "_time", "time", "_timestamp", "_ms")
_BOUNDS = (
    *((f"start{end}", f"end{end}") for end in _ENDS),
    ("time_start", "time_end"),
    ("start", "stop"),
    ("start_frame", "end_frame", "fps"),
    *((f"start{end}", f"duration{unit}") for end in _ENDS[:-1] for unit in ("", "_s")),
)
_ANY_RATE_FPS = 1000.0  # at which timecodes can be put in order before their video is known
_UNIX_TIME_S = 1e8  # three years: a larger time is a date
_ROWS_CHECKED = 100  # for columns that look like times
_FIELD = re.compile(r"\{([^{}:]+)(?::0(\d{1,2})d)?\}")


class Choices(NamedTuple):
    """The keys of a spec's `input` with these names."""

    column: str = "uri"
    path: str | None = None
    span: str | list[str] = "auto"
    caption: str = "auto"


class ListedClip(NamedTuple):
    """What a row says about one span, or about its whole video."""

    span: Span | None
    caption: Any
    cells: dict[str, Any]


@lru_cache(4096)
def plain_name(name: str) -> str:
    """`Aesthetic score` -> `aesthetic_score`. Columns are matched by it."""
    plain = re.sub(r"[\W_]+", "_", unicodedata.normalize("NFKC", name).casefold()).strip("_")
    return "license" if plain == "licence" else plain


def flattened(record: Mapping[str, Any], above: str = "") -> dict[str, Any]:
    """`{"a": {"b": 1}}` -> `{"a.b": 1}`."""
    flat: dict[str, Any] = {}
    for key, value in record.items():
        if isinstance(value, dict):
            flat |= flattened(value, f"{above}{key}.")
        else:
            flat[f"{above}{key}"] = value
    return flat


def header_names(options: Choices) -> list[str]:
    """Columns by which the header of a list is found; none for the cut list of one video."""
    if options.path:
        return [name for name, _ in _FIELD.findall(options.path)]
    return [options.column] if options.column != "uri" else [*_VIDEOS, *(each[0] for each in _YOUTUBE_IDS), _SEVERAL]


@dataclass(frozen=True)
class Video:
    """How a row names its video: by a column, or by a template of columns."""

    column: str | None = None
    template: str = ""
    fields: tuple[tuple[str, str], ...] = ()  # as the template writes it, and as the list does

    @classmethod
    def of(cls, header: Sequence[str], options: Choices) -> Video:
        """Raises ValueError."""
        template = options.path
        if not template:
            for name in [options.column] if options.column != "uri" else _VIDEOS:
                if (column := column_of(name, header)) is not None:
                    return cls(column)
            ids = [each[0] for each in _YOUTUBE_IDS if all(column_of(name, header) for name in each)]
            if options.column == "uri" and not ids and (column := column_of(_SEVERAL, header)):
                return cls(column)
            if options.column != "uri" or not ids:
                raise _missing(options.column, header, "column")
            template = _YOUTUBE % ids[0]
        names = [name for name, _ in _FIELD.findall(template)]
        return cls(None, template, tuple((name, _required(name, header, "path")) for name in names))

    @staticmethod
    def is_in(header: Sequence[str]) -> bool:
        return any(column_of(name, header) for name in header_names(Choices()) if name not in ("video_id", _SEVERAL))

    def each(self, row: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield the name of each video that the row lists, with what the row says about it. Raises ValueError."""
        names = None if self.column is None else literal(row[self.column])
        if not (isinstance(names, list) and all(isinstance(name, str) for name in names)):
            yield self.name(row), row
            return
        for number, name in enumerate(names):
            yield _text(name), {key: of_video(cell, number, len(names)) for key, cell in row.items()}

    def name(self, row: Mapping[str, Any]) -> str:
        """Empty where the row names none. Raises ValueError."""
        if self.column is not None:
            return _text(row[self.column])
        values = {name: _text(row[column]) for name, column in self.fields}
        member_end = self.template.find("::")

        def filled(field: re.Match[str]) -> str:
            value = values[field[1]].zfill(int(field[2] or 0))
            return escaped(value) if field.start() < member_end else value

        return _FIELD.sub(filled, self.template) if all(values.values()) else ""


class _Columns(NamedTuple):
    """Those of a header that may hold spans, and that of the caption."""

    spans: list[list[str]]
    other_spans: list[list[str]]
    """Under less common names, which may also mean something else: `from` and `to`."""
    caption: str | None


class Layout:
    """The spans and captions of rows with one header."""

    def __init__(self, options: Choices) -> None:
        self._span = [options.span] if isinstance(options.span, str) else options.span
        self._caption = options.caption
        self._known: dict[tuple[str, ...], _Columns] = {}
        self._rows = 0
        self.used: dict[str, str] = {}
        """The columns that `spans` and `captions` came from."""
        self.has_other_spans = False
        """Whether spans came from columns with less common names."""
        self.unused_times: dict[tuple[str, ...], None] = {}
        """Columns that look like spans, and were not read as such."""
        self.unused_captions: dict[str, None] = {}
        """The same for captions, of rows that have none."""

    def clips(self, row: Mapping[str, Any]) -> list[ListedClip]:
        """One for each span of the row, or one for its whole video. Raises ValueError."""
        record = flattened({key: literal(cell) if key == "json" else cell for key, cell in row.items()})
        try:
            clips = list(self._nested(record)) or list(self._own(record))
        except ValueError as error:
            raise ValueError(f"{error}; fix the row, or see input.span") from None
        self._rows += 1
        if clips and self._span == ["auto"] and self._rows <= _ROWS_CHECKED:
            self.unused_times |= dict.fromkeys(likely_spans(clips[0].cells, self.used.get("spans", "").split(" and ")))
        if clips and self._caption == "auto" and self._rows <= _ROWS_CHECKED and not clips[0].caption:
            self.unused_captions |= dict.fromkeys(likely_captions(clips[0].cells))
        return clips

    def check(self, header: Sequence[str]) -> None:
        """Raises ValueError for a column that the spec names and the header lacks."""
        for key, names in (("span", self._span), ("caption", [self._caption])):
            for name in names:
                if name not in ("auto", "off") and column_of(name.partition(".")[0], header) is None:
                    _required(name, header, key)

    def _nested(self, record: dict[str, Any]) -> Iterator[ListedClip]:
        """The clips of the first list of records that holds spans; they inherit the cells beside that list."""
        for key, cell in record.items() if self._span != ["off"] else ():
            items = literal(cell) if isinstance(cell, str) and cell.startswith("[{") else cell
            if not (isinstance(items, list) and items and all(isinstance(each, dict) for each in items)):
                continue
            if self._span == ["auto"] and key.startswith("json.") and key not in (_SCENES, f"{_SCENES}.activities"):
                continue  # FineVideo's subtitles have times too
            beside = {name: value for name, value in record.items() if name != key and not _has_records(value)}
            inside = [beside | flattened(each, f"{key}.") for each in items]
            clips = [clip for each in inside for clip in (list(self._nested(each)) or self._own(each, f"{key}."))]
            if any(clip.span for clip in clips):
                yield from (clip for clip in clips if clip.span)
                return

    def _own(self, record: dict[str, Any], inside: str = "") -> Iterator[ListedClip]:
        keys = (inside, *record)
        if keys not in self._known:
            self._known[keys] = self._columns(keys[1:], inside)
        choices, others, caption = self._known[keys]
        names, spans, is_list = self._spans(record, choices)
        if not names and others:
            names, spans, is_list = self._spans(record, [each for each in others if self._holds_times(record, each)])
            self.has_other_spans |= bool(names)
        if names:
            self.used.setdefault("spans", " and ".join(names))
        if caption:
            self.used.setdefault("captions", caption)
        cells = {key: cell for key, cell in record.items() if key not in names[:2]}
        each = {key: items for key, cell in cells.items() if is_list and isinstance(items := literal(cell), list)}
        if caption in each and len(each[caption]) != len(spans):
            raise ValueError(f"{plural(len(spans), 'span')}, but {plural(len(each[caption]), 'caption')}")
        for number, span in enumerate(spans):
            own = cells | {key: items[number] for key, items in each.items() if len(items) == len(spans)}
            text = own.pop(caption) if caption else None
            first = next(iter(text), None) if isinstance(text, list) else text
            yield ListedClip(span, caption_in(first), own)

    def _holds_times(self, record: dict[str, Any], names: list[str]) -> bool:
        """`from` and `to` may be places or dates. Once they have held times, any other value is a mistake."""
        if self.used.get("spans") == " and ".join(names):
            return True
        cells = [literal(record[name]) for name in names[:2]]
        times = list(filter(is_time, (next(iter(each), None) if isinstance(each, list) else each for each in cells)))
        per_unit_s = SECONDS_PER.get(unit_of(names[0]), 1.0)
        return any(timecode(each) or seconds(each) * per_unit_s < _UNIX_TIME_S for each in times)

    def _spans(self, record: dict[str, Any], choices: list[list[str]]) -> tuple[list[str], list[Span | None], bool]:
        """The columns that hold spans, the spans, and whether the other cells have a value for each."""
        for names in choices:
            cells = [literal(record[name]) for name in names]
            if all(map(is_empty, cells[:2])):
                continue
            fps = record.get(names[2] if len(names) == 3 else rate_column(tuple(record)) or "")
            if len(names) > 1:
                if isinstance(cells[0], list) and isinstance(cells[1], list):
                    if len(cells[0]) != len(cells[1]):
                        raise ValueError(f"{len(cells[0])} starts, but {len(cells[1])} ends")
                    return names, [_span(names, *pair, fps=fps) for pair in zip(*cells[:2], strict=True)], True
                return names, [_span(names, *cells[:2], fps=fps)], False
            cell, units = frames_in(names[0], cells[0]) or cells[0], names * 2
            if plain_name(names[0]) == "cut" and _frame_cut(record):
                units = [FRAMES] * 2
            if isinstance(cell, list) and all(isinstance(each, list | tuple) and len(each) == 2 for each in cell):
                return names, [_span(units, *each, fps=fps) for each in cell], True
            if isinstance(cell, list) and len(cell) == 2:
                return names, [_span(units, *cell, fps=fps)], False
            if (both := range_in(cell)) and (":" in cell or self._span != ["auto"]):
                with suppress(ValueError):
                    return names, [_span(units, *both, fps=fps)], False
            if self._span != ["auto"] or str(record[names[0]]).lstrip().startswith("["):  # else a date, or a count
                raise ValueError(f"{names[0]}: {str(cell)[:40]!r} is not [start, end] or a list of these")
        return [], [None], False

    def _columns(self, keys: Sequence[str], inside: str) -> _Columns:
        usual = self._span_columns(keys, inside)
        others = span_columns(keys, inside) if self._span == ["auto"] else []
        return _Columns(usual, [each for each in others if each not in usual], self._caption_column(keys, inside))

    def _span_columns(self, keys: Sequence[str], inside: str) -> list[list[str]]:
        if self._span == ["off"]:
            return []
        if self._span != ["auto"]:
            named = [column_of(name, keys) for name in self._span]
            return [[name for name in named if name]] if all(named) else []
        aboves = [f"{inside}{each}" for each in ("", "timestamp.", "timestamps.")]
        choices = (*((name,) for name in _PAIRS), *_BOUNDS)
        found = ([column_of(above + name, keys) or "" for name in names] for names in choices for above in aboves)
        cut = _frame_cut(keys)
        return [names for names in found if all(names)] + ([[cut]] if cut else [])

    def _caption_column(self, keys: Sequence[str], inside: str) -> str | None:
        if self._caption != "auto":
            return None if self._caption == "off" else column_of(self._caption, keys)
        names = [*(inside + name for name in _CAPTIONS), *_CAPTIONS, "json.caption"]
        names += ["name"] * bool(column_of("contentUrl", keys))  # WebVid
        return next(filter(None, (column_of(name, keys) for name in (*names, *_RARE_CAPTIONS))), None)


def _frame_cut(columns: Collection[str]) -> str | None:
    """Open-Sora-Plan's `cut` holds frame numbers. In other lists, that name does not say its unit."""
    names = {plain_name(each): each for each in columns}
    return names.get("cut") if "cap" in names or {"fps", "resolution_height"} <= names.keys() else None


def _span(names: Sequence[str], start: Any, end: Any, *, fps: Any) -> Span:
    """With three names, start and end are frame numbers. `fps`: the row's frame rate, if it has one."""
    in_frames = len(names) == 3
    if in_frames and not seconds(fps):
        raise ValueError(f"{names[2]} is 0")

    def time(name: str, cell: Any) -> Time:
        read = _time(cell, FRAMES if in_frames else unit_of(name))
        if not isinstance(read, str):
            return read
        rate_fps = seconds(fps) if is_time(fps) else 0.0
        return seconds_at(read, rate_fps) if rate_fps else read

    first = 0.0 if is_empty(start) else time(names[0], start)
    if is_empty(end):
        return first, None
    last = time(names[1], end)
    if is_duration(names[1]):
        return first, f"{first}+{last}" if isinstance(first, str) or isinstance(last, str) else first + last
    if type(first) is type(last) and seconds_at(last, _ANY_RATE_FPS) < seconds_at(first, _ANY_RATE_FPS):
        raise ValueError(f"the span from {start} to {end} ends before it starts")
    return first, last


def _time(cell: Any, unit: str) -> Time:
    if text := timecode(cell):
        return text
    if unit == FRAMES:
        return f"{frame_number(cell):.0f}f"
    if unit == "s" or ":" in str(cell):
        return seconds(cell)
    return milliseconds(cell) / 1000 if unit == "ms" else seconds(cell) * SECONDS_PER[unit]


def _has_records(cell: Any) -> bool:
    return isinstance(cell, list) and bool(cell) and isinstance(cell[0], dict)


def _text(cell: Any) -> str:
    if isinstance(cell, dict) and cell.keys() <= {"path", "bytes"}:  # Hugging Face's videos that are not embedded
        cell = cell.get("path")
    if isinstance(cell, dict | list):
        raise ValueError(f"{str(cell)[:40]} is no text")
    text = "" if cell is None else cell.decode() if isinstance(cell, bytes) else str(cell)
    if not is_unicode(text):
        raise ValueError(f"{text!r} holds half a character")
    return text.strip()


def column_of(name: str, header: Sequence[str]) -> str | None:
    """The column of exactly this name, else the one in another case or spacing. Raises ValueError if there are two."""
    alike = _by_plain_name(tuple(header)).get(plain_name(name), [])
    found = [each for each in alike if each == name] or alike
    if len(found) > 1:
        raise ValueError(f"more than one column is called {name!r}; rename the others")
    return found[0] if found else None


@lru_cache(16)  # a header is asked for hundreds of names
def _by_plain_name(header: tuple[str, ...]) -> dict[str, list[str]]:
    columns: dict[str, list[str]] = {}
    for each in header:
        columns.setdefault(plain_name(each), []).append(each)
    return columns


def _required(name: str, header: Sequence[str], key: str) -> str:
    if (column := column_of(name, header)) is None:
        raise _missing(name, header, key)
    return column


def _missing(name: str, header: Sequence[str], key: str) -> ValueError:
    there = ", ".join(each.strip() for each in header if each.strip()) or "none, the list is empty"
    return ValueError(f"no column {name!r}; columns: {there} {way_out(key)}")


def way_out(key: str) -> str:
    """What to do about a list that lacks the column which this key of `input` names."""
    of_one_video = ". If it lists the cuts of one video, name that with input.path" if key == "column" else ""
    return f"(set input.{key}){of_one_video}"


# ----------------------------------------------------------------------------------------------------------------------
# The caption in a cell that holds more than its text: a list of captions, or Data-Juicer's special tokens.

_VIDEO_TOKEN, _END_TOKEN = "<__dj__video>", "<|__dj__eoc|>"
_TOKENS = re.compile(r"\s*(?:<\|?__dj__\w+\|?>\s*)+")
_TUPLE = re.compile(r"""\((np\.str_\()?['"]""")
_NUMPY_TEXT = re.compile(r"\bnp\.str_\(")  # as NumPy 2 prints a string
_SENTENCE = re.compile(r"[^\W\d]+,? [^\W\d]+,? [^\W\d]+|[\u3040-\u9fff]{6}")  # three words, or Chinese or Japanese
_LIKE_CAPTION = re.compile(r"(?i)caption|prompt|desc|sentence|summary|narration")  # in a column's name
_OTHER_TEXT = re.compile(r"(?i)licen[cs]e|rights|credit|attribution|author|creator|uploader|channel|path|file|url|tags")


def likely_captions(cells: Mapping[str, Any]) -> list[str]:
    """Return the columns of a row that look like captions: first by their name, then by their text."""
    texts = {name: text for name, cell in cells.items() if isinstance(text := caption_in(cell), str)}
    texts = {name: text for name, text in texts.items() if re.search(r"[^\W\d]", text) and not _OTHER_TEXT.search(name)}
    return [*filter(_LIKE_CAPTION.search, texts), *(name for name, text in texts.items() if _SENTENCE.search(text))]


def caption_in(cell: Any) -> Any:
    """Return the first of several captions, also of a list that pandas wrote as text, without special tokens."""
    if isinstance(cell, str) and (cell.lstrip().startswith("[") or _TUPLE.match(cell)):
        items = literal(_NUMPY_TEXT.sub("(", cell))
        if isinstance(items, list) and all(isinstance(each, str) for each in items):
            cell = items
    if isinstance(cell, list):
        cell = next(iter(cell), None)
    return _TOKENS.sub(" ", cell).strip() if isinstance(cell, str) and "__dj__" in cell else cell


def of_video(cell: Any, number: int, videos: int) -> Any:
    """Return the chunk of a Data-Juicer text that is about one of its row's videos. Any other cell stays whole."""
    if not isinstance(cell, str):
        return cell
    chunks = [chunk for chunk in cell.split(_END_TOKEN) for _ in range(chunk.count(_VIDEO_TOKEN))]
    if len(chunks) != videos:
        return cell
    before, *own = chunks[number].split(_VIDEO_TOKEN)
    if not before.strip() and all(map(str.strip, own)):  # each token has its own text after it
        return _VIDEO_TOKEN + own[chunks[:number].count(chunks[number]) % len(own)]
    return chunks[number]
