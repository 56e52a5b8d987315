"""What a dataset card says of the exported clips: totals, licenses and models. Those of parts of the clips add up."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import duckdb

from curation.dataset.job_inputs import JobInputs
from curation.fetch.content_credentials import NO_MANIFEST, SOURCE_TYPE
from curation.url_secrets import without_secrets
from pipelines.catalog.tables.sql import quote

_SUMS = "count(*), count(DISTINCT source_id), sum(round({} * 1e6)), min(source_id), max(source_id)"
_TRIMMED_S = "coalesce(clean_end_s - clean_start_s, duration_s)"
Totals = tuple[int, int, float]
"""Clips, source videos and seconds."""


class _PartTotals(NamedTuple):
    """A row of `_SUMS`."""

    clips: int
    sources: int
    duration_us: float | None
    first_source: str
    last_source: str


@dataclass(frozen=True)
class Contents:
    """The totals, licenses and models of some clips, as plain data that can be stored as JSON.

    Attributes:
        total: the columns of `_SUMS`.
        licenses: each license, followed by the same.
        models: pairs of a model and a column that it computed.
        source_types: like `licenses`, of the clips whose video has a C2PA manifest.
    """

    total: Sequence[Any]
    licenses: Sequence[Sequence[Any]]
    models: Sequence[Sequence[str]]
    source_types: Sequence[Sequence[Any]] = ()

    @classmethod
    def of(cls, con: duckdb.DuckDBPyConnection, condition: str = "true", *, trims: bool = False) -> Contents:
        """Summarize the rows of the relation `clips` that satisfy a condition in SQL. `trims`: with `crop: auto`."""
        columns, rows = con.table("clips").columns, f"FROM clips WHERE {condition}"
        licensed = "nullif(trim(license::VARCHAR), '')" if "license" in columns else "NULL"
        sums = _SUMS.format(_TRIMMED_S if trims else "duration_s")
        (total,) = con.execute(f"SELECT {sums} {rows}").fetchall()
        licenses = con.execute(f"SELECT {licensed}, {sums} {rows} GROUP BY 1 ORDER BY 1").fetchall()
        named = [each for each in columns if each.endswith("_model") and each.removesuffix("_model") in columns]
        # One table of combinations: a DISTINCT for each column takes a hash table each, and exceeds the memory limit.
        combinations = con.execute(f"SELECT DISTINCT {', '.join(map(quote, named))} {rows}").fetchall()
        pairs = {(str(model), name) for each in combinations for model, name in zip(each, named, strict=True) if model}
        models = sorted((model, name.removesuffix("_model")) for model, name in pairs)
        declared = f"SELECT {SOURCE_TYPE}, {sums} {rows} GROUP BY 1 HAVING {SOURCE_TYPE} != '{NO_MANIFEST}' ORDER BY 1"
        return cls(total, licenses, models, con.execute(declared).fetchall())


def totals(parts: Iterable[Contents]) -> Totals:
    return _added([each.total for each in parts if each.total[0]])


def by_license(parts: Iterable[Contents]) -> list[tuple[str | None, *Totals]]:
    """The totals of each license, the most frequent first."""
    return _by_name(each.licenses for each in parts)


def by_source_type(parts: Iterable[Contents]) -> list[tuple[str | None, *Totals]]:
    """Return the totals of each declared source type, the most frequent first."""
    return _by_name(each.source_types for each in parts)


def _by_name(parts: Iterable[Sequence[Sequence[Any]]]) -> list[tuple[str | None, *Totals]]:
    rows: dict[str | None, list[Sequence[Any]]] = {}
    for each in parts:
        for name, *row in each:
            rows.setdefault(name, []).append(row)
    found = [(name, *_added(some)) for name, some in rows.items()]
    return sorted(found, key=lambda row: (-row[1], row[0] is None, row[0]))


def by_model(parts: Iterable[Contents], columns: Sequence[str]) -> dict[str, list[str]]:
    """The columns that each model computed, in the order of `columns`."""
    pairs = {(model, column) for each in parts for model, column in each.models}
    return {model: [name for name in columns if (model, name) in pairs] for model, _ in sorted(pairs)}


def models_by_column(parts: Iterable[Contents], columns: Collection[str], inputs: JobInputs) -> dict[str, list[str]]:
    """Return the models that computed each of these columns."""
    pairs = {(column, model) for each in parts for model, column in each.models if column in columns}
    found: dict[str, list[str]] = {}
    for column, model in sorted(pairs):
        found.setdefault(column, []).append(inputs.without_folders(without_secrets(model)))
    return found


def _added(rows: Sequence[Sequence[Any]]) -> Totals:
    """Add rows of `_SUMS` up. A video counts once; it can be in several parts only as their first or last one."""
    parts = [_PartTotals(*row) for row in rows]
    edge_sources = [source for part in parts for source in {part.first_source, part.last_source}]
    repeats = len(edge_sources) - len(set(edge_sources))
    clips = sum(part.clips for part in parts)
    sources = sum(part.sources for part in parts) - repeats
    duration_us = sum(part.duration_us or 0 for part in parts)
    return clips, sources, duration_us / 1e6
