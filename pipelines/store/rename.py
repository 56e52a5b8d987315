"""Give sources of a dataset new names. Their clips keep their ids, and with these all edits and decisions."""

from collections.abc import Mapping
from functools import partial

import pyarrow as pa
import pyarrow.compute as pc

from curation.url_secrets import without_passwords
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.change import Change, Complete, FileContents, unchanged
from pipelines.inputs.found import Found
from pipelines.store.commit import Committer, compact, compact_sources, duplicate_row


def rename_sources(dataset: Dataset, moved: Mapping[str, Found]) -> None:
    """`moved`: the new file by the old uri. The clips come first: until `sources/` follows, a next run starts over."""
    old = pa.array(moved, pa.string())
    new = pa.array([each.uri for each in moved.values()], pa.string())
    is_affected = pc.field("source_uri").isin(old) | pc.field("duplicate_of").isin(old)
    named = (table.filter(is_affected) for table in dataset.source_parts(["source_uri", "duplicate_of"]))
    affected = dataset.sources(pa.concat_tables(named)["source_uri"].to_pylist()).filter(is_affected)

    def for_file(contents: FileContents) -> Complete:
        uris = affected["source_uri"].filter(pc.is_in(affected["source_id"], contents.sources))
        is_here = pc.is_in(old, uris)
        return partial(_renamed, old.filter(is_here), new.filter(is_here)) if len(uris) else unchanged

    compact(dataset, Change(for_file))
    committer = Committer(dataset)
    for row in affected.to_pylist():
        uri, original = row["source_uri"], row["duplicate_of"]
        if original in moved:
            row |= {"duplicate_of": moved[original].uri, "message": f"has the content of {moved[original].uri}"}
        if uri in moved:
            file = moved[uri]
            message = row["message"] and without_passwords(row["message"].replace(uri, file.uri))
            row |= {"source_uri": file.uri, "file_version": file.version, "message": message}
        committer.add(row)
        if uri in moved:  # should the job be killed before this row is deleted, the video still counts once
            committer.add(duplicate_row(uri, row["source_uri"], None))
    committer.flush()
    compact_sources(dataset, without=old)


def _renamed(old: pa.Array, new: pa.Array, clips: pa.Table) -> pa.Table:
    uris = pc.coalesce(new.take(pc.index_in(clips["source_uri"], old)), clips["source_uri"])
    return clips.set_column(clips.schema.get_field_index("source_uri"), clips.field("source_uri"), uris)
