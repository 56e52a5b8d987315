"""The columns of files that earlier releases wrote. Readers rename them in memory, and a rewritten file keeps that."""

import pyarrow as pa

from curation.dataset.schema import CLIPS
from curation.scoring.column import SCORED_ON

ONCE_FREE = ("loudness", "silence", "clipping", "speech", "transcript")
"""Built-in scores whose names users could give to their own columns in earlier releases."""


def with_free_names(stored: pa.Schema) -> pa.Schema:
    """The schema of a file of `clips/`, where a user's column whose name is now built in is called `source_NAME`, as
    an input's column is today. A user's score of the built-in type keeps its name: `_model` tells them apart."""
    there = set(stored.names)
    if "speech_times" in there or "manual_left" in there:  # written since
        return stored
    clashes = [
        name
        for name in there.intersection((*ONCE_FREE, "transcript_language", "transcript_words", "correction"))
        if f"{name}_model" not in there or name not in ONCE_FREE or stored.field(name).type != CLIPS.field(name).type
    ]
    renamed = {name + end for name in clashes for end in ("", "_error", "_model", SCORED_ON)}
    return pa.schema([_as_source(each) if each.name in renamed else each for each in stored], stored.metadata)


def _as_source(field: pa.Field) -> pa.Field:
    about = dict(field.metadata or {})
    about |= {key: b"source_" + about[key] for key in (b"score", b"scored_on") if key in about}
    return field.with_name(f"source_{field.name}").with_metadata(about)
