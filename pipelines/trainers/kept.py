"""What an export for a trainer starts from: the clips that a saved decision keeps."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from curation.rules.repairs import limit_of
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import check_name, splits_of
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.statistics.flawed_captions import CHECKED_COLUMNS, count_unrepaired, unrepaired_warning
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.verdicts.stale import stale_warnings
from pipelines.export.kept import check_none_gone
from pipelines.selection.steps import Decision, Selected, Split, everything


class Kept(NamedTuple):
    """A decision's clips, and its record as it was when they were opened."""

    snapshot: Snapshot
    selected: Selected
    record: dict[str, Any]

    def rows(self, columns: Sequence[str]) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield each clip's split, which is `train` in a decision without any, and these columns as stored."""
        splits = {name: Split(name).apply(self.snapshot, self.selected) for name in splits_of(self.record)}
        for name, selected in (splits or {"train": self.selected}).items():
            for table in selected.tables(self.snapshot, columns, stored=True):
                yield from ((name, row) for row in table.to_pylist())

    def warnings(self) -> list[str]:
        """Of scores that saw another crop than the exported one, and of flawed captions."""
        dataset, name = self.snapshot.dataset, self.record["name"]
        stored = partial(self.selected.tables, self.snapshot, stored=True)
        stale = stale_warnings(stored, dataset.clip_schema(), limit_of(self.record), str(dataset), name)
        edited = self.snapshot.edits.refresh().captions()["clip_id"]
        flawed = sum(count_unrepaired(part, edited) for part in stored(["clip_id", *CHECKED_COLUMNS]))
        return stale + unrepaired_warning(flawed, str(dataset), name)


def open_kept(dataset: str | Dataset, name: str) -> Kept:
    """Raises DatasetError if there is no such dataset or decision, or if some of its clips are gone."""
    catalog, decision = open_catalog(dataset), Decision(check_name(name))
    open_for_reading(catalog.dataset, settled=True)
    with catalog.lock:
        snapshot = catalog.now()
        selected = decision.apply(snapshot, everything(snapshot))
    assert selected.record is not None
    check_none_gone(dataset, selected.record, len(selected.clips))
    return Kept(snapshot, selected, selected.record)
