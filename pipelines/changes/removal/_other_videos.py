"""The clips of other videos that are certainly the same footage as the removed ones, as in a re-encoded copy.

Nobody has named these videos, so they stay. A clip that is dropped must stay dropped without its better copy, and one
that is kept still delivers the footage.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Any

import pyarrow as pa

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.row_updates import saved_rows
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.rows.corrected_rows import corrected_rows_of
from pipelines.catalog.rows.journal import FOLLOWED, TAG, Edits
from pipelines.catalog.verdicts.copies import COPY_OF_REMOVED, DEDUPLICATING, copies_of
from pipelines.catalog.words.formatting import clip_count
from pipelines.changes.removal._takedown import Takedown, Trace
from pipelines.changes.removal.decisions import readable


def certain_copies(dataset: Dataset, clip_ids: Collection[str]) -> set[str]:
    """Return the other clips that the rule `copies` takes for the same footage as these."""
    return set(copies_of(open_catalog(dataset).now(), list(clip_ids))).difference(clip_ids)


def find_kept_copies(takedown: Takedown) -> Iterator[Trace]:
    """Yield each video with such clips that a decision keeps."""
    for record, verdicts in _verdicts(takedown):
        kept = [clip_id for clip_id, is_kept in verdicts.items() if is_kept]
        rows = corrected_rows_of(Edits(takedown.dataset), kept, ["source_uri"]) if kept else []
        for uri, clips in sorted(Counter(row["source_uri"] for row in rows).items()):
            what = f"the same footage in {clip_count(clips)} that decision {record['name']} keeps; remove it too"
            yield Trace(uri, what, remains=True, fails=True)


def tag_dropped_copies(takedown: Takedown) -> None:
    """Tag the copies that a decision against duplicates drops. A tag follows its frames, and holds in new decisions."""
    dropped = set[str]()
    for record, verdicts in _verdicts(takedown):
        if not DEDUPLICATING.isdisjoint(record["rules"]):
            dropped.update(clip_id for clip_id, is_kept in verdicts.items() if not is_kept)
    if dropped:
        tags = {(TAG + COPY_OF_REMOVED, clip_id): "" for clip_id in sorted(dropped)}
        Edits(takedown.dataset).commit(FOLLOWED, lambda: tags)  # an undo must not take it for a person's last edit


def _verdicts(takedown: Takedown) -> Iterator[tuple[dict[str, Any], dict[str, bool]]]:
    """Yield each decision's record, and whether it keeps each copy."""
    copies = {clip_id for video in takedown.videos for clip_id in video.copies} - takedown.clip_ids
    for record in readable(takedown.dataset) if copies else ():
        rows = saved_rows(takedown.dataset, record["name"], pa.array(copies, pa.string()))
        yield record, dict(zip(rows["clip_id"].to_pylist(), rows["keep"].to_pylist(), strict=True))
