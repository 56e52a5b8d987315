"""From the rows of a list to sources with their spans, captions and columns."""

import json
import os
import re
import shlex
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from curation.errors import CannotDecode
from curation.fetch.archives import Archive
from curation.fetch.member import Member
from curation.fetch.signature import VIDEO_SUFFIXES
from curation.lists.files import ListError
from curation.lists.layout import Layout, ListedClip, Video
from curation.lists.records import MAY_BE_MORE, Line, Records, file_columns, read_records, split_line
from curation.plural import plural
from pipelines.inputs.found import Found, Reading, version_of

_SMALL_BYTES = 64 << 20  # of a Parquet file whose videos are measured, so that a small job is known to be small
_LABEL = "label"
_TWO_TIMES = re.compile(r"\d*[.:]\d[\d.:]*[\s,;|-]+\d[\d.:]*(?!\w)|\d+[\s,;|-]+\d+[.:]\d")
_NAMED_PAIRS = 3


class Rows:
    """The rows of one list. Its methods raise ListError with the line."""

    def __init__(self, name: str, reading: Reading) -> None:
        self._name, self._reading = name, reading
        self._layout = Layout(reading.choices)
        self._videos: dict[tuple[str, ...], Video] = {}
        self._checked = self._has_semicolons = self._has_captions = self._has_labels = False
        self._without_spans = 0

    def only_names(self, records: Records) -> pa.ChunkedArray | None:
        """The names, where the rows hold nothing else. Long lists of these need no Python object for each row."""
        if self._video(records).column is None or len(records.header) > 1:
            return None
        self._check(records)
        try:
            names = pc.utf8_trim_whitespace(pa.chunked_array([pa.array(records.columns[0], pa.string())]))
        except pa.ArrowException, TypeError, ValueError:  # `sources` will say in which line
            return None
        if pc.any(pc.match_substring_regex(names, MAY_BE_MORE)).as_py():
            return None
        return names.filter(pc.not_equal(names, ""))

    def _video(self, records: Records) -> Video:
        if records.header not in self._videos:
            with self._at(records.lines[0] if len(records.lines) and self._videos else None):
                self._videos[records.header] = Video.of(records.header, self._reading.choices)
        return self._videos[records.header]

    def sources(self, records: Records) -> Iterator[Found]:
        """With their names as the list writes them."""
        for name, line, row in self.named(records):
            yield from self.described(Found(name), line, row)

    def named(self, records: Records) -> Iterator[tuple[str, int, dict[str, Any]]]:
        """Each row after the name of its video and its line. A row without a name is passed over."""
        video = self._video(records)
        self._has_semicolons = records.separator == ";"
        for line, whole in self.rows(records):
            with self._at(line):
                videos = list(video.each(whole))
            for name, row in videos:
                if video.column is not None:
                    row[video.column] = None  # it is the source_uri
                    name, label = self._split(name, may_have_label=len(records.header) == 1)
                    row |= {_LABEL: label} if label else {}
                if name:
                    yield name, line, row

    def _split(self, name: str, may_have_label: bool) -> Line:
        """A name that is a file's as it stands is left alone."""
        if not (may_have_label or name.endswith(("'", '"', "\u201d", "\u2019"))):
            return Line(name)
        line = split_line(name)
        if line.path == name or (line.label and not may_have_label):
            return Line(name)
        if os.path.lexists(os.path.join(os.path.dirname(self._name), name)):
            return Line(name)
        if _TWO_TIMES.match(line.label):
            self._reading.say(f"{self._name}: has no header, so its times are not used; add one such as uri,start,end")
        elif re.search(r"[^\W\d]", line.label) and self._reading.options.caption == "auto":
            self._has_labels = True
            how = f"if it is a caption, set input.caption={_LABEL}"
            self._reading.say(f"{self._name}: the text after each path is the column {_LABEL}; {how}")
        return line

    def clips(self, line: int, row: dict[str, Any]) -> list[ListedClip]:
        with self._at(line):
            clips = self._layout.clips(row)
        self._has_captions = self._has_captions or any(each.caption for each in clips)
        return clips

    def rows(self, records: Records) -> Iterator[tuple[int, dict[str, Any]]]:
        self._check(records)
        return records.rows()

    def described(self, source: Found, line: int, row: dict[str, Any]) -> Iterator[Found]:
        """The source with the row's entries; nothing for a row whose list of spans is empty."""
        clips, columns = self.clips(line, row), self._reading.columns
        entries = [(each.span, columns.listed_values(each.cells, each.caption, self._has_semicolons)) for each in clips]
        self._without_spans += not entries
        if entries:
            yield source.having(entries=entries if entries != [(None, {})] else None)

    def end(self) -> None:
        """Say what had to be guessed or left out."""
        if guessed := [f"{what} from {name}" for what, name in self._layout.used.items() if self._is_guess(what, name)]:
            self._reading.say(f"taking {' and '.join(guessed)} (see input.span and input.caption)")
        for names in list(self._layout.unused_times)[:_NAMED_PAIRS]:
            what = f"the columns {' and '.join(names)} look" if len(names) > 1 else f"the column {names[0]} looks"
            instead = self._layout.used.get("spans")
            taken = f"spans are taken from {instead}" if instead else "whole videos are curated"
            value = json.dumps(names if len(names) > 1 else names[0], ensure_ascii=False)
            self._reading.say(
                f"{what} like times, but {taken}; to use these: --set {shlex.quote(f'input.span={value}')}"
            )
        likely = [name for name in self._layout.unused_captions if name != _LABEL or not self._has_labels]
        if likely and not self._has_captions:
            setting = shlex.quote(f"input.caption={likely[0]}")
            self._reading.say(f"{self._name}: gives no captions; if its column {likely[0]} holds them: --set {setting}")
        if self._without_spans:
            self._reading.say(
                f"{self._name}: left out {plural(self._without_spans, 'row')} whose list of spans is empty"
            )

    def _check(self, records: Records) -> None:
        """Only the first rows: later ones of a JSON list may leave keys out."""
        if not self._checked:
            with self._at(None):
                self._layout.check(records.header if len(records.header) > 1 else (*records.header, _LABEL))
            self._checked = True

    def _is_guess(self, what: str, name: str) -> bool:
        asked = self._reading.options.span if what == "spans" else self._reading.options.caption
        if what == "spans":
            return asked == "auto" and ("duration" in name or self._layout.has_other_spans)
        return asked == "auto" and name.lower() != "caption"

    @contextmanager
    def _at(self, line: int | None) -> Iterator[None]:
        try:
            yield
        except (ValueError, RecursionError) as error:
            raise ListError(f"{self._name}{f', line {line}' if line else ''}: {error}") from None


def embedded(uri: str, reading: Reading) -> Iterator[Found] | None:
    """The videos that a Parquet file holds; None if it holds none. Raises CannotDecode, ListError."""
    with closing(Archive("parquet", uri)) as archive:
        column = video_column(archive, reading.options.column)
    return None if column is None or reading.options.path else _embedded(uri, column, reading)


def _embedded(uri: str, column: str, reading: Reading) -> Iterator[Found]:
    rows, version = Rows(uri, reading), version_of(uri)
    with closing(Archive("parquet", uri)) as archive:
        for records in read_records(archive.file, uri, [column], reading.say):
            for line, row in rows.rows(records):
                member = Member("parquet", f"{column}/{line - 1:06d}", uri)
                size = archive.size_of(member.name) if archive.size <= _SMALL_BYTES else None
                yield from rows.described(Found(member.uri, size, version=version), line, row)
    rows.end()


def video_column(archive: Archive, asked: str) -> str | None:
    """The column of a Parquet file in which videos are embedded. `asked`: the spec's `input.column`."""
    try:
        files = file_columns(archive.parquet)
    except (pa.ArrowException, OSError, ValueError) as error:
        raise CannotDecode("damaged_archive", f"{archive.uri}: not a readable parquet file ({error})") from error
    if asked != "uri":
        return asked if asked in files else None
    return next((each for each in files if "video" in each.lower() or each.lower() in VIDEO_SUFFIXES), None)
