"""Switch a dataset to new table files, all at once, and recover from a kill or a power cut meanwhile.

No file system replaces several files at once. So the new files are staged under names that no reader looks at, and
then `clips/.compaction.json` lists what is to be renamed and deleted. Writing it is the commit: from there on, readers
follow it, and the next transaction finishes it. `Storage` syncs each step before the next one begins.
"""

import hashlib
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

import pyarrow as pa

from curation.dataset.column_writer import write_batches
from curation.dataset.made_from import DIGESTS
from curation.storage.attempts import restore_lost
from curation.storage.storage import Storage
from curation.storage.store_cache import forget_listings
from pipelines.catalog.dataset import COMPACTION, NEW_FILES, NEXT, Dataset
from workers.tasks import each, stop_if_abandoned

_COPIES_AT_ONCE, _DELETIONS_AT_ONCE = 8, 20_000  # of one task
_NAMED_FOR_CONTENT = re.compile("[0-9a-f]{32}")


def stage_file(storage: Storage, table: str, name: str, batches: Iterable[pa.Table]) -> str:
    """Stream rows into the file that `replace_tables` will give this name in `clips` or `sources`. Returns its hash."""

    def until_interrupted() -> Iterator[pa.Table]:
        for batch in batches:
            stop_if_abandoned()
            yield batch

    with storage.new_file(f"{table}/{NEXT}{name}") as file:
        write_batches(file, until_interrupted())
        file.flush()
        with open(file.name, "rb") as written:
            return hashlib.file_digest(written, "sha256").hexdigest()[:32]


def replace_tables(
    dataset: Dataset, clips: list[str] | None, digests: Mapping[str, str], sources: list[str], spent: Sequence[str] = ()
) -> None:
    """Make these files the dataset's only tables, all at once. Those that are new are there with the prefix `NEXT`.

    Args:
        clips: None leaves that table as it is.
        digests: what `stage_file` has returned for each new file of `clips`.
        spent: further files of `clips/` to delete.
    """
    forget_listings()  # a late deletion can come at any time
    if lost := restore_lost(dataset.storage):  # the new files may have been made without it
        raise OSError(f"{dataset.storage.url(lost[0])} was missing for a while; run the same command again")
    plan = {"sources": sources, "delete_sources": sorted(set(dataset.part_files("sources")).difference(sources))}
    if clips is not None:
        plan |= {"rename": clips, "delete": [*sorted(set(dataset.part_files("clips")).difference(clips)), *spent]}
    if clips and digests:
        known = _stored_digests(dataset) | dict(digests)
        plan["digests"] = [f"{name} {known[name]}" for name in clips if name in known]
    dataset.storage.write(COMPACTION, json.dumps(plan).encode())
    finish_compaction(dataset)


def _stored_digests(dataset: Dataset) -> dict[str, str]:
    with suppress(FileNotFoundError, ValueError):  # the files that it had are told apart by having none
        return dict(line.split() for line in dataset.storage.read(DIGESTS).decode().splitlines())
    return {}


def finish_compaction(dataset: Dataset) -> None:
    """Carry out a compaction that is written down; without one, delete files that an earlier one left half done."""
    storage = dataset.storage
    restore_lost(storage)
    staged = {f"{folder}/{name}" for folder in NEW_FILES for name in storage.list(folder) if name.startswith(NEXT)}
    if (plan := dataset.compaction()) is not None:
        storage.sync("clips")  # the plan's writer may have been killed before it did
        new = {f"{folder}/{NEXT}{name}" for folder, key in NEW_FILES.items() for name in plan.get(key, ())}
        if storage.is_local:
            for name in sorted(staged & new):
                storage.rename(name, name.replace(NEXT, "", 1))
            staged -= new
        else:
            _in_tasks(storage, _copy_to_final_names, sorted(staged & new), _COPIES_AT_ONCE)
        replaced = [f"clips/{name}" for name in plan.get("delete", ())]
        delete_files(storage, replaced + [f"sources/{name}" for name in plan.get("delete_sources", ())])
        if "digests" in plan:
            storage.write(DIGESTS, "".join(f"{line}\n" for line in plan["digests"]).encode())
        storage.remove(COMPACTION)
    delete_files(storage, sorted(staged))


def _in_tasks(storage: Storage, work: Callable[[str, list[str]], None], names: list[str], at_once: int) -> None:
    list(each(work, ((storage.uri, names[start : start + at_once]) for start in range(0, len(names), at_once))))


def _copy_to_final_names(root: str, names: list[str]) -> None:
    """A task, because an object is renamed by copying it. The driver deletes the staged ones."""
    storage = Storage(root)
    storage.each(lambda name: storage.copy(name, name.replace(NEXT, "", 1)), names)


def delete_files(storage: Storage, names: list[str]) -> None:
    """Delete any number of files, in groups.

    Tasks get only those that are named for their content, because a late one must not delete a number's next file.
    """
    by_content = set(filter(_NAMED_FOR_CONTENT.search, names))
    numbered = [name for name in names if name not in by_content]
    if numbered and len(names) <= _DELETIONS_AT_ONCE:  # the same requests take the others along
        storage.remove_all(names)
        return
    storage.remove_all(numbered)
    _in_tasks(storage, _delete_now, sorted(by_content), _DELETIONS_AT_ONCE)


def _delete_now(root: str, names: list[str]) -> None:
    Storage(root).remove_all(names)
