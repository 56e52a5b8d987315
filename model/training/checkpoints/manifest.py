"""A stage's folder of checkpoints: which are complete, what their manifests say, and which are deleted.

A checkpoint exists from the moment at which its manifest is written until that is removed. No folder is renamed, so a
disk, a mounted bucket and an object store hold the same files, and a run can be copied between them.
"""

import json
import logging
import re
import zlib
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Any

from curation.plural import in_agreement
from curation.stored_records import DamagedRecord, NewerFormat, parse_record
from model.training._output import (
    Folder,
    create_file,
    file_sizes,
    is_there,
    read_file,
    remove_empty_folders,
    remove_files,
    write_file,
)
from model.training.checkpoints.model_files import by_content, kept_start
from model.training.migrations import migrated_settings

log = logging.getLogger("clipmill.train")
MANIFEST = "manifest.json"
TIMED = "timed"
"""The note that only the elapsed time asked for a checkpoint."""
_KEPT_TIMED = 2  # so that a damaged one costs little
STARTED_FROM = "started_from"
"""The setting that names the result of the stage before."""
_DAMAGE_NOTE, _DAMAGED_MANIFEST = "damaged.txt", "manifest.damaged"
_FOLDER = re.compile(r"step-(\d+)")
_CHECKSUM = "crc32"
RETUNED = {"learning_rate", "warmup_steps", "max_grad_norm", "weight_decay", "beta1", "beta2"}
RETUNED |= {"schedule", "final_learning_rate"}
"""Settings that may change on the way: a rate lowered after a loss that was not finite, or for the last steps."""


class CheckpointProblem(Exception):
    """A checkpoint that cannot be written or used: the message names the folder and the way out."""


class DamagedCheckpoint(CheckpointProblem):
    """A checkpoint that is not what was written. A read that fails is no evidence of that."""


class PassingCheckpointProblem(CheckpointProblem, OSError):
    """A checkpoint or a result that may be written or read later, when its store or mount is back."""


@dataclass(frozen=True)
class Manifest:
    """What a checkpoint says about itself."""

    step: int
    settings: dict[str, Any]  # what must be the same to go on from it
    ema_updates: int
    files: dict[str, int]  # sizes
    held_out: dict[str, Any] | None = None  # its `loss`, if that was measured, and the fingerprint of the `clips`
    metadata_crc32: int | None = None  # earlier releases have none
    notes: dict[str, Any] = field(default_factory=dict)  # the trainer's numbers that are no tensors, and `TIMED`


def path_of(folder: Folder, step: int) -> Any:
    """Where the checkpoint of a step lies: a path of the same kind as `folder`."""
    return folder / f"step-{step:08d}"


def steps_in(folder: Folder) -> list[int]:
    """Complete checkpoints, oldest first."""
    return sorted(entry.step for entry in _entries(folder) if entry.is_complete)


def write_manifest(folder: Folder, manifest: Manifest) -> None:
    """Commit a checkpoint whose other files are written."""
    fields = json.loads(json.dumps(asdict(manifest)))
    text = json.dumps(fields | {_CHECKSUM: _checksum(fields)}, indent=1)
    create_file(path_of(folder, manifest.step) / MANIFEST, text.encode())


def parse_manifest(folder: Folder, step: int) -> Manifest:
    """Return the manifest of a checkpoint, without looking at its files.

    Raises:
        DamagedCheckpoint: it is not what was written.
        CheckpointProblem: a newer version has written it.
    """
    path, checksum = path_of(folder, step) / MANIFEST, None
    try:
        fields = parse_record(dict, read_file(path), path)
        checksum = fields.pop(_CHECKSUM, None)
        if checksum not in (None, _checksum(fields)):
            raise DamagedCheckpoint(f"{path} is damaged (wrong checksum)")
        return parse_record(Manifest, fields, path)
    except NewerFormat as error:
        raise CheckpointProblem(str(error)) from None
    except DamagedRecord as error:
        if checksum is None:
            raise DamagedCheckpoint(str(error)) from None
        raise CheckpointProblem(f"{path} is intact, but needs a newer Clipmill; upgrade this one") from error


def _checksum(fields: dict[str, Any]) -> int:
    return zlib.crc32(json.dumps(fields, sort_keys=True).encode())


def read_manifest(folder: Folder, step: int) -> Manifest:
    """The manifest of a checkpoint, after checking that its files have their sizes. Raises DamagedCheckpoint."""
    path = path_of(folder, step)
    manifest = parse_manifest(folder, step)
    sizes = file_sizes(path)
    for name, size in manifest.files.items():
        if name in sizes and sizes[name] != size:
            raise DamagedCheckpoint(f"{path / name} is damaged: it has {sizes[name]} bytes of {size}")
        if name not in sizes and not is_there(path / name):  # a listing may be out of date
            raise DamagedCheckpoint(f"{path / name} is missing")
    return manifest


def newest_manifest(folder: Folder) -> Manifest | None:
    """Return the newest manifest that is not damaged."""
    for step in reversed(steps_in(folder)):
        with suppress(DamagedCheckpoint, FileNotFoundError):  # whoever loads the checkpoint reports it
            return parse_manifest(folder, step)
    return None


def losses_by_step(folder: Folder, clips: str | None = None) -> dict[int, float]:
    """By step, the losses of the checkpoints that were measured on these clips; by default, on those of the newest."""
    measured = {}
    for step in steps_in(folder):
        with suppress(DamagedCheckpoint, FileNotFoundError):  # whoever loads the checkpoint reports it
            if found := parse_manifest(folder, step).held_out:
                measured[step] = found
    clips = clips or (measured[max(measured)]["clips"] if measured else None)
    return {step: found["loss"] for step, found in measured.items() if found["clips"] == clips}


def best_step(folder: Folder) -> int | None:
    """The checkpoint with the lowest held-out loss, if any has one."""
    losses = losses_by_step(folder)
    return min(losses, key=losses.__getitem__, default=None)


def compare_settings(manifest: Manifest, now: Mapping[str, Any], where: Folder) -> None:
    """Refuse to go on from a checkpoint of another run. Compared is what both tell: an older one tells less.

    Raises:
        CheckpointProblem: names what differs, beyond what may be tuned on the way (RETUNED).
    """
    then = migrated_settings(manifest.settings)
    follows_a_stage = then.get(STARTED_FROM, "model.start") != "model.start"
    now = by_content(then, json.loads(json.dumps(now)), follows_a_stage=follows_a_stage)
    differ = [k for k in sorted(then.keys() & now.keys()) if then[k] != now[k]]
    listed = "; ".join(f"{k}: {_short(then[k])} then, {_short(now[k])} now" for k in differ)
    if set(differ) <= RETUNED:
        if differ:
            log.warning("%s: %s", where, listed)
    elif STARTED_FROM in differ:
        raise CheckpointProblem(
            f"{where} started from {then[STARTED_FROM]}, but the run now has {now[STARTED_FROM]}. "
            "Remove this stage's folder to train it again, or choose another `output`"
        )
    elif "model.start" in differ and (kept := kept_start(then)):
        raise CheckpointProblem(
            f"{where} started from {then['model.start']}, which has been trained further since. "
            f"Set `model.start: {kept}`, which has the model as it was"
        )
    else:
        is_data = "data" in differ or "data.captions" in differ
        update = ". To resume on the data as it is now, run `clipmill train update RUN.yaml`" if is_data else ""
        raise CheckpointProblem(
            f"{where} was written by another configuration ({listed}). "
            f"Restore the configuration, or choose another `output`{update}"
        )


def _short(value: Any) -> str:
    text = in_agreement(json.dumps(value))
    return text if len(text) < 60 else text[:57] + "..."


# ---- deleting and setting aside: for the first rank ------------------------------------------------------------------


def set_aside(folder: Folder, step: int, reason: str) -> None:
    """Keep the files of a damaged checkpoint, but let it no longer count as one."""
    path = path_of(folder, step)
    write_file(path / _DAMAGE_NOTE, f"{reason}\n".encode())
    write_file(path / _DAMAGED_MANIFEST, read_file(path / MANIFEST))
    remove_files(path, [MANIFEST])


def remove_incomplete(folder: Folder, *, also: int | None = None) -> None:
    """Delete what killed or failed writers have left. `also`: a step that is about to be written."""
    for entry in _entries(folder):
        if entry.step == also or not (entry.is_complete or entry.is_set_aside or is_there(entry.path / MANIFEST)):
            entry.remove()


def remove_outdated(folder: Folder, newest: int, keep: int) -> None:
    """Delete what is older than step `newest`, but for the best checkpoint and the newest `keep` regular ones.

    Those by elapsed time stay while they are among the newest of all. They would soon push out every other one.
    """
    entries = _entries(folder)
    steps = sorted(entry.step for entry in entries if entry.is_complete and entry.step <= newest)
    timed = {step for step in steps if _is_timed(folder, step)}
    regular = [step for step in steps if step not in timed]
    kept = {best_step(folder), *regular[-keep:], *timed.intersection(steps[-_KEPT_TIMED:])}
    oldest_regular = min(regular[-keep:], default=0)
    for entry in entries:
        is_outdated = entry.step < oldest_regular or (entry.step in timed and entry.is_complete)
        if is_outdated and entry.step not in kept:
            entry.remove()


def _is_timed(folder: Folder, step: int) -> bool:
    with suppress(DamagedCheckpoint, FileNotFoundError):  # whoever loads the checkpoint reports it
        return bool(parse_manifest(folder, step).notes.get(TIMED))
    return False


@dataclass(frozen=True)
class _Entry:
    """The folder of one step, as it was listed."""

    path: Folder
    step: int
    files: list[str]

    @property
    def is_complete(self) -> bool:
        return MANIFEST in self.files

    @property
    def is_set_aside(self) -> bool:
        return _DAMAGE_NOTE in self.files

    def remove(self) -> None:
        if MANIFEST in self.files:  # first, so that a kill leaves no half of a checkpoint
            remove_files(self.path, [MANIFEST])
        remove_files(self.path, [name for name in self.files if name != MANIFEST])
        remove_empty_folders(self.path)


def _entries(folder: Folder) -> list[_Entry]:
    entries: dict[str, _Entry] = {}
    for file in file_sizes(folder):
        name, _, inside = file.partition("/")
        if inside and (match := _FOLDER.fullmatch(name)):
            entry = entries.setdefault(name, _Entry(folder / name, int(match[1]), []))
            entry.files.append(inside)
    return list(entries.values())
