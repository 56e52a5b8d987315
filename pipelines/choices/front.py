"""All that jobs and transactions need of manual choices: to keep them when clips change, and to apply marks."""

from collections.abc import Sequence
from typing import Any

from curation.dataset.schema import CONTENT_ID
from curation.dataset.video_identity import video_id
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.transaction import transaction
from pipelines.choices.by_clip import videos_with_choices
from pipelines.choices.clip_changes import hold
from pipelines.choices.footage.former_clips import remember_clips
from pipelines.choices.footage.layouts import joined_columns
from pipelines.choices.footage.record import File
from pipelines.choices.review.marks import apply_certain_marks
from pipelines.job.steps import Job


def hold_before_adding(dataset: Dataset, has_spans: bool) -> None:
    """Record the choices before sources are committed. With time spans, a new source can be any stored video."""
    hold(dataset, videos_with_choices(dataset) if has_spans else ())


def hold_before_replacing(dataset: Dataset, leaving: Sequence[dict[str, Any]], same_content: bool) -> None:
    """Record the choices of the sources that are about to lose their clips. `leaving` are their rows."""
    remember_clips(dataset, [row["source_id"] for row in leaving])
    videos = set(map(video_id, leaving))
    if not joined_columns(dataset.clip_schema()):
        videos &= videos_with_choices(dataset)
    unhashed = [row for row in leaving if same_content and row[CONTENT_ID] is None]
    hold(dataset, videos, {row["source_id"]: File(row["source_uri"], row["size_bytes"]) for row in unhashed})


def follow_new_clips(job: Job) -> None:
    """Give the clips that the job has stored the choices about their frames."""
    with transaction(job.dataset, tables=True) as warnings:  # it does so unless there is a job to resume
        job.progress.warn(warnings)


@as_listed()
def apply_marks(job: Job) -> None:
    """Make the marks that recur in a dataset overlays where the search has missed them, if the decision repairs."""

    def tell(done: int, videos: int) -> None:
        job.tell(f"searching for marks ({done}/{videos})")

    if job.spec.crop_limit() is None:
        return
    job.progress.warn(apply_certain_marks(job.dataset, tell))
    if job.spec.input.partition is not None:
        advice = "recurring logos were learned from this partition alone; run `clipmill marks` after the merge"
        job.progress.warn([advice])
