"""Delete a decision, and what was made for it alone. No stored clip is deleted."""

import shlex

from curation.dataset.versions import FOLDER, Versions
from pipelines.catalog.dataset import Dataset, DatasetError, check_is_dataset
from pipelines.catalog.decisions.files import (
    check_name,
    job_decision,
    names,
    read_decision,
    remove_unlisted_parts,
    saved_name,
)
from pipelines.catalog.outputs import as_owner_of_export
from pipelines.catalog.transaction import transaction
from pipelines.choices.footage.record import discard
from pipelines.choices.footage.rule import DECISION


def delete_decision(dataset: Dataset, name: str) -> str:
    """Return what was deleted, in words. The same call deletes shards that were held then.

    Raises:
        DatasetError: there is no such decision, it is the job's, or it is being exported.
    """
    check_is_dataset(dataset)
    storage = dataset.storage
    versions = Versions(storage, check_name(name))
    if saved_name(dataset, name) == job_decision(dataset)["name"]:
        raise DatasetError(f"{name} is the job's decision, on which all others build; change it instead")
    if name not in names(dataset) and not storage.exists(versions.export):
        read_decision(dataset, name)  # says which there are

    def delete() -> str:
        with transaction(dataset):
            discard(dataset, DECISION + name)
            for file in (f"statistics/{name}.json", f"statistics/{name}.sources.parquet", f"decisions/{name}.yaml"):
                storage.remove(file)
            storage.remove(f"decisions/{name}.parquet")
            remove_unlisted_parts(dataset)
        if holds := versions.holds():
            release = shlex.join(["clipmill", "export", str(dataset), "--decision", name, "--release", holds[0].name])
            held = ", ".join(hold.name for hold in holds)
            return f"deleted decision {name}. Its shards stay for {held}; after `{release}`, delete it again"
        had_shards = storage.exists(versions.export)
        storage.remove_tree(versions.export)
        storage.remove_tree(f"{FOLDER}/{name}")
        return f"deleted decision {name} and its shards" if had_shards else f"deleted decision {name}"

    return as_owner_of_export(storage, name, delete)
