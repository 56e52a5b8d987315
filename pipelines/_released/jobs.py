"""Released functions of the job's modules that need features. Jobs now run the lists of `pipelines.api.whole_job`."""

from collections.abc import Callable, Iterator
from typing import Any

from pipelines.catalog.dataset import Dataset
from pipelines.job import closing
from pipelines.job.second_pass import lacking_custom_scores, lacking_deferred_scores
from pipelines.job.status.live import Progress
from pipelines.job.steps import Job, Show
from pipelines.search import front as search
from pipelines.spec import Spec
from pipelines.store.unscored import Unscored
from workers.wire import Kind

Message = tuple[Kind, str, dict[str, Any]]
Run = Callable[[list[str]], Iterator[Message]]


def score_concepts(spec: Spec, dataset: Dataset, progress: Progress, show: Show) -> None:
    """Give the clips the concepts of words and examples. Raises Refused."""
    search.score_concepts(Job(spec, dataset, progress, show))


def finish(
    spec: Spec,
    dataset: Dataset,
    progress: Progress,
    show: Show,
    rules: dict[str, Any] | None = None,
    *,
    on_decided: Callable[[], None] = lambda: None,
) -> None:
    """Write the decision, shards, report and index. `on_decided` is called once the decision is saved."""
    job = Job(spec, dataset, progress, show, rules)
    closing.decide(job)
    on_decided()
    closing.write_shards(job)
    closing.write_report(job)
    search.update_index(job)


def second_pass(
    spec: Spec, dataset: Dataset, score_concepts: Callable[[], None], *, resumed: bool
) -> Iterator[Unscored]:
    """Yield the clips to score. `score_concepts` is called before any rule is applied."""
    yield from lacking_custom_scores(spec, dataset, resumed=resumed)
    score_concepts()
    yield from lacking_deferred_scores(spec, dataset, resumed=resumed)
