"""Bring the shards that something is about to read up to date with their decision, or refuse them.

The trainer cannot export, so `clipmill export --update` does, in a process of its own. That starts only if an export's
record says that its dataset has changed. Kept versions, and shards away from their dataset, stay as they are.
"""

import json
import logging
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterable, Iterator
from contextlib import suppress
from glob import has_magic

from curation.dataset.copies import LATENTS_NOTE
from curation.dataset.made_from import digest, why_export_is_stale, why_stale
from curation.dataset.shard_listing import FORMAT
from curation.fetch.input_policy import from_environment
from curation.fetch.location import expand_braces
from curation.plural import plural
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from model.data.faults import is_passing
from model.data.origins import latents_note
from model.data.overlap import lost_and_changed
from model.data.shards import DataError, ShardError, find_shards, folder_of
from model.data.subset import decision_of_subset
from model.data.table import SampleTable
from model.training.run_file.config import TrainConfig, data_of
from model.training.run_file.data_sources import DataSource, source_of

log = logging.getLogger("clipmill.train")
_EXPORT = [sys.executable, "-P", "-m", "pipelines.commands.main", "export"]
_POLL_S = 1.0
_NEARLY_AS_LARGE = 0.8  # of the area: models round a size in different ways

Steps = Generator[bool]
"""Work that yields True about once a second, so that ranks can wait for it together. Closing it ends the work."""


def update_shards(patterns: Iterable[str]) -> None:
    """Update the exports that these paths and patterns name. Raises DataError."""
    for _ in updating(patterns):
        pass


def patterns_of(config: TrainConfig) -> list[str]:
    """Return all that a run names as shards."""
    patterns: list[str] = []
    for data in (data_of(config.data, stage) for stage in config.stages):
        patterns += [*data.shards, *data.images, *data.validation]
        patterns += [pattern for each in data.mix for pattern in each.shards]
    return list(dict.fromkeys(patterns))


def check_not_scaled_down(config: TrainConfig) -> None:
    """Raise DataError if a stage would enlarge clips that `clipmill export --size` has made smaller."""
    for stage in config.stages:
        patterns = (pattern for each in data_of(config.data, stage).sets for pattern in each.shards)
        for source in {source_of(pattern)[0] for pattern in patterns}:
            if source is None or source.hold or not (size := _exported_size(source)):
                continue
            if size[0] * size[1] < _NEARLY_AS_LARGE * stage.width * stage.height:
                command = ["clipmill", "export", source.dataset, "--decision", source.export, "--codec", "auto"]
                raise DataError(
                    f"stage {stage.name} has {stage.width}x{stage.height}, but {source} was exported at "
                    f"{size[0]}x{size[1]}. Lower the stage's size, or restore the clips with `{shlex.join(command)}`"
                )


def _exported_size(source: DataSource) -> list[int] | None:
    versions = source.versions
    with suppress(FileNotFoundError, DamagedRecord):  # an export names the damage
        path = f"{versions.export}/{FORMAT}"
        return parse_record(dict, versions.storage.read(path), versions.storage.url(path)).get("size")
    return None


def updating(patterns: Iterable[str]) -> Steps:
    """Do what `update_shards` does, step by step. Latents need a model, so outdated ones are only refused."""
    named, others = list[DataSource](), list[str]()
    for place in _places(patterns):
        source, _ = source_of(place)
        if source:
            named.append(source)
        else:
            others.append(place)
    latents = {folder: origins for folder in others if (origins := _origins(folder))}
    behind_latents = [source for origins in latents.values() for source, _ in origins]
    for export in dict.fromkeys(source._replace(decision="") for source in named + behind_latents if not source.hold):
        yield from _updating(export)
    for folder, origins in latents.items():
        _check_latents(folder, origins, has_clips=all(source in named for source, _ in origins))


def _places(patterns: Iterable[str]) -> Iterator[str]:
    """Yield each pattern that lies in an export, and the folders that the others stand for."""
    for pattern in (each for given in patterns for each in expand_braces(given)):
        if source_of(pattern)[0] or not (has_magic(pattern) or pattern.endswith(".tar")):
            yield pattern
        else:
            with suppress(ShardError):  # whoever opens them says what is wrong
                yield from sorted(set(map(folder_of, find_shards([pattern]))))


def _updating(export: DataSource) -> Steps:
    if not (why := _why_stale(export)):
        return
    policy = from_environment()
    may_write = policy is None or export.dataset in policy.writable
    log.info("%s: %s, so its shards are compared with their decision", export, why)
    command = [*_EXPORT, export.dataset, "--decision", export.export, "--update" if may_write else "--check"]
    with (
        tempfile.NamedTemporaryFile() as output,
        open(output.name, errors="replace") as lines,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT) as process,
    ):
        last = ""
        try:
            while process.returncode is None:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(_POLL_S)
                for line in filter(None, map(str.strip, lines.readlines())):
                    if not line.startswith("error: "):
                        log.log(logging.WARNING if line.startswith("warning: ") else logging.INFO, "%s", line)
                    last = line.removeprefix("error: ")
                yield True
        finally:
            process.terminate()
    if process.returncode and may_write:
        raise DataError(last or f"{export} is outdated, and its export was killed; start again")
    if process.returncode:
        own = shlex.join(["clipmill", "export", export.dataset, "--decision", export.export])
        raise DataError(f"{last}. This run may not write there; ask its owner to write the shards, or to run `{own}`")


def _why_stale(export: DataSource) -> str:
    versions = export.versions
    try:
        is_in_dataset = versions.storage.exists("clips") and versions.storage.exists(versions.export)
        return why_export_is_stale(versions) if is_in_dataset else ""
    except OSError as error:
        if is_passing(error):
            raise
        raise DataError(f"cannot tell whether {export} is outdated ({error}); name a kept version instead") from error


# ----------------------------------------------------------------------------------------------------------------------
# Latents, which are made from shards.

_Origins = list[tuple[DataSource, str]]
"""Exports, each with the folder of a split in it, or ""."""


def _origins(folder: str) -> _Origins:
    """Return what a folder of latents was made from; nothing for another folder, or if any of that is not at hand."""
    origins = []
    with suppress(OSError, ImportError, ValueError):  # whoever opens the folder says what is wrong
        for source, split in map(source_of, latents_note(folder).get("shards", ())):
            if source and (decision := decision_of_subset(source.hold)):
                source = source._replace(hold="", decision=decision)
            if source is None or not source.versions.storage.exists(source.versions.folder(source.hold)):
                return []
            origins.append((source, split))
    return origins


def _check_latents(folder: str, origins: _Origins, *, has_clips: bool) -> None:
    """`has_clips`: the run reads the clips too, and takes a changed one in place of its latents."""
    note, now = latents_note(folder), {"shards": digest([source.current_version() for source, _ in origins])}
    if not why_stale(note.get("made_from", {}), now):
        return
    latents = SampleTable.open([folder])
    try:
        clips = SampleTable.open([source.url(source.current_hold()) + split for source, split in origins])
        lost, changed = lost_and_changed(latents, clips)
    except ShardError:  # the split is gone, or empty
        lost, changed = len(latents), 0
    if lost or (changed and not has_clips):
        outdated = f"{plural(lost + changed, 'clip')} that {origins[0][0]} no longer has, or has changed"
        raise DataError(f"{folder} has the latents of {outdated}; run `clipmill train precompute` again")
    if not changed and from_environment() is None:
        with suppress(OSError):  # it only saves the next comparison
            Storage(folder).write(LATENTS_NOTE, (json.dumps(note | {"made_from": now}, indent=1) + "\n").encode())
