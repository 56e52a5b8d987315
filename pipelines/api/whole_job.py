"""`curate` and `score` as commands and Python run them: the core's job, with the features among its closing steps."""

from collections.abc import Collection, Sequence

from pipelines.catalog.dataset import Dataset
from pipelines.choices import front as choices
from pipelines.choices.corrections import update_decisions
from pipelines.errors import Refused
from pipelines.job import closing
from pipelines.job.closing import write_timed_shards
from pipelines.job.curate import Steps, run_job
from pipelines.job.output import job_locked
from pipelines.job.score import run_scoring, take_saved_rules
from pipelines.job.second_pass import score_deferred, score_new_columns
from pipelines.job.short_shots import add_short_shots, sum_up_short_shots
from pipelines.job.steps import Show, Step
from pipelines.search import front as search
from pipelines.search.concept import stored_spec
from pipelines.spec import Spec
from pipelines.store.unscored import Only

AFTER_LAST_VIDEO: Steps = (
    add_short_shots,
    closing.deduplicate,
    closing.check_whole,
    choices.follow_new_clips,
    choices.apply_marks,
    score_new_columns,
    search.score_concepts,  # no more clips will be embedded, and no rule has been applied yet
    score_deferred,
    closing.decide,
    write_timed_shards,
    closing.write_report,
    search.update_index,
    sum_up_short_shots,
)
AFTER_LAST_SCORE: Sequence[Step] = (
    closing.deduplicate,
    search.score_concepts,
    take_saved_rules,
    closing.decide,
    closing.write_shards,
    closing.write_report,
    search.update_index,
)


def curate(spec: Spec, address: str | None = None, show: Show = lambda progress: None, *, add: bool = False) -> Dataset:
    """Run a job, or resume it. `run_job` has the arguments and the errors."""
    return run_job(spec, AFTER_LAST_VIDEO, address, show, add=add)


def score(
    spec: Spec,
    address: str | None = None,
    show: Show = lambda progress: None,
    *,
    decision: str | None = None,
    scorers: Collection[str] = (),
    only: Only = None,
    columns: Sequence[str] | None = None,
) -> Dataset:
    """Measure the scores that a dataset's clips lack. `run_scoring` has the arguments and the errors."""
    return run_scoring(
        spec,
        update_decisions,
        AFTER_LAST_SCORE,
        address,
        show,
        decision=decision,
        scorers=scorers,
        only=only,
        columns=columns,
    )


def run_models(dataset: Dataset, name: str, decision: str | None, address: str | None, show: Show) -> None:
    """Compute what `needs_models` has found for a concept, and no other score. Raises what `score` does."""
    with job_locked(dataset.storage.root):
        spec = stored_spec(dataset)
        if name not in spec.concepts:
            raise Refused(f"{dataset}: the concept {name} was deleted meanwhile")
        score(spec, address, show, decision=decision, columns=[name if spec.concepts[name].ask else "embedding"])
