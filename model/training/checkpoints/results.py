"""`result.json` beside a stage's result says how that was trained, also after its checkpoints are deleted."""

import hashlib
import json
import logging
import zlib
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

from curation.plural import agreeing, plural
from curation.stored_records import DamagedRecord, parse_record
from model.data.faults import retry
from model.data.shards import DataError
from model.training._output import Folder, file_sizes, is_there, local_copy, node_copy, read_file, write_file
from model.training.checkpoints.checkpoint import publish
from model.training.checkpoints.manifest import (
    RETUNED,
    STARTED_FROM,
    CheckpointProblem,
    Manifest,
    compare_settings,
    newest_manifest,
)
from model.training.checkpoints.model_files import KEPT_MODEL, weight_settings
from model.training.family import family_class
from model.training.run_file.config import StageConfig, TrainConfig

log = logging.getLogger("clipmill.train")
MODEL, LORA = "model", "lora"
UNFINISHED = ".unfinished"
"""In a stage's folder from its first step until its result is written: a result beside it is partial or out of date."""
_RECORD = "result.json"
_READ_BYTES = 16 << 20


@dataclass(frozen=True)
class _Record:
    step: int
    settings: dict[str, Any]  # of the checkpoint of that step
    sizes: dict[str, int]
    weight_crc32s: dict[str, int]


def kind_of(stage: StageConfig) -> str:
    """Return the name of the folder with a stage's result."""
    return MODEL if stage.lora is None else LORA


def record_result(folder: Folder, manifest: Manifest, files: Path) -> None:
    """Note in a stage's folder that its result has these files, and comes from this checkpoint."""
    sizes = file_sizes(files)
    crc32s = {name: _crc32(files / name) for name in sizes if name.endswith(".safetensors")}
    record = _Record(manifest.step, manifest.settings, sizes, crc32s)
    write_file(folder / _RECORD, (json.dumps(asdict(record), indent=1) + "\n").encode())


def trained_as(folder: Folder) -> Manifest | None:
    """Return the step and the settings of the result in a stage's folder, if it has recorded one."""
    record = _read_record(folder)
    return Manifest(record.step, record.settings, 0, {}) if record else None


def keep_model(folder: Folder, step: int, last: str) -> None:
    """Keep a stage's model before it is trained beyond `step`. Other runs and their LoRAs may need those weights.

    Args:
        last: the file without which it cannot be loaded.
    """
    if not isinstance(folder, Path):  # no run can start from a store
        return
    record = _read_record(folder)
    step = record.step if record else step  # the checkpoint of that step may be damaged
    model, kept = folder / MODEL, folder / f"{KEPT_MODEL}{step:08d}"
    if is_there(model / last) and not is_there(folder / UNFINISHED):
        publish(model, kept, last=last)
        log.info("%s keeps the model so far; delete it unless another run or a LoRA began from it", kept)


def load_result(result: Folder, group: Any = None, family: str = "svd") -> Any:
    """Return the model that a stage left. Raises CheckpointProblem if its weights are damaged.

    Args:
        group: the gloo group of the ranks, if all of them call this together.
    """
    record = _read_record(result.parent)
    with local_copy(result) if group is None else node_copy(result, group) as files:
        if name := _damaged_weights(files, record):
            raise CheckpointProblem(
                f"{result / name} is damaged. Remove {result} to have it exported from the stage's checkpoint again"
            )
        return family_class(family).load(files)


def _damaged_weights(files: Path, record: _Record | None) -> str:
    """Return the name of a file of weights that is not as it was written, or nothing."""
    for name, crc32 in record.weight_crc32s.items() if record else ():
        if not is_there(files / name) or retry(partial(_crc32, files / name), f"reading {files / name}") != crc32:
            return name
    return ""


def origin_settings(config: TrainConfig, stage: StageConfig, folder: Folder) -> dict[str, Any]:
    """Return the settings that say from which weights the stage in `folder` starts."""
    settings = weight_settings(config.model) | {STARTED_FROM: "model.start"}
    for number, earlier in enumerate(config.stages, start=1):
        if earlier.name == stage.name:
            break
        if earlier.lora is None:
            name = f"{number:02d}-{earlier.name}"
            settings[STARTED_FROM] = _identity(name, _read_record(folder.parent / name))
    return {key: value for key, value in settings.items() if value is not None}


def _identity(name: str, record: _Record | None) -> str | None:
    """It stays the same when a result is exported again, or trained again in the same way."""
    if record is None:  # of an earlier release
        return None
    but_paths = {key: value for key, value in record.settings.items() if not key.startswith("model.")}
    digest = hashlib.sha256(json.dumps(but_paths, sort_keys=True).encode()).hexdigest()[:8]
    return f"{name} at step {record.step} ({digest})"


def is_finished(
    stage: StageConfig,
    folder: Folder,
    later: list[Folder],
    settings_like: Callable[[Manifest | None], Mapping[str, Any]],
    family: str = "svd",
) -> bool:
    """Return whether the stage's folder has the result that the run file asks for.

    Args:
        later: the folders of the stages after it.
        settings_like: returns the run file's settings, to be compared with those of a manifest. Without one, it
            leaves out the data.

    Raises:
        CheckpointProblem: resuming cannot lead to that result either.
    """
    result, record = folder / kind_of(stage), _read_record(folder)
    needed = family_class(family).loaded_first(stage)
    sizes, checkpoint = file_sizes(result), newest_manifest(folder / "checkpoints")
    is_final = bool(sizes) and not is_there(folder / UNFINISHED)
    trained = checkpoint
    if record and is_final and (checkpoint is None or checkpoint.step < record.step):
        trained = Manifest(record.step, record.settings, 0, {})
    if trained is None:
        if is_final := is_final and needed in sizes:
            log.warning("%s has neither checkpoints nor %s, so it is not compared with the run file", folder, _RECORD)
        return is_final
    if not sizes and trained.step < stage.steps:
        return False  # resuming compares the settings

    try:
        _compare(trained, settings_like(trained), stage, folder)
    except DataError as error:
        if checkpoint is not None:
            raise
        log.warning("the data of %s is not compared with the run file, as it cannot be opened: %s", folder, error)
        _compare(trained, settings_like(None), stage, folder)
    _check_steps(trained.step, stage, folder, later, can_resume=checkpoint is not None)
    if not is_final or trained.step < stage.steps:
        return False
    flaw = _flaw(result, sizes, record, needed)
    if not flaw and record and (not later or stage.lora is not None):  # no later stage loads it, and checks it
        with local_copy(result) as files:
            name = _damaged_weights(files, record)
        flaw = name and f"{result / name} is damaged"
    if flaw and checkpoint is None:
        raise CheckpointProblem(f"{flaw}, and no checkpoint is left. Restore it, or remove {folder} to train it again")
    if flaw:
        log.warning("%s; exporting it again", flaw)
    return not flaw


def _compare(trained: Manifest, now: Mapping[str, Any], stage: StageConfig, folder: Folder) -> None:
    compare_settings(trained, now, folder)
    then = trained.settings
    retuned = [key for key in sorted(RETUNED & then.keys()) if then[key] != now[key]]
    if retuned and trained.step == stage.steps:
        listed = "; ".join(f"{key}: {then[key]} then, {now[key]} now" for key in retuned)
        raise CheckpointProblem(
            f"{folder} has taken all of its {plural(stage.steps, 'step')} with other settings ({listed}). "
            "Restore them, raise `steps`, or choose another `output`"
        )


def _check_steps(step: int, stage: StageConfig, folder: Folder, later: list[Folder], *, can_resume: bool) -> None:
    differs = f"{folder} was trained for {plural(step, 'step')}, {stage.steps} {agreeing(stage.steps, 'are')} asked"
    if step > stage.steps:
        raise CheckpointProblem(f"{differs}: choose another `output`")
    if step == stage.steps:
        return
    if not can_resume:
        raise CheckpointProblem(
            f"{differs}, but its checkpoints are deleted: remove {folder} to train it again, or choose another `output`"
        )
    if stage.lora is None and (begun := [each for each in later if is_there(each)]):
        raise CheckpointProblem(
            f"{differs}, but {begun[0].name} started from its result: remove {begun[0]} to train it again, or choose "
            "another `output`"
        )


def _flaw(result: Folder, sizes: dict[str, int], record: _Record | None, needed: str) -> str:
    """Only sizes are compared, as this runs for each finished stage at every restart."""
    for name in record.sizes if record else [needed]:
        if name not in sizes:
            return f"{result / name} is missing"
        if record and name in record.weight_crc32s and sizes[name] != record.sizes[name]:
            return f"{result / name} has {sizes[name]} bytes of {record.sizes[name]}"
    return ""


def _read_record(folder: Folder) -> _Record | None:
    try:
        return parse_record(_Record, read_file(folder / _RECORD), folder / _RECORD)
    except FileNotFoundError:
        return None
    except DamagedRecord as error:
        raise CheckpointProblem(f"{error}; restore it, or delete it") from error


def _crc32(path: Path) -> int:
    crc32 = 0
    with path.open("rb") as file:
        while block := file.read(_READ_BYTES):
            crc32 = zlib.crc32(block, crc32)
    return crc32
