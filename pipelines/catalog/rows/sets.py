"""Sets of clips by name, which the rule `found` asks for. What `clipmill find` has found becomes one.

sets/NAME.parquet    clip_id, likeness; the most alike first
"""

from collections.abc import Iterator, Mapping

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.segment import parquet_bytes
from curation.rules.rules import RulesError
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.journal import Edits

SET: pa.Schema = pa.schema(
    [
        pa.field("clip_id", pa.string(), metadata={"doc": "as in clips/"}),
        pa.field("likeness", pa.float32(), metadata={"doc": "to what was asked for"}),
    ]
)


def stored_sets(dataset: Dataset) -> Iterator[tuple[str, pa.Table]]:
    """Yield the name and the rows of each set."""
    for name in (name for name in dataset.storage.list("sets") if name.endswith(".parquet")):
        yield name.removesuffix(".parquet"), dataset.read_table(f"sets/{name}", SET.names).cast(SET)


def change_set(dataset: Dataset, name: str, likeness: Mapping[str, float | None]) -> None:
    """Add clips to a set, which need not exist yet, and take out those whose value is None."""
    path = f"sets/{name}.parquet"
    rows = dataset.read_table(path, SET.names).cast(SET) if dataset.storage.exists(path) else SET.empty_table()
    rows = rows.filter(pc.invert(pc.is_in(rows["clip_id"], pa.array(likeness, pa.string()))))
    added = pa.table([list(likeness), list(likeness.values())], SET).drop_null().sort_by("clip_id")
    dataset.storage.write(path, parquet_bytes(pa.concat_tables([rows, added]).sort_by([("likeness", "descending")])))


def read_set(dataset: Dataset, name: str, edits: Edits | None = None) -> pa.Array:
    """The clip ids of a set, and those with a tag of that name. Raises RulesError, naming the sets there are."""
    edits = (edits or Edits(dataset)).refresh()
    try:
        listed = dataset.read_table(f"sets/{name}.parquet", ["clip_id"])["clip_id"].combine_chunks()
        return pa.concat_arrays([listed, edits.tagged(name)])
    except FileNotFoundError:
        if name in edits.tags():
            return edits.tagged(name)
        there = [*(each.removesuffix(".parquet") for each in dataset.storage.list("sets")), *edits.tags()]
        raise RulesError(
            f"rules.found: no set of clips is called {name!r}; there are: {', '.join(there) or 'none yet'} "
            "(`clipmill find --save` writes one)"
        ) from None
