"""What both kinds of export say of scores that saw another crop than the exported one."""

from collections.abc import Iterator

import duckdb
import pyarrow as pa

from curation.decisions.crop import limit_of
from curation.decisions.stale import stale_warnings
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import read_decision


def stale_score_warnings(dataset: Dataset, decision: str, con: duckdb.DuckDBPyConnection, kept: str) -> list[str]:
    """One line, or none. `con`, `kept`: the connection with the relation `clips`, and the decision's relation."""

    def parts(columns: list[str]) -> Iterator[pa.Table]:
        chosen = ", ".join(f'c."{name}"' for name in columns)
        query = f"SELECT {chosen} FROM {kept} d JOIN clips c USING (clip_id) WHERE d.keep"
        return map(pa.table, con.sql(query).to_arrow_reader())

    limit = limit_of(read_decision(dataset, decision))
    return stale_warnings(parts, dataset.clip_schema(), limit, str(dataset), decision)
