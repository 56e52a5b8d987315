"""Remove videos from a dataset.

A journal is written first. Every later step can be repeated, and they come in an order that leaves a whole dataset
after each: what refers to a clip goes before the clip. The next transaction finishes the journal.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from curation.dataset.parts import canonical_uri
from curation.plural import plural
from curation.storage.storage import Storage
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import Dataset, DatasetError, check_is_dataset
from pipelines.catalog.outputs import revoke_outputs
from pipelines.catalog.tables.unfinished import JOB, MERGE, REMOVAL
from pipelines.catalog.transaction import transaction
from pipelines.changes.own_media import copying_media
from pipelines.changes.removal._takedown import Takedown
from pipelines.changes.removal.media import Show
from pipelines.changes.removal.parts import follow_parts, parts_holding, stranded_clips, uris_of, uris_to_clear
from pipelines.changes.removal.places import clear_places
from pipelines.changes.removal.plan import Deletion, Planner, Removal, plan_removal, planning
from pipelines.choices.clip_changes import changing
from pipelines.errors import Refused
from pipelines.inputs.removed import Removed, add_removed
from pipelines.report.following import reported
from pipelines.store.commit import compact
from pipelines.store.dependents import dependents

Confirm = Callable[[Deletion], bool]
_at_work: ContextVar[frozenset[str]] = ContextVar("at_work", default=frozenset())
"""The datasets whose removal has led here. It goes from a merged dataset to its parts, and from a part to others."""


class Incomplete(DatasetError):
    """All else is done, but a copy of the footage remains."""

    def __init__(self, dataset: str, reasons: Sequence[str]) -> None:
        super().__init__(dataset, reasons)
        self.dataset, self.reasons = dataset, reasons

    def __str__(self) -> str:
        listed = "".join(f"\n  {without_secrets(reason)}" for reason in dict.fromkeys(self.reasons))
        return f"removed from {self.dataset}, but copies may remain; deal with these, and run this again:{listed}"


@contextmanager
def opened(path: str | Path, dry_run: bool, show: Show) -> Iterator[Dataset]:
    """The dataset; unless `dry_run`, in a transaction on its tables. Raises DatasetError."""
    dataset = Dataset(path)
    check_is_dataset(dataset)
    try:
        if dry_run:
            yield dataset
            return
        with transaction(dataset, tables=True, resumes=[JOB, MERGE], show=show):  # a takedown waits for neither
            yield dataset
    except Refused as error:
        raise DatasetError(str(error)) from None


def remove_videos(path: str | Path, asked: Sequence[str], dry_run: bool, confirm: Confirm, show: Show) -> Deletion:
    """Plan the removal, and if `confirm` agrees, remove those videos with the clips that they have by then.

    Raises:
        DatasetError: a name matches no video, or the dataset is busy.
        Incomplete: a place that has the footage could not be cleared.
    """
    if not asked or not all(asked):
        raise DatasetError("name at least one video to remove")
    with opened(path, dry_run, show) as dataset:
        show("looking for the clips")
        with planning(dataset) as planner:
            plan = planner(asked)
            deletion = _with_parts(dataset, plan.videos, plan.deletion)
            parts = [Dataset(place) for place, clips in deletion.parts.items() if clips >= 0]
            deletion = _with_merged([dataset, *parts], plan.videos, deletion)
            if not confirm(deletion) or dry_run:
                return deletion
            if not deletion.done_before:
                done = _begin(dataset, planner, deletion.sources, show, in_parts=True)
                deletion = replace(_with_places(deletion, done), shards=done.shards)
        failures = _finish_journal(dataset, show)
    failures += [f"{trace.place}: {trace.what}" for trace in deletion.remaining if trace.fails]
    if failures:
        raise Incomplete(str(dataset), failures)
    return deletion


def remove_only_here(dataset: Dataset, videos: Sequence[Removed], show: Show) -> None:
    """Take the videos that another dataset has removed out of this one, but not its parts. The caller has the lock."""
    if uris := uris_of(dataset, videos):
        _carry_out(dataset, uris, show, in_parts=False)


def _with_parts(dataset: Dataset, videos: Sequence[Removed], deletion: Deletion) -> Deletion:
    """The deletion, with what it comes to in the parts of a merged dataset."""
    for place, uris in parts_holding(dataset, videos).items():
        if uris is None:
            deletion = replace(deletion, parts=deletion.parts | {place: -1})
            continue
        part = Dataset(place)
        its = _with_parts(part, videos, plan_removal(part, uris).deletion if uris else Deletion())
        deletion = replace(_with_places(deletion, its), parts=deletion.parts | {place: its.clips} | its.parts)
    return deletion


def _with_merged(changed: list[Dataset], videos: Sequence[Removed], deletion: Deletion) -> Deletion:
    """The deletion, with what it comes to in the other datasets that were merged from the `changed` ones."""
    seen = {canonical_uri(each.storage) for each in changed}
    for dataset in changed:
        for each in dependents(dataset.storage):
            if not each.is_found:
                deletion = replace(deletion, merged=deletion.merged | {each.place: -1})
            elif (uri := canonical_uri((other := Dataset(each.place)).storage)) not in seen:
                seen.add(uri)
                changed.append(other)
                if uris := uris_to_clear(other, videos):
                    its = plan_removal(other, uris).deletion
                    deletion = replace(_with_places(deletion, its), merged=deletion.merged | {each.place: its.clips})
    return deletion


def _with_places(deletion: Deletion, other: Deletion) -> Deletion:
    """Return the deletion with the places that it reaches through another dataset."""
    return replace(
        deletion,
        exports=deletion.exports | other.exports,
        deleted=tuple(dict.fromkeys(deletion.deleted + other.deleted)),
        remaining=tuple(dict.fromkeys(deletion.remaining + other.remaining)),
        done_before=False,
    )


def _carry_out(dataset: Dataset, uris: Sequence[str], show: Show, in_parts: bool) -> None:
    _begin(dataset, partial(plan_removal, dataset), uris, show, in_parts)
    finish_removal(dataset, show)


def _begin(dataset: Dataset, planner: Planner, uris: Sequence[str], show: Show, in_parts: bool) -> Deletion:
    """Edits wait from the plan until its journal is written. From then on, the journal has them refused."""
    with changing(dataset):
        plan = planner(uris)
        _copy_stranded(dataset, plan, show)
        journal = {"videos": plan.videos, "seconds": plan.seconds, "media": plan.media, "parts": in_parts}
        journal["exports"] = sorted({folder.split("/")[1] for folder in plan.deletion.shards})
        dataset.storage.write(REMOVAL, json.dumps(journal | {"report": reported(dataset)[0]}).encode())
    return plan.deletion


def _copy_stranded(part: Dataset, plan: Removal, show: Show) -> None:
    """Give merged datasets their own copy of the other videos' clips that would go with the part's tars."""
    for each in dependents(part.storage):
        if clip_ids := stranded_clips(part, each, plan.media, plan.videos):
            show(f"copying clips into {each.place}")
            try:
                with opened(each.place, False, show) as merged:
                    compact(merged, copying_media(merged, only=clip_ids))
            except (DatasetError, OSError) as error:
                need = (
                    f"{each.place} first needs a copy of {plural(len(clip_ids), 'other clip')} that only it still has"
                )
                raise DatasetError(f"nothing was removed from {part}: {need} ({error})") from None


def finish_removal(dataset: Dataset, show: Show = lambda step: None) -> None:
    """Carry out the journal, if there is one. The caller holds the dataset's lock.

    Raises:
        Incomplete: a part, a merged dataset or a copy of the clips could not be changed.
    """
    if failures := _finish_journal(dataset, show):
        raise Incomplete(str(dataset), failures)


def _finish_journal(dataset: Dataset, show: Show) -> list[str]:
    storage = dataset.storage
    if not storage.exists(REMOVAL):
        return []
    token = _at_work.set(_at_work.get() | {canonical_uri(storage)})
    try:
        journal = dataset.read_record(REMOVAL, "delete it, and run the same `clipmill remove` again")
        return _finish(dataset, journal, show)
    finally:
        _at_work.reset(token)


def _finish(dataset: Dataset, journal: dict[str, Any], show: Show) -> list[str]:
    """Returns what went wrong in other datasets, runs and folders."""
    storage = dataset.storage
    videos = [Removed(*each) for each in journal["videos"]]
    revoke_outputs(storage)
    add_removed(storage, videos)
    takedown = Takedown(
        dataset, videos, journal["seconds"], journal["media"], journal["exports"], journal["report"], show
    )
    clear_places(takedown, late=False)
    failures = _remove_from_parts(dataset, videos, show) if journal.get("parts") else []
    follow_parts(dataset)
    failures += _remove_from_merged(dataset, videos, show)
    clear_places(takedown, late=True)
    storage.remove(REMOVAL)
    return failures + takedown.failures


def _remove_from_parts(dataset: Dataset, videos: Sequence[Removed], show: Show) -> list[str]:
    """Returns what went wrong: a part may be locked by its job, or read-only."""
    failures = []
    for place, uris in parts_holding(dataset, videos).items():
        if uris is None or canonical_uri(Storage(place)) in _at_work.get():
            continue
        show(f"removing from {place}")
        try:
            with opened(place, False, show) as part:
                if uris := uris_to_clear(part, videos):  # an interrupted removal, finished now, may have taken them
                    _carry_out(part, uris, show, in_parts=True)
                else:
                    failures += _remove_from_parts(part, videos, show)
                    follow_parts(part)
        except Incomplete as error:
            failures += error.reasons
        except (DatasetError, OSError) as error:
            failures.append(str(error))
    return failures


def _remove_from_merged(dataset: Dataset, videos: Sequence[Removed], show: Show) -> list[str]:
    """The datasets that were merged from this one lose the videos too, and find their other clips again."""
    failures = []
    for each in dependents(dataset.storage):
        if not each.is_found or canonical_uri(Storage(each.place)) in _at_work.get():
            continue
        show(f"removing from {each.place}")
        try:
            with opened(each.place, False, show) as merged:
                if uris := uris_to_clear(merged, videos):
                    _carry_out(merged, uris, show, in_parts=False)
                else:
                    follow_parts(merged)
                    failures += _remove_from_merged(merged, videos, show)
        except Incomplete as error:
            failures += error.reasons
        except (DatasetError, OSError) as error:
            failures.append(str(error))
    return failures
