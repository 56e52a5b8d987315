"""The table of sources in SQL, and the titles of its columns of lost seconds and of CPU time."""

from __future__ import annotations

from collections.abc import Sequence

import duckdb
import pyarrow as pa

from curation.dataset import schema
from curation.dataset.column_reader import SchemaError, check_version
from curation.decisions._clip_view import quote, text

LOSSES = {
    "lost_transition_s": "in gradual transitions",
    "lost_short_s": "in shots below the minimum length",
    "lost_keyframe_s": "between a cut and its keyframe",
    "lost_error_s": "in videos that failed, and in clips that could not be made",
}
COSTS = {
    "probe_s": "probe",
    "cuts_s": "cuts",
    "clips_s": "clips",
    "scores_s": "scores",
    "flow_s": "flow",
    "captions_s": "captions",
    "images_s": "images",
    "text_s": "text",
    "speech_s": "speech",
    "scorers_s": "scorers",
}


def open_sources(con: duckdb.DuckDBPyConnection, sources: Sequence[str] | pa.Table) -> None:
    """Create the view `sources` with every column of `curation.dataset.schema.SOURCES`. Raises SchemaError."""
    if isinstance(sources, pa.Table):
        check_version(sources.schema.metadata, "the table of sources")
        con.register("sources_arrow", sources)
        relation = "sources_arrow"
    elif sources:
        for path in sources:
            rows = con.execute("SELECT key, value FROM parquet_kv_metadata(?)", [path]).fetchall()
            check_version({bytes(key): bytes(value) for key, value in rows}, path)
        relation = f"read_parquet([{', '.join(text(path) for path in sources)}], union_by_name = true)"
    else:
        con.register("sources_arrow", schema.SOURCES.empty_table())
        relation = "sources_arrow"
    present = {row[0] for row in con.execute(f"DESCRIBE SELECT * FROM {relation}").fetchall()}
    missing = [name for name in ("source_uri", "status", "duration_s") if name not in present]
    if missing:
        raise SchemaError(f"the table of sources has no column {missing[0]!r}")
    columns = [
        quote(field.name)
        if field.name in present
        else f"NULL::{'VARCHAR' if field.type == pa.string() else 'DOUBLE'} AS {quote(field.name)}"
        for field in schema.SOURCES
    ]
    con.execute(f"CREATE OR REPLACE VIEW sources AS SELECT {', '.join(columns)} FROM {relation}")
