"""The former way to a snapshot, until its last users call `Catalog.now`."""

from pipelines.catalog.queries.cache import Catalog
from pipelines.catalog.scores.snapshot import Snapshot


def whole_scores(catalog: Catalog, *, every_score: bool = False) -> Snapshot:
    return catalog.now().with_all_scores() if every_score else catalog.now()
