"""What turns out only once videos are downloaded: that two rows are one video, and that a server opts out.

A copy in a remote archive, or of unknown size, is recognised only after its download. A copy in a remote archive passes
its caption on only in the next run.
"""

import shlex

import pyarrow as pa
import pyarrow.compute as pc

from curation.fetch import opt_out
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset, is_compacted
from pipelines.catalog.tables.files import read_columns, source_of
from pipelines.catalog.words.formatting import counted


@as_listed()
def overwritten_by_copies(dataset: Dataset) -> dict[str, int]:
    """Return the new sources whose clips have the URL and caption of a copy, each with its number of clips.

    Segments are named by their video's content, so a copy that is recognised only after it was read replaces them.
    """
    live = (dataset.source_part(name, ["duplicate_of"]) for name in dataset.source_files() if not is_compacted(name))
    originals = {uri for table in live for uri in table["duplicate_of"].drop_null().to_pylist()}
    if not originals:
        return {}
    rows = {row["source_id"]: row for row in dataset.sources(originals).to_pylist() if row["status"] == "ok"}
    names = dataset.part_files("clips")
    overwritten = set()
    for name in (name for name in names if source_of(name) in rows):
        source_id, uris = source_of(name), dataset.clip_part(name, ["source_uri"])["source_uri"]
        if set(uris.to_pylist()) - {rows[source_id]["source_uri"]}:
            overwritten.add(source_id)
    for name in filter(is_compacted, names if overwritten else ()):  # their rows win over segments
        for stored in read_columns(dataset.storage, name, ["source_id"]):
            overwritten.difference_update(pc.unique(stored["source_id"]).to_pylist())
    return {rows[source_id]["source_uri"]: rows[source_id]["clips"] for source_id in overwritten}


def opt_out_warnings(dataset: Dataset, decision: str) -> list[str]:
    """Return a line on the videos of a compacted dataset that were curated although they opt out."""
    schema = dataset.clip_schema()
    if opt_out.COLUMN not in schema.names:
        return []
    parts = (dataset.clip_part(name, ["source_id", opt_out.COLUMN], schema) for name in dataset.part_files("clips"))
    videos = pc.count_distinct(pa.concat_tables(part.drop_null() for part in parts)["source_id"]).as_py()
    if not videos:
        return []
    rules = f"{{extends: {decision}, {opt_out.COLUMN}: {{not_matches: '*', on_error: keep}}}}"
    decide = f"clipmill decide {shlex.quote(str(dataset))} --rules rules.yaml --name {shlex.quote(decision)}"
    return [
        f"the C2PA manifests or the servers of {counted(videos, 'video')} opt out of AI training or indexing, as "
        f"with X-Robots-Tag: noai (see the column {opt_out.COLUMN}). To drop their clips, write `{rules}` into "
        f"rules.yaml and run `{decide}`; --set input.opt_out=skip leaves out further ones"
    ]
