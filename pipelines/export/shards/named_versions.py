"""What people do with the versions of an export: keep one by name, verify or list them, and release one."""

import os
import re
import shlex
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from curation.dataset.held_copies import HeldCopies
from curation.dataset.shard_listing import TAR, entries
from curation.dataset.versions import Hold, Versions
from curation.plural import plural
from curation.rules.rules import DECISION_NAME
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.outputs import as_owner_of_export


class VersionUse(NamedTuple):
    """A version and its holders. `own_bytes` are those of the shards that no other version has."""

    version: str
    is_newest: bool
    clips: int
    bytes: int
    own_bytes: int
    holds: list[Hold]


def keep_version(
    versions: Versions,
    name: str,
    show: Callable[[int], None] = lambda clips: None,
    *,
    verify: bool = True,
    holder: str | None = None,
) -> Hold:
    """Keep the newest export under a name. The same call finishes an interrupted one, and restores lost copies.

    Args:
        show: is told how many clips are done.
        verify: read the shards against their checksums. Without it, only their sizes are checked.
        holder: who keeps it; by default the user of this process.

    Raises:
        DatasetError: the name is taken or not allowed, a shard is missing or damaged, or an export is running.
    """
    if not re.fullmatch(DECISION_NAME, name) or name.startswith(("run-", "subset-")):
        allowed = "A-Z, a-z, 0-9, and - _ . after the first letter, and do not begin with run- or subset-"
        raise DatasetError(f"{name!r} cannot name a version: use {allowed}")
    return as_owner_of_export(versions.storage, versions.name, lambda: _keep(versions, name, show, verify, holder))


def _keep(versions: Versions, name: str, show: Callable[[int], None], verify: bool, holder: str | None) -> Hold:
    newest = versions.newest()
    if newest is None:
        raise DatasetError(f"{versions.storage.url(versions.export)} is no complete export; export it first")
    hold = versions.hold(name)
    copies, clips = HeldCopies(versions), 0
    for entry in entries(versions.listing(name if hold else "")):
        if copies.repair(entry, verify=verify) is None:
            if hold and hold.version != newest:
                raise DatasetError(_lost_message(versions, name, [entry["shard"]]))
            tar = versions.storage.url(f"{versions.export}/{entry['shard']}{TAR}")
            command = shlex.join(["clipmill", "export", versions.storage.root, "--decision", versions.name, "--verify"])
            raise DatasetError(f"{tar} or its index is missing or damaged; repair it with `{command}`, then keep it")
        clips += entry["nsamples"]
        show(clips // 2)  # publishing is the other half
    hold = hold or versions.take(Hold(name, newest, "name", holder or os.environ.get("USER", "")))
    for entry in versions.publish(name):
        clips += entry["nsamples"]
        show(clips // 2)
    if hold.version != newest:
        raise DatasetError(f"{name} already keeps version {hold.version}; choose another name, or release it first")
    return hold


def verify_versions(versions: Versions) -> list[str]:
    """Repair the held versions, once the newest export is verified. Returns a warning for each that has lost shards."""
    copies = HeldCopies(versions)
    verified = {f"{versions.export}/{entry['shard']}" for entry in entries(versions.listing())}
    is_intact: dict[tuple[str, str], bool] = {}
    warnings = []
    for hold in versions.holds():
        lost = []
        for entry in entries(versions.listing(hold.name)):
            key = entry["shard"], entry["id"]
            if key not in is_intact:
                is_intact[key] = copies.repair(entry, verify=True, verified=verified) is not None
            if not is_intact[key]:
                lost.append(entry["shard"])
        if lost:
            warnings.append(_lost_message(versions, hold.name, lost))
        if hold.kind == "name":
            list(versions.publish(hold.name))
    return warnings


def _lost_message(versions: Versions, hold: str, shards: list[str]) -> str:
    others = f" and {plural(len(shards) - 1, 'more shard')}" if shards[1:] else ""
    return (
        f"{versions.storage.url(versions.folder(hold))} has lost {shards[0]}{TAR}{others}: no intact copy is left; "
        f"restore {versions.storage.url(versions.pool)} from a backup, or release {hold}"
    )


def release_version(versions: Versions, name: str) -> None:
    """End a hold, and delete the shards that only it had. Raises DatasetError."""
    if name not in versions.hold_names():
        there = ", ".join(hold.name for hold in versions.holds()) or "none"
        raise DatasetError(f"the export {versions.name} has no hold called {name!r}; there are: {there}")

    def release() -> None:
        versions.drop(name)
        versions.collect()

    as_owner_of_export(versions.storage, versions.name, release)


def list_versions(versions: Versions) -> list[VersionUse]:
    """Return the newest version and the held ones. A subset counts as a hold on its export's version."""
    newest = versions.newest()
    holds: dict[str, list[Hold]] = {newest: []} if newest else {}
    for hold in sorted(versions.holds(), key=lambda hold: hold.since, reverse=True):
        holds.setdefault(hold.export_version, []).append(hold)
    sizes: dict[str, dict[str, int]] = {version: {} for version in holds}
    clips = Counter[str]()
    for version, its_holds in holds.items():
        for name in [""] if version == newest else [hold.name for hold in its_holds]:
            shards = list(entries(versions.listing(name)))
            sizes[version] |= {entry["id"]: entry["filesize"] for entry in shards}
            clips[version] = max(clips[version], sum(entry["nsamples"] for entry in shards))
    users = Counter(shard for by_id in sizes.values() for shard in by_id)
    found = []
    for version, by_id in sizes.items():
        own = sum(size for shard, size in by_id.items() if users[shard] == 1)
        found.append(VersionUse(version, version == newest, clips[version], sum(by_id.values()), own, holds[version]))
    return found
