"""What a run of a job has to do: the sources that its inputs name, less those that its dataset has already.

Both may be more than memory holds: DuckDB compares them, and goes to the temporary folder where its memory ends. Uris
are bytes there, since names of files need not be Unicode.
"""

from __future__ import annotations

import json
import os
import secrets
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.job_inputs import JobInputs
from curation.dataset.video_identity import NAMESAKE_SUFFIX
from curation.fetch.location import local_path
from curation.fetch.pace import Pace
from curation.fetch.passwords import Passwords
from curation.fetch.store_urls import ALIAS_PATTERN, BUCKET_PATTERN, spellings, unsigned
from curation.url_secrets import MAY_HAVE_PASSWORD, MAY_HAVE_SECRETS, without_passwords, without_secrets
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.spill import enough_room
from pipelines.catalog.tables.sql import connect
from pipelines.catalog.words.formatting import some_of
from pipelines.inputs._given import CHANGED, Parts
from pipelines.inputs.found import Found
from pipelines.inputs.partition import Seen
from pipelines.inputs.removed import NAME as REMOVED
from pipelines.inputs.removed import Removed, read_removed
from pipelines.inputs.sources import SourceFile

MEMORY = "256MB"
_AT_ONCE = 10_000
_EXAMPLES = 5  # some may have been deleted since
_SEGMENTS = pa.schema({"uri": pa.binary(), "file": pa.string()})
_MAY_PASS = f"""(
    done.reason IN ('fetch_failed', 'unreadable', 'forbidden', 'internal_error', 'web_page', '{CHANGED}')
    OR (done.reason = 'missing' AND (named.size IS NOT NULL OR NOT regexp_matches(named.uri::VARCHAR, '^https?://')))
)"""
"""Failures that every run retries, because their cause is outside the video: an outage, a permission, a disk that was
not mounted, our own version. Web servers are not asked again for what they do not have."""


class Touched(NamedTuple):
    """A file with the size that it was curated with, and with another version."""

    version: int
    has_spans: bool


class Pending(NamedTuple):
    """A source to curate. `given`, `input_hash`: what the inputs say about it, as JSON, and the hash of that.

    `address`: the uri with its password.
    """

    uri: str
    size: int | None
    version: int | None
    given: str
    input_hash: int
    address: str

    def block(self, dataset: str) -> pa.Table:
        """Its message to a `SourceActor`."""
        source = {"uri": [self.uri], "address": [self.address], "given": [self.given]}
        return pa.table(source | {"input_hash": [self.input_hash], "dataset": [dataset]})


class NoRoom(Exception):
    """The temporary folder takes no more. One line for a person."""


class Survey:
    """The sources of a run, counted. `survey` makes it.

    Attributes:
        sources: how many the inputs name, each counted once.
        pending: those without a row, whose size has changed since they got it, or whose failure is retried;
            `size`: bytes of those whose size is known.
        clips: of the dataset's rows; `failed`: rows of sources that failed and are not pending; `retried`: the others.
        alike: sources whose size another one has too, so that their content may be the same.
        curated: uris of those of them whose clips are in the dataset.
        duplicates: for the uri of each known copy, that of the source which is curated instead.
        address: returns what to fetch for a uri, which lacks its password.
    """

    def __init__(self, named: Named) -> None:
        """`named`: with the tables `named`, `done` and `pending`."""
        self._con, self.parts, self.address = named.con, named.parts, named.passwords.restore
        (self.sources,) = self._row("SELECT count(*) FROM named")
        self.pending, self.size = self._row("SELECT count(*), coalesce(sum(size), 0)::BIGINT FROM pending")
        (self.clips,) = self._row("SELECT coalesce(sum(clips), 0)::BIGINT FROM done")
        (self.failed,) = self._row("SELECT count(*) FROM done ANTI JOIN pending USING (uri) WHERE status = 'failed'")
        (self.retried,) = self._row("SELECT count(*) FROM done SEMI JOIN pending USING (uri) WHERE status = 'failed'")
        shared = "SELECT size FROM named WHERE size > 0 GROUP BY size HAVING count(*) > 1"
        alike = f"FROM named WHERE size IN ({shared}) AND uri NOT IN (SELECT uri FROM parts WHERE spans)"
        self.alike = [SourceFile(_text(uri), size) for uri, size in self._rows(f"SELECT uri, size {alike}")]
        curated = f"SELECT uri FROM done WHERE status = 'ok' AND uri IN (SELECT uri {alike})"
        self.curated = {_text(uri) for (uri,) in self._rows(curated)}
        self.duplicates: dict[str, str] = {}

    def todo(self) -> Iterator[tuple[str, int | None]]:
        """Uri and size of the pending sources, sorted by uri."""
        for uri, size in self._rows("SELECT uri, size FROM pending ORDER BY uri"):
            yield _text(uri), size

    def fraction_named(self, pattern: str) -> float:
        """Return the fraction of the pending bytes whose uri matches a regular expression."""
        matches = f"regexp_matches(uri::VARCHAR, '{pattern}')"
        (size,) = self._row(f"SELECT coalesce(sum(size), 0)::BIGINT FROM pending WHERE {matches}")
        return float(size / self.size) if self.size else 0.0

    def pending_sources(self) -> Iterator[Pending]:
        """The sources of `todo`, with all that is known of them."""
        given = self.parts.of_pending()
        for uri, size, version in self._rows("SELECT uri, size, version FROM pending ORDER BY uri"):
            yield Pending(_text(uri), size, version, *given(uri), self.address(_text(uri)))

    def perhaps_moved(self) -> tuple[list[str], list[Found]]:
        """Uris of the dataset that the inputs no longer name, and sources that are new, as far as they share sizes."""
        old = "FROM done ANTI JOIN named USING (uri) WHERE size > 0"
        curated = f"FROM done WHERE reason IS DISTINCT FROM '{CHANGED}'"
        new = f"FROM pending ANTI JOIN ({curated}) USING (uri) WHERE size > 0"
        uris = self._rows(f"SELECT uri {old} AND size IN (SELECT size {new}) ORDER BY uri")
        files = self._rows(f"SELECT uri, size, version {new} AND size IN (SELECT size {old}) ORDER BY uri")
        return [_text(uri) for (uri,) in uris], [Found(_text(uri), size, None, version) for uri, size, version in files]

    def signed_again(self) -> dict[str, Found]:
        """By a URL of the dataset that the inputs no longer name, the new source that differs only in its secrets."""
        is_signed = f"regexp_matches(decode(uri), '{MAY_HAVE_SECRETS}')"
        sql = f"SELECT uri, version FROM done ANTI JOIN named USING (uri) WHERE status = 'ok' AND {is_signed}"
        old = {unsigned(_text(uri)): (_text(uri), version) for uri, version in self._rows(f"{sql} ORDER BY uri")}
        new = self._rows("SELECT uri, size FROM pending ANTI JOIN done USING (uri) ORDER BY uri") if old else ()
        renewed = {}
        for uri, size in new:
            if before := old.pop(unsigned(_text(uri)), None):
                renewed[before[0]] = Found(_text(uri), size, None, before[1])  # a changed file is still noticed
        return renewed

    def stored_with_passwords(self) -> dict[str, Found]:
        """By a URL that the dataset has with its password, the same source without. Two never get one name."""
        suspects = self._rows(f"""
            SELECT uri, size, version FROM done WHERE regexp_matches(decode(uri), '{MAY_HAVE_PASSWORD}')
            AND uri NOT IN (SELECT uri FROM named) ORDER BY status != 'ok', uri
        """)
        files = [Found(_text(uri), size, None, version) for uri, size, version in suspects]
        names = {each.uri: without_passwords(each.uri) for each in files}
        sql = "SELECT decode(uri) FROM done WHERE decode(uri) IN (SELECT unnest(?::VARCHAR[]))"
        taken = {uri for (uri,) in self._con.execute(sql, [list(names.values())]).fetchall()} if names else set()
        renamed = {}
        for each in files:
            if (name := names[each.uri]) != each.uri:
                renamed[each.uri] = each._replace(uri=f"{name}#{secrets.token_hex(4)}" if name in taken else name)
                taken.add(name)
        return renamed

    def resized(self) -> list[str]:
        """Uris of the sources whose size is not the one that they were curated with."""
        sql = "SELECT uri FROM named JOIN done USING (uri) WHERE named.size != done.size"
        return [_text(uri) for (uri,) in self._rows(sql)]

    def touched(self) -> dict[str, Touched]:
        """By uri, the sources that are not pending, and whose content may have changed all the same."""
        sql = """
            SELECT uri, named.version, uri IN (SELECT uri FROM parts WHERE spans)
            FROM named JOIN done USING (uri) ANTI JOIN pending USING (uri)
            WHERE named.version IS NOT NULL AND named.version IS DISTINCT FROM done.version
                AND (named.size IS NOT NULL OR done.version IS NOT NULL)  -- else all of a long list would be read
        """
        return {_text(uri): Touched(*rest) for uri, *rest in self._rows(sql)}

    def curated_examples(self, start: str) -> list[str]:
        """Return a few inputs that earlier runs have read, whose path or URL, or that of their archive, begins so."""
        sql = f"""
            SELECT decode(uri) FROM done JOIN named USING (uri)
            WHERE status = 'ok' AND contains('::' || decode(uri), ?)
            ORDER BY named.size IS NULL, hash(uri) LIMIT {_EXAMPLES}
        """
        return [uri for (uri,) in self._con.cursor().execute(sql, [f"::{start}"]).fetchall()]

    def displaced(self) -> list[str]:
        """Uris of the videos whose path has got other content."""
        sql = f"FROM done ANTI JOIN named USING (uri) WHERE regexp_matches(decode(uri), '{NAMESAKE_SUFFIX}')"
        return [_text(uri) for (uri,) in self._rows(f"SELECT uri {sql}")]

    def opened_folders(self) -> list[str]:
        """Uris of the folders that an earlier search could not look into, and this one could."""
        sql = """
            SELECT uri FROM done ANTI JOIN named USING (uri)
            WHERE reason IN ('unreadable', 'not_a_file') AND size IS NULL
        """
        paths = {_text(uri): local_path(_text(uri)) for (uri,) in self._rows(sql)}
        return [uri for uri, path in paths.items() if path and os.path.isdir(path) and os.access(path, os.R_OK)]

    def copies_of(self, uris: list[str], among: str = "named") -> list[str]:
        """The sources of the inputs, or among those that are `done`, that the dataset knows as copies of these."""
        copies = "SELECT uri FROM done WHERE duplicate_of IN (SELECT unnest(?::VARCHAR[]))"
        sql = f"{copies} AND uri IN (SELECT uri FROM {among})"
        return [_text(uri) for (uri,) in self._con.execute(sql, [uris]).fetchall()]

    def stored_duplicates(self) -> dict[str, str]:
        """`duplicates`, as far as the dataset knows them and the inputs describe the copy."""
        sql = "SELECT uri, duplicate_of FROM done SEMI JOIN parts USING (uri) WHERE status = 'duplicate'"
        return {_text(uri): original for uri, original in self._rows(sql) if original}

    def _row(self, sql: str) -> Any:
        return next(self._rows(sql))

    def _rows(self, sql: str) -> Iterator[Any]:
        with enough_room(NoRoom):
            found = self._con.cursor().execute(sql)
            while some := found.fetchmany(_AT_ONCE):
                yield from some


class Named:
    """The sources that the inputs name, some perhaps twice. `gather` makes it.

    Attributes:
        remarks: what a person should know of the inputs, a sentence each.
        pace: knows which web servers asked for a pause while the inputs were read.
        job_inputs: what the dataset notes of them.
        seen, hashes_secrets: of a partition, the inputs of all partitions, and how they were divided.
    """

    def __init__(self) -> None:
        self.remarks: list[str] = []
        self.con = connect(memory_limit=MEMORY)
        self.con.execute("CREATE TABLE listed (uri BLOB, size BIGINT, version BIGINT, place BIGINT)")
        self.pace, self.seen, self.hashes_secrets = Pace(), Seen(), False
        self.job_inputs = JobInputs()
        self._number, self.parts, self.passwords = 0, Parts(self.con), Passwords()

    def __len__(self) -> int:
        return self._number

    def add(self, found: pa.Table) -> None:
        """Take sources in: a table as `pipelines.inputs.sources.FOUND`."""
        found = self._without_passwords(found)
        if "part" in found.column_names:
            self.parts.add(found, self._number)
        versions = found["version"] if "version" in found.column_names else pa.nulls(found.num_rows, pa.int64())
        _insert(self.con, "listed", found.select([0, 1]).append_column("version", versions), self._number)
        self._number += found.num_rows

    def _without_passwords(self, found: pa.Table) -> pa.Table:
        uris = found.column(0).cast(pa.binary())
        if not pc.any(pc.match_substring_regex(uris, MAY_HAVE_PASSWORD)).as_py():
            return found
        hidden = [self.passwords.hide(_text(uri)).encode(errors="surrogateescape") for uri in uris.to_pylist()]
        return found.set_column(0, "uri", pa.array(hidden, pa.binary()))


def gather(found: Iterable[pa.Table]) -> Named:
    """What the inputs name: tables as `pipelines.inputs.sources.find_described` gives them.

    Raises:
        NoRoom: see there.
        pipelines.inputs.sources.InputError: while they are read.
    """
    named = Named()
    with enough_room(NoRoom):
        for each in found:
            named.add(each)
    return named


def survey(named: Named, dataset: Dataset, retry_failed: bool = False) -> Survey:
    """Compare what the inputs name with what the dataset has. This ends an earlier `Survey` of the same inputs.

    Raises:
        NoRoom: see there.
    """
    con, rows = named.con, 0
    stored = {
        "source_uri": "uri BLOB",
        "size_bytes": "size BIGINT",
        "file_version": "version BIGINT",
        "input_hash": "hash BIGINT",
        "status": "status VARCHAR",
        "reason": "reason VARCHAR",
        "duplicate_of": "duplicate_of VARCHAR",
        "clips": "clips BIGINT",
    }
    names = [each.split()[0] for each in stored.values()]
    with enough_room(NoRoom):
        con.execute(f"CREATE OR REPLACE TABLE stored ({', '.join(stored.values())}, place BIGINT)")
        for table in dataset.source_parts(list(stored)):
            _insert(con, "stored", table.rename_columns(names), rows)
            rows += table.num_rows
        use_stored_spellings(con)
        removed = {uri: each for each in read_removed(dataset.storage) for uri in spellings(each.source_uri)}
        _leave_out_removed(named, removed, dataset)
        _leave_out_curated_in_parts(named, list(removed))
        _once_each(con, "named", "listed", size="arg_min(size, place)", version="arg_min(version, place)")  # if known
        _once_each(con, "done", "stored", **{name: f"arg_max_null({name}, place)" for name in names[1:]})
        retried = "done.status = 'failed'" if retry_failed else _MAY_PASS
        con.execute(
            "CREATE OR REPLACE TABLE pending AS SELECT named.* FROM named LEFT JOIN done ON named.uri = done.uri "
            f"WHERE done.uri IS NULL OR named.size != done.size OR {retried}"
        )
    return Survey(named)


def survey_again(named: Named, uris: Collection[str]) -> Survey:
    """After `survey`, make these sources of the dataset the pending ones, as far as the inputs name them."""
    asked = pa.array([uri.encode(errors="surrogateescape") for uri in uris], pa.binary())
    named.con.register("again", pa.table({"uri": asked}))
    named.con.execute("CREATE OR REPLACE TABLE pending AS FROM named SEMI JOIN again USING (uri)")
    named.con.unregister("again")
    return Survey(named)


def _leave_out_removed(named: Named, removed: Mapping[str, Removed], dataset: Dataset) -> None:
    """The name decides, since other bytes there may be an edit of the removed video."""
    if not (entries := {uri.encode(errors="surrogateescape"): each for uri, each in removed.items()}):
        return
    named.con.register("removed", pa.table({"uri": pa.array(list(entries), pa.binary())}))
    if gone := named.con.execute("DELETE FROM listed WHERE uri IN (FROM removed) RETURNING uri, size").fetchall():
        named.remarks.append(f"left out ({len(gone)}): videos that are listed in {dataset.storage.url(REMOVED)}")
    if changed := {without_secrets(entries[uri].source_uri) for uri, size in gone if entries[uri].differs_in(size)}:
        named.remarks.append(
            f"not curated: {some_of(sorted(changed))}. A removed video had this path, and another size. "
            "If it is another video now, as on a camera's next card, give it another name"
        )


def _leave_out_curated_in_parts(named: Named, removed: list[str]) -> None:
    """Where the dataset has single files of a segmented video, their footage must not come twice, or come back."""
    con = named.con
    streams = """
        SELECT uri, part FROM parts SEMI JOIN listed USING (uri)
        WHERE starts_with(decode(uri), 'segments://')
    """
    if not (videos := con.execute(streams).fetchall()) or not con.execute("FROM stored LIMIT 1").fetchall():
        return
    pairs = [(uri, file) for uri, part in videos for file in json.loads(part).get("files", ())]
    con.register("segments", pa.table([[uri for uri, _ in pairs], [file for _, file in pairs]], _SEGMENTS))
    known = "SELECT decode(uri) FROM stored WHERE clips > 0 UNION ALL SELECT unnest(?::VARCHAR[])"
    sql = f"DELETE FROM listed WHERE uri IN (SELECT uri FROM segments WHERE file IN ({known}))"
    if gone := con.execute(sql, [removed]).fetchall()[0][0]:
        named.remarks.append(
            f"{gone} streams or DVD titles keep the clips that an earlier run cut from their single files; "
            "to read each as one video, curate into a new folder"
        )


def _once_each(con: duckdb.DuckDBPyConnection, name: str, rows: str, **chosen: str) -> None:
    """Make the view `name` of `rows`, with one row for each uri; of several, the values that are chosen."""
    twice = f"SELECT 1 FROM {rows} GROUP BY hash(uri) HAVING count(*) > 1 LIMIT 1"
    if con.execute(twice).fetchone() is not None:  # by hash, which takes a tenth of the time
        values = ", ".join(f"{sql} AS {column}" for column, sql in chosen.items())
        con.execute(f"CREATE OR REPLACE TABLE {rows}_once AS SELECT uri, {values} FROM {rows} GROUP BY uri")
        rows = f"{rows}_once"
    con.execute(f"CREATE OR REPLACE VIEW {name} AS SELECT uri, {', '.join(chosen)} FROM {rows}")


def _insert(con: duckdb.DuckDBPyConnection, name: str, rows: pa.Table, place: int) -> None:
    """Append rows to a table, with their numbers, from `place` on, as the last column."""
    rows = rows.set_column(0, "uri", rows["uri"].cast(pa.binary()))
    rows = rows.append_column("place", pa.array(np.arange(place, place + rows.num_rows)))
    con.register("rows", rows)
    con.execute(f"INSERT INTO {name} SELECT * FROM rows")
    con.unregister("rows")


def _text(uri: bytes) -> str:
    return uri.decode("utf-8", "surrogateescape")


# ----------------------------------------------------------------------------------------------------------------------
# Give the inputs the URLs that the dataset has for them, so that another spelling is not taken for a new video.


def use_stored_spellings(con: duckdb.DuckDBPyConnection) -> None:
    """Change the uris in the survey's tables `listed` and `parts` to those of `stored` that name the same objects."""
    if not con.execute("FROM stored LIMIT 1").fetchall():
        return
    if not _has_alias(con, "stored") and not _has_alias(con, "listed"):
        return
    stored = _buckets(con, "stored")
    respelled = "encode(replace(decode(uri), $given, $stored))"
    is_known_so = f"uri NOT IN (SELECT uri FROM stored) AND {respelled} IN (SELECT uri FROM stored)"
    for given in _buckets(con, "listed"):
        for other in sorted(stored & spellings(given) - {given}):
            for table in ("listed", "parts"):
                sql = f"UPDATE {table} SET uri = {respelled} WHERE {is_known_so}"
                con.execute(sql, {"given": given, "stored": other})


def _has_alias(con: duckdb.DuckDBPyConnection, table: str) -> bool:
    return bool(
        con.execute(f"FROM {table} WHERE regexp_matches(try(decode(uri)), ?) LIMIT 1", [ALIAS_PATTERN]).fetchall()
    )


def _buckets(con: duckdb.DuckDBPyConnection, table: str) -> set[str]:
    sql = f"SELECT DISTINCT regexp_extract(decode(uri), ?, 1) FROM {table}"
    return {bucket for (bucket,) in con.execute(sql, [BUCKET_PATTERN]).fetchall()}
