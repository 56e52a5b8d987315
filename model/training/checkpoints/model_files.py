"""Know the starting model and the frozen networks by their weights, so that a run can move together with them."""

import logging
import os
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from curation.fetch.identity import source_id
from model.data.faults import retry
from model.training.family import family_class
from model.training.run_file.config import ModelConfig

log = logging.getLogger("clipmill.train")
_PATH_KEYS = ("start", "autoencoder", "text_encoder", "image_encoder")
_WEIGHT_SUFFIXES = (".safetensors", ".bin", ".ckpt", ".pt", ".pth")
WEIGHTS = "model.weights"
"""The setting of a checkpoint that has, for each key of `model` that names a path, the hashes of its weight files."""
KEPT_MODEL = "model-step-"
"""With a step, this names the folder that keeps a stage's model once the stage has been trained further."""
_START, _MOTION = "model.start", "motion_buckets"
_TRAINED_PARTS = {"unet", "input_scale", "mask_embedding", "transformer"}  # folders of a model directory


def weight_settings(model: ModelConfig) -> dict[str, Any]:
    """Return the setting `WEIGHTS` of a run."""
    hashes = {f"model.{key}": _hashes(getattr(model, key)) for key in _PATH_KEYS}
    return {WEIGHTS: {**hashes, _MOTION: family_class(model.family).start_checksum(Path(model.start))}}


def by_content(then: Mapping[str, Any], now: Mapping[str, Any], *, follows_a_stage: bool = False) -> dict[str, Any]:
    """Return `now`, in which a path equals that of `then` exactly if it holds the weights that the stage needs.

    Args:
        follows_a_stage: the stage takes its network from the result of an earlier one, and not from `model.start`.
    """
    judged = {key: value for key, value in now.items() if key != WEIGHTS}
    for key in (f"model.{name}" for name in _PATH_KEYS):
        if key not in then or key not in now or not os.path.isabs(then[key]):
            continue
        old, new = then.get(WEIGHTS, {}).get(key), now.get(WEIGHTS, {}).get(key, {})
        if old is None:  # of an earlier release
            old = _hashes(then[key]) if then[key] != now[key] else {}
        if shared := sorted(old.keys() & new.keys()):  # unused variants may be deleted or added
            changed = [name for name in shared if old[name] != new[name]]
            changed += sorted((_parts(old) & _parts(new)) - _parts(shared))  # as when only the autoencoder is the same
            if key == _START and changed and {name.partition("/")[0] for name in changed} <= _TRAINED_PARTS:
                if follows_a_stage:
                    changed = []
                elif _can_ignore_new_start(then, now):
                    log.warning("%s has changed since the run began from it; the run keeps its own weights", now[key])
                    changed = []
            judged[key] = f"other weights in {changed[0] or now[key]}" if changed else then[key]
        elif not os.path.exists(then[key]) and Path(then[key]).name == Path(now[key]).name:
            judged[key] = then[key]  # only the name is left to compare
    return judged


def kept_start(then: Mapping[str, Any]) -> Path | None:
    """Return where the run that made a checkpoint's starting model has kept it, if it has."""
    for folder in Path(then[_START]).parent.glob(f"{KEPT_MODEL}*"):
        if _hashes(str(folder)) == then.get(WEIGHTS, {}).get(_START):
            return folder
    return None


def _can_ignore_new_start(then: Mapping[str, Any], now: Mapping[str, Any]) -> bool:
    """Return whether a stage goes on in the same way although its starting model has another network by now."""
    if then[_START] != now[_START]:  # somebody wants another start
        return False
    # Single images do not train the temporal layers.
    saves_all_weights = then.get("lora") is None and then.get("trainable") == ".*" and then["frames"] > 1
    return saves_all_weights and then[WEIGHTS].get(_MOTION) in (None, now[WEIGHTS][_MOTION])


def _parts(names: Iterable[str]) -> set[str]:
    return {os.path.dirname(name) for name in names}


def _hashes(choice: str) -> dict[str, str]:
    """Return the hash of each weight file by its name in the folder, or by "" for a single file."""
    path = Path(choice)

    def files() -> dict[str, Path]:
        if path.is_file():
            return {"": path}
        found = [*path.glob("*"), *path.glob("*/*")]
        return {str(file.relative_to(path)): file for file in found if file.suffix in _WEIGHT_SUFFIXES}

    what = f"reading {path}"
    return {name: retry(partial(_hash, file), what) for name, file in retry(files, what).items()}


def _hash(path: Path) -> str:
    with path.open("rb") as file:
        return source_id(file, path.stat().st_size)
