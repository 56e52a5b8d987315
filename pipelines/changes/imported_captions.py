"""The captions in a table that is joined. They are stored as manual ones, so they replace those of models."""

import pyarrow as pa
import pyarrow.compute as pc

from curation.scorers.captions.kinds import CAPTION, CAPTION_ORDER
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.rows import journal
from pipelines.catalog.scores.clip_ids import places_of_ids
from pipelines.choices.clip_changes import changing
from pipelines.choices.joined_columns import Joined, check_shape, listed_twice
from pipelines.choices.manual_edits import set_texts
from pipelines.selection.listing import originals


def caption_columns(schema: pa.Schema) -> list[str]:
    """Return the columns that hold captions, in the order in which they count."""
    return [name for kind in (CAPTION, *CAPTION_ORDER) for name in schema.names if name.lower() == kind]


def other_columns(table: pa.Table) -> pa.Table:
    """Return what is joined as columns. A clip has one manual caption, so several kinds stay under new names."""
    captions = caption_columns(table.schema)
    if len(captions) == 1:
        return table.drop_columns(captions)
    return table.rename_columns({name: f"imported_{name.lower()}" for name in captions})


def import_captions(dataset: Dataset, table: pa.Table) -> Joined:
    """Give each listed clip its first caption that is not empty, in one edit that can be undone.

    Raises:
        DatasetError: ids repeat or match no clip, or a caption is no text.
    """
    check_shape(table)
    names = caption_columns(table.schema)
    ids = table["clip_id"].cast(pa.string()).fill_null("")
    counts = pc.value_counts(ids)
    if repeated := counts.field("values").filter(pc.greater(counts.field("counts"), 1)).to_pylist():
        raise listed_twice(repeated[0])
    captions = pc.coalesce(*(_texts(name, table[name]) for name in names))
    with changing(dataset) as catalog:
        scores = catalog.now()
        places = places_of_ids(scores, ids)
        is_known = places >= 0
        if not is_known.any():
            raise DatasetError(f"{dataset} has none of the table's {len(ids)} clip ids, such as {ids[0].as_py()!r}")
        is_given = is_known & captions.is_valid().to_numpy()
        texts = dict(zip(ids.filter(is_given).to_pylist(), captions.filter(is_given).to_pylist(), strict=True))
        set_texts(catalog.edits, journal.CAPTION, texts, originals(scores, places[is_given]))
    return Joined((), int(is_known.sum()), scores.clips, int((~is_known).sum()), {}, captions=len(texts))


def _texts(name: str, values: pa.ChunkedArray) -> pa.ChunkedArray:
    """Return the column as text, with null for an empty one."""
    try:
        texts = pc.utf8_trim_whitespace(values.cast(pa.string()))
    except pa.ArrowException:
        raise DatasetError(f"column {name!r} holds {values.type}, and a caption is text") from None
    return pc.if_else(pc.equal(texts, ""), None, texts)
