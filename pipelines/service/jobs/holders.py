"""Who still needs a dataset: training runs, versions that are kept by name, and datasets that were merged from it."""

from collections.abc import Collection, Iterator, Sequence

from pydantic import BaseModel, Field

from curation.dataset.versions import Versions
from curation.storage.storage import Storage
from curation.url_secrets import public
from pipelines.errors import Refused
from pipelines.service.jobs.record import Record
from pipelines.service.jobs.store import JobError
from pipelines.store.dependents import dependents


class Holder(BaseModel):
    """Somebody who would lose data if the dataset were deleted."""

    id: str = Field(description="Give it as `despite` to delete the dataset anyway.")
    about: str = Field(description="Who it is, and what it holds.")
    run: str | None = Field(default=None, exclude=True, description="The output of the run that holds a version.")


def holders_of(storage: Storage) -> list[Holder]:
    """Return the holders of a dataset. A record of one that cannot be read counts as a holder too."""
    return [*_version_holders(storage), *_merged_datasets(storage)]


def readers_of(job: str, records: Collection[Record], known: Sequence[Holder], root: Storage) -> list[Holder]:
    """Return the unfinished runs that need a job's folder without a hold: they wait, or start from its model."""
    readers = []
    for run in records:
        has_hold = any(holder.run == public(root.url(run.id)) for holder in known)
        if run.kind == "run" and job in run.reads and run.id != job and run.ended != "succeeded" and not has_hold:
            readers.append(Holder(id=f"run:{run.id}", about=f"the training run {run.id} of {run.owner} reads it"))
    return readers


def check_confirmed(job: str, holders: Sequence[Holder], confirmed: Collection[str]) -> None:
    """Raise JobError(409) unless every holder is confirmed, including one that has come since the user was asked."""
    _refuse_unconfirmed(holders, confirmed, f"{job} is held, and was not deleted", "To delete it anyway")


def check_may_replace_model(run: str, readers: Sequence[Holder], confirmed: Collection[str]) -> None:
    """Raise JobError(409) unless every run that reads this one's model is confirmed."""
    refusal = f"{run} was not resumed, as more steps would replace its model"
    way_out = "Wait for that run, or start a new run from the model. To resume anyway through the API"
    _refuse_unconfirmed(readers, confirmed, refusal, way_out)


def _refuse_unconfirmed(holders: Sequence[Holder], confirmed: Collection[str], refusal: str, way_out: str) -> None:
    if all(holder.id in confirmed for holder in holders):
        return
    named = "; ".join(holder.about for holder in holders)
    query = "&".join(f"despite={holder.id}" for holder in holders)
    raise JobError(409, f"{refusal}: {named}. {way_out}, add ?{query}")


def _version_holders(storage: Storage) -> Iterator[Holder]:
    for versions in Versions.all_of(storage):
        for name in versions.hold_names():
            if holder := _holder_of(versions, name):
                yield holder


def _holder_of(versions: Versions, name: str) -> Holder | None:
    """None for a cache, and for a hold that was never completed."""
    its_id = f"{versions.name}/{name}"
    try:
        hold = versions.hold(name)
    except OSError:
        return Holder(id=its_id, about=f"{versions.folder(name)} holds shards, but its record cannot be read")
    if hold is None or hold.kind == "cache":
        return None
    held = f"version {hold.version} of the shards {versions.name}"
    since = hold.since.partition("T")[0]
    if hold.kind == "run":
        run = public(hold.holder)
        return Holder(id=its_id, about=f"the training run {run} holds {held} since {since}", run=run)
    return Holder(id=its_id, about=public(f"{hold.holder or 'somebody'} keeps {held} as {name} since {since}"))


def _merged_datasets(storage: Storage) -> Iterator[Holder]:
    try:
        merged = dependents(storage)
    except (Refused, OSError) as error:
        yield Holder(id="dependents", about=public(f"a merged dataset may read its clips ({error})"))
        return
    for each in merged:
        if each.media:  # else it has its own copies
            missing = "" if each.is_found else ", unless it was deleted: it is no longer there"
            yield Holder(id=each.file, about=public(f"the merged dataset {each.place} reads its clips{missing}"))
