"""From the rows of a list to sources with their spans, captions and columns."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.list_layout import Layout, Video
from curation.dataset.lists import ListError
from curation.dataset.records import Records, read_records
from curation.fetch.archives import Archive
from curation.fetch.member import Member
from pipelines.job.sources._archived import video_column
from pipelines.job.sources.found import Found, Reading, version_of

_SMALL_BYTES = 64 << 20  # of a Parquet file whose videos are measured, so that a small job is known to be small


class Rows:
    """The rows of one list. Its methods raise ListError with the line."""

    def __init__(self, name: str, reading: Reading) -> None:
        self._name, self._reading = name, reading
        self._layout = Layout(reading.choices)
        self._videos: dict[tuple[str, ...], Video] = {}
        self._checked = self._has_semicolons = False
        self._without_spans = 0

    def only_names(self, records: Records) -> pa.ChunkedArray | None:
        """The names, where the rows hold nothing else. Long lists of these need no Python object for each row."""
        if self._video(records).column is None or len(records.header) > 1:
            return None
        self._check(records)
        try:
            names = pc.utf8_trim_whitespace(pa.chunked_array([pa.array(records.columns[0], pa.string())]))
        except (pa.ArrowException, TypeError, ValueError):  # `sources` will say in which line
            return None
        return names.filter(pc.not_equal(names, ""))

    def _video(self, records: Records) -> Video:
        if records.header not in self._videos:
            with self._at(records.lines[0] if len(records.lines) and self._videos else None):
                self._videos[records.header] = Video.of(records.header, self._reading.choices)
        return self._videos[records.header]

    def sources(self, records: Records) -> Iterator[Found]:
        """With their names as the list writes them. A row without a name is passed over."""
        video = self._video(records)
        self._has_semicolons = records.separator == ";"
        for line, row in self.rows(records):
            with self._at(line):
                name = video.name(row)
            if video.column is not None:
                row[video.column] = None  # it is the source_uri
            if name:
                yield from self.described(Found(name), line, row)

    def rows(self, records: Records) -> Iterator[tuple[int, dict[str, Any]]]:
        self._check(records)
        return records.rows()

    def described(self, source: Found, line: int, row: dict[str, Any]) -> Iterator[Found]:
        """The source with the row's entries; nothing for a row whose list of spans is empty."""
        with self._at(line):
            clips = self._layout.clips(row)
        columns = self._reading.columns
        entries = [(each.span, columns.values(each.cells, each.caption, self._has_semicolons)) for each in clips]
        self._without_spans += not entries
        if entries:
            yield source.having(entries=entries if entries != [(None, {})] else None)

    def end(self) -> None:
        """Say what had to be guessed or left out."""
        if guessed := [f"{what} from {name}" for what, name in self._layout.used.items() if self._is_guess(what, name)]:
            self._reading.say(f"taking {' and '.join(guessed)} (see input.span and input.caption)")
        if self._without_spans:
            self._reading.say(f"{self._name}: left out {self._without_spans} rows whose list of spans is empty")

    def _check(self, records: Records) -> None:
        """Only the first rows: later ones of a JSON list may leave keys out."""
        if not self._checked:
            with self._at(None):
                self._layout.check(records.header)
            self._checked = True

    def _is_guess(self, what: str, name: str) -> bool:
        asked = self._reading.options.span if what == "spans" else self._reading.options.caption
        return asked == "auto" and ("duration" in name if what == "spans" else name.lower() != "caption")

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
