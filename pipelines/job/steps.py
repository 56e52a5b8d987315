"""What the steps after a job's last video work on. `pipelines.api.whole_job` lists the steps in their order."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.tasks import showing
from pipelines.job.status.live import Progress
from pipelines.spec import Spec

if TYPE_CHECKING:
    from pipelines.catalog.queries.cache import Catalog

Show = Callable[[Progress], None]


@dataclass
class Job:
    """A run of `curate`, `score` or `merge`. `rules`: of the decision, where they are not to be the spec's."""

    spec: Spec
    dataset: Dataset
    progress: Progress
    show: Show
    rules: dict[str, Any] | None = None
    catalog: Catalog | None = None  # kept open, so that shards and report use the scores that the decision has read

    def tell(self, stage: str) -> None:
        """Show what the job is doing."""
        self.progress.stage = stage
        self.show(self.progress)

    def showing_parts(self, stage: str) -> AbstractContextManager[None]:
        """Show how far the queries in the block have come."""
        return showing(lambda step, done, parts: self.tell(f"{stage}: {step} ({done}/{parts})"))


Step = Callable[[Job], None]
