"""What the inputs say about each source, kept in the survey's DuckDB, since it may be more than memory holds."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from functools import reduce
from itertools import groupby
from operator import xor
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa

from curation.source import failed_row
from pipelines.catalog.dataset import Dataset

CHANGED = "input_changed"
_AT_ONCE = 1000


class Parts:
    """The parts of `pipelines.job.sources.found.DESCRIBED`, by source.

    Attributes:
        types: of the columns that the parts have, by name.
    """

    def __init__(self, con: duckdb.DuckDBPyConnection) -> None:
        self.types: Mapping[str, str] = {}
        self._con = con
        con.execute("CREATE TABLE IF NOT EXISTS parts (uri BLOB, part TEXT, digest BIGINT, spans BOOL, place BIGINT)")

    def add(self, found: pa.Table, place: int) -> None:
        rows = found.drop_columns("size").append_column("place", pa.array(np.arange(place, place + found.num_rows)))
        self._con.register("described", rows.filter(rows["part"].is_valid()))
        self._con.execute("INSERT INTO parts SELECT * FROM described")
        self._con.unregister("described")

    def compare(self, dataset: Dataset) -> tuple[list[dict[str, Any]], list[str]]:
        """Find the sources of the dataset whose spans, captions or columns are others now.

        Returns rows that take them out of the dataset, so that they are curated again, and what to tell the user.
        Those that an earlier release curated keep their clips; so do those that may no longer be there.
        """
        con, rows = self._con, 0
        con.execute("CREATE TEMP TABLE hashes (uri BLOB, hash BIGINT, status VARCHAR, place BIGINT)")
        for table in dataset.source_parts(["source_uri", "input_hash", "status"]):
            con.register("part", table.append_column("place", pa.array(np.arange(rows, rows := rows + len(table)))))
            con.execute("INSERT INTO hashes SELECT encode(source_uri), input_hash, status, place FROM part")
            con.unregister("part")
        differing = """
            FROM (SELECT uri, arg_max_null(hash, place) hash, arg_max(status, place) status FROM hashes GROUP BY uri)
            JOIN (SELECT uri, max(size) AS size FROM listed GROUP BY uri) USING (uri)
            LEFT JOIN (SELECT uri, bit_xor(DISTINCT digest) AS now FROM parts GROUP BY uri) USING (uri)
            WHERE coalesce(hash, 0) != coalesce(now, 0) AND status != 'duplicate'
        """
        again = "(status = 'failed' OR (hash IS NOT NULL AND size IS NOT NULL))"
        changed, kept = [], 0
        if (
            rows
            and con.execute("SELECT 1 FROM parts UNION ALL SELECT 1 FROM hashes WHERE hash != 0 LIMIT 1").fetchall()
        ):
            changed = con.execute(f"SELECT decode(uri) {differing} AND {again} ORDER BY uri").fetchall()
            ((kept,),) = con.execute(f"SELECT count(*) {differing} AND NOT {again}").fetchall()
        con.execute("DROP TABLE hashes")
        what = "spans, captions or columns"
        said = [f"the {what} of {len(changed)} videos have changed; they are curated again"] * bool(changed)
        if changed and con.execute("SELECT 1 FROM parts WHERE spans LIMIT 1").fetchall():
            said.append("if a video's spans changed, its clips get new ids and lose edits, tags and manual choices")
        if kept:
            said.append(
                f"{kept} videos keep the clips of an earlier run, which did not have their present {what}; "
                "to apply these, curate into a new folder"
            )
        return [failed_row(uri, CHANGED, f"its {what} have changed", input_hash=-1) for (uri,) in changed], said

    def blocks(self, todo: Iterable[tuple[str, int | None]]) -> Iterator[tuple[str, int | None, pa.Table]]:
        """Each of `Survey.todo` with its message to a `SourceActor`."""
        groups = groupby(self._pending(), lambda row: row[0])
        described, rows = next(groups, (None, iter(())))
        types = json.dumps(self.types)
        for uri, size in todo:
            parts: dict[str, int] = {}
            if described == uri.encode(errors="surrogateescape"):
                parts = {part: digest for _, part, digest in rows}
                described, rows = next(groups, (None, iter(())))
            given = f'{{"types": {types}, "parts": [{", ".join(parts)}]}}'
            yield (
                uri,
                size,
                pa.table({"uri": [uri], "given": [given], "input_hash": [reduce(xor, set(parts.values()), 0)]}),
            )

    def _pending(self) -> Iterator[tuple[Any, ...]]:
        query = "SELECT uri, part, digest FROM parts SEMI JOIN pending USING (uri) ORDER BY uri, place"
        found = self._con.cursor().execute(query)
        while some := found.fetchmany(_AT_ONCE):
            yield from some
