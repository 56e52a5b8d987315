"""Give the inputs the URLs that the dataset has for them, so that another spelling is not taken for a new video."""

from __future__ import annotations

import duckdb

from curation.fetch.store_urls import ALIAS_PATTERN, BUCKET_PATTERN, spellings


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
