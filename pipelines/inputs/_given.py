"""What the inputs say about each source, kept in the survey's DuckDB, since it may be more than memory holds."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import reduce
from itertools import groupby
from operator import xor
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa

from curation.dataset.entries import CAPTION, Given, values_by_span
from curation.plural import plural
from curation.source import failed_row
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.migrations.inputs import accepted_sources
from pipelines.inputs.found import Changed, Found, tables

CHANGED = "input_changed"
_AT_ONCE = 1000


class Parts:
    """The parts of `pipelines.inputs.found.DESCRIBED`, by source.

    Attributes:
        types: of the columns that the parts have, by name.
        commas: those of them that are written with a decimal comma.
        place: what all sources have in `Given.place`.
    """

    def __init__(self, con: duckdb.DuckDBPyConnection) -> None:
        self.types: Mapping[str, str] = {}
        self.commas: list[str] = []
        self.place: dict[str, Any] = {}
        self._con = con
        con.execute("CREATE TABLE IF NOT EXISTS parts (uri BLOB, part TEXT, digest BIGINT, spans BOOL, place BIGINT)")

    def add(self, found: pa.Table, place: int) -> None:
        rows = found.select(["uri", "part", "digest", "spans"])
        rows = rows.append_column("place", pa.array(np.arange(place, place + found.num_rows)))
        self._con.register("described", rows.filter(rows["part"].is_valid()))
        self._con.execute("INSERT INTO parts SELECT * FROM described")
        self._con.unregister("described")

    def have_spans(self) -> bool:
        return bool(self._con.execute("SELECT 1 FROM parts WHERE spans LIMIT 1").fetchall())

    def borrow(self, duplicates: Mapping[str, str]) -> list[str]:
        """Give each source the caption and columns that only its copies have. Returns what to tell the user.

        Args:
            duplicates: for the uri of each copy, that of the source which is curated instead.
        """
        values = self._values([*duplicates, *duplicates.values()])
        borrowed: dict[str, dict[str, Any]] = defaultdict(dict)
        unused = []
        for copy in sorted(values.keys() & duplicates.keys()):
            original = duplicates[copy]
            has = values.get(original, {}) | borrowed[original]
            borrowed[original] |= {name: value for name, value in values[copy].items() if name not in has}
            if CAPTION in has and values[copy].get(CAPTION, has[CAPTION]) != has[CAPTION]:
                unused.append(f"{copy} is a copy of {original}")
        for found in tables(Found(uri, part={"borrowed": some}) for uri, some in borrowed.items() if some):
            self.add(found, 0)
        return [f"{len(unused)} copies have another caption, which is not used: {unused[0]}"] if unused else []

    def _values(self, uris: list[str]) -> dict[str, dict[str, Any]]:
        """What the parts say about each of these whole videos."""
        self._con.register("asked", pa.table({"uri": pa.array([uri.encode() for uri in uris], pa.binary())}))
        sql = "SELECT decode(uri), list(part ORDER BY place) FROM parts SEMI JOIN asked USING (uri) GROUP BY uri"
        found = self._con.execute(f"{sql} HAVING NOT bool_or(spans)").fetchall()
        self._con.unregister("asked")
        return {uri: values_by_span(list(map(json.loads, parts)))[0][1] for uri, parts in found}

    def compare(
        self, dataset: Dataset, update: Callable[[Changed], set[str]]
    ) -> tuple[list[dict[str, Any]], list[str]]:
        """After `survey`, find the sources of the dataset whose spans, captions or columns are others now.

        `update` changes the stored clips of as many as it can, and returns these. The others are curated again, unless
        they have no stored hash or may no longer be there. Returns rows that take them out, and what to tell the user.
        """
        con = self._con
        sql = """
            SELECT decode(uri), coalesce(now, 0), size_now IS NOT NULL, status = 'failed', hash IS NOT NULL
            FROM done JOIN (SELECT uri, size AS size_now FROM named) USING (uri) ANTI JOIN pending USING (uri)
            LEFT JOIN (SELECT uri, bit_xor(DISTINCT digest) AS now FROM parts GROUP BY uri) USING (uri)
            WHERE coalesce(hash, 0) != coalesce(now, 0) AND status != 'duplicate'
        """
        if not con.execute("SELECT 1 FROM parts UNION ALL SELECT 1 FROM done WHERE hash != 0 LIMIT 1").fetchall():
            return [], []
        hashes, unseen, kept = {}, set(), 0
        for uri, now, is_found, has_failed, has_hash in con.execute(sql).fetchall():
            if not (has_failed or has_hash):
                kept += 1
                continue
            hashes[uri] = now
            if not (has_failed or is_found):
                unseen.add(uri)
        accepted = accepted_sources(dataset, hashes)
        for row in accepted:
            del hashes[row["source_uri"]]
        updated = update(Changed(hashes, unseen, self.types, self._given)) if hashes else set()
        left = hashes.keys() - updated
        changed = left - unseen
        kept += len(accepted) + len(left & unseen)
        what = "spans, captions or columns"
        said = [f"the {what} of {plural(len(changed), 'video')} have changed; they are curated again"] * bool(changed)
        if updated:
            said.append(f"updated the captions or columns of {plural(len(updated), 'video')}")
        if changed and self.have_spans():
            said.append("if a video's spans changed, its clips get new ids; manual choices stay with their frames")
        if kept:
            said.append(
                f"{plural(kept, 'video keeps', 'videos keep')} the clips of an earlier run, "
                f"which did not have their present {what}; "
                "to apply these, curate into a new folder"
            )
        rows = [failed_row(uri, CHANGED, f"its {what} have changed", input_hash=-1) for uri in sorted(changed)]
        return rows + accepted, said

    def _given(self, uris: list[str]) -> dict[str, Given]:
        """Return what a worker would be told about each of these sources."""
        self._con.register("asked", pa.table({"uri": pa.array([uri.encode() for uri in uris], pa.binary())}))
        sql = "SELECT decode(uri), list(part ORDER BY place) FROM parts SEMI JOIN asked USING (uri) GROUP BY uri"
        parts = dict(self._con.execute(sql).fetchall())
        self._con.unregister("asked")
        start = self._json_start()
        return {uri: Given.loads(f"{start}{', '.join(dict.fromkeys(parts.get(uri, ())))}]}}") for uri in uris}

    def _json_start(self) -> str:
        """Return the JSON of a `Given` up to its first part."""
        common = {"types": self.types, "commas": self.commas, "place": self.place, "parts": []}
        return json.dumps(common).removesuffix("]}")

    def of_pending(self) -> Callable[[bytes], tuple[str, int]]:
        """Gives the parts of a source as JSON, and their hash. It must be asked about all pending uris, in order."""
        groups = groupby(self._pending(), lambda row: row[0])
        described, rows = next(groups, (None, iter(())))
        start = self._json_start()
        nothing = f"{start}]}}", 0

        def given(uri: bytes) -> tuple[str, int]:
            nonlocal described, rows
            if described != uri:
                return nothing
            parts = {part: digest for _, part, digest in rows}
            described, rows = next(groups, (None, iter(())))
            return f"{start}{', '.join(parts)}]}}", reduce(xor, set(parts.values()), 0)

        return given

    def _pending(self) -> Iterator[tuple[Any, ...]]:
        query = "SELECT uri, part, digest FROM parts SEMI JOIN pending USING (uri) ORDER BY uri, place"
        found = self._con.cursor().execute(query)
        while some := found.fetchmany(_AT_ONCE):
            yield from some
