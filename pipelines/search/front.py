"""All that jobs need of search: the closing steps that score concepts and update the index."""

from pipelines.job.steps import Job
from pipelines.search import index
from pipelines.search.concept_columns import update_concepts


def score_concepts(job: Job) -> None:
    """Give the clips the concepts of words and examples, once they have their embeddings. Raises Refused."""
    with job.showing_parts("concepts"):
        job.progress.warn(update_concepts(job.spec, job.dataset))


def update_index(job: Job) -> None:
    """Index the embeddings of new files. A partition gets no index, since a merge gives its rows other files."""
    with job.showing_parts("indexing"):
        index.update_index(job.dataset, create=job.spec.input.partition is None)
