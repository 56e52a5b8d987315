"""Give sources of a dataset new names. Their clips keep their ids, and with these all edits and decisions."""

from collections.abc import Mapping

import pyarrow as pa
import pyarrow.compute as pc

from pipelines.catalog.dataset import Dataset
from pipelines.job.sources.found import Found
from pipelines.job.store.commit import Committer, compact, compact_sources, duplicate_row


def rename_sources(dataset: Dataset, moved: Mapping[str, Found]) -> None:
    """`moved`: the new file by the old uri. The clips come first: until `sources/` follows, a next run starts over."""
    old = pa.array(moved, pa.string())
    new = pa.array([each.uri for each in moved.values()], pa.string())

    def renamed(table: pa.Table, column: str = "source_uri") -> pa.Table:
        uris = pc.coalesce(new.take(pc.index_in(table[column], old)), table[column])
        return table.set_column(table.schema.get_field_index(column), table.field(column), uris)

    compact(dataset, renamed)
    sources, committer = dataset.sources(), Committer(dataset)
    affected = sources.filter(pc.field("source_uri").isin(old) | pc.field("duplicate_of").isin(old))
    for row in affected.to_pylist():
        uri, original = row["source_uri"], row["duplicate_of"]
        if original in moved:
            row |= {"duplicate_of": moved[original].uri, "message": f"has the content of {moved[original].uri}"}
        if uri in moved:
            file = moved[uri]
            message = row["message"] and row["message"].replace(uri, file.uri)
            row |= {"source_uri": file.uri, "file_version": file.version, "message": message}
        committer.add(row)
        if uri in moved:  # should the job be killed before this row is deleted, the video still counts once
            committer.add(duplicate_row(uri, row["source_uri"], None))
    committer.flush()
    compact_sources(dataset, without=old)
