"""Sets of clips by name, which the rule `found` asks for. What `clipmill find` has found becomes one.

sets/NAME.parquet    clip_id, likeness; the most alike first
"""

import re
from collections.abc import Iterator, Mapping, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import FOUND
from curation.dataset.segment import parquet_bytes
from curation.decisions.rules import DECISION_NAME, Rule, Rules, RulesError
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import check_name
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.transaction import transaction
from pipelines.choices.footage import rule
from pipelines.choices.footage.record import discard

SET: pa.Schema = pa.schema(
    [
        pa.field("clip_id", pa.string(), metadata={"doc": "as in clips/"}),
        pa.field("likeness", pa.float32(), metadata={"doc": "to what was asked for"}),
    ]
)


def write_set(dataset: Dataset, name: str, clip_ids: Sequence[str], likeness: Sequence[float]) -> None:
    """Write a set of clips, in the place of one of the same name. Raises RulesError for what is no name."""
    if not re.fullmatch(DECISION_NAME, name):
        raise RulesError(f"{name!r} cannot name a set of clips: use letters, digits, and - _ . after the first letter")
    with transaction(dataset):
        discard(dataset, rule.SET + name)
        dataset.storage.write(f"sets/{name}.parquet", parquet_bytes(pa.table([clip_ids, likeness], SET)))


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


def save_set(dataset: Dataset, name: str, clip_ids: Sequence[str], likeness: Sequence[float]) -> Rules:
    """Write a set that is to become the decision of the same name. Returns that one's rules. Raises DatasetError."""
    write_set(dataset, check_name(name), clip_ids, likeness)
    return Rules((Rule(FOUND.name, labels=(name,)),))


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
