"""`curation.url_secrets` and `curation.dataset.job_inputs` for tables."""

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.job_inputs import JobInputs
from curation.url_secrets import MAY_HAVE_PASSWORD, MAY_HAVE_SECRETS, has_secrets, map_texts, public, without_passwords


def public_rows(rows: pa.RecordBatch) -> pa.RecordBatch:
    """Return the rows with all of their texts `without_secrets`."""
    columns = [
        pa.array(public(each.to_pylist()), each.type) if _may_have_secrets(each) else each for each in rows.columns
    ]
    return pa.RecordBatch.from_arrays(columns, schema=rows.schema)


def with_relative_sources(rows: pa.RecordBatch, inputs: JobInputs) -> pa.RecordBatch:
    """Return the rows with each `source_uri` relative to its input."""
    uris = pc.dictionary_encode(rows["source_uri"])
    relative = pa.array(map(inputs.relative, uris.dictionary.to_pylist()), pa.string()).take(uris.indices)
    return rows.set_column(rows.schema.get_field_index("source_uri"), rows.field("source_uri"), relative)


def texts_without_passwords(texts: pa.ChunkedArray) -> pa.ChunkedArray:
    """Return a column of texts as a dataset stores it."""
    if not pc.any(pc.match_substring_regex(texts, MAY_HAVE_PASSWORD)).as_py():
        return texts
    return pa.chunked_array([map_texts(without_passwords, texts.to_pylist())], pa.string())


def count_secrets(texts: pa.ChunkedArray) -> int:
    """Return how many of these texts have a secret."""
    suspects = texts.filter(pc.match_substring_regex(texts, MAY_HAVE_SECRETS)).to_pylist()
    return sum(map(has_secrets, suspects))


def _may_have_secrets(column: pa.Array) -> bool:
    is_text = pa.types.is_string(column.type) or pa.types.is_large_string(column.type)
    return is_text and bool(pc.any(pc.match_substring_regex(column, MAY_HAVE_SECRETS)).as_py())
