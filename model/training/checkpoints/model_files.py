"""Know the starting model and the frozen networks by their weights, so that a run can move together with them."""

import os
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from curation.fetch.identity import source_id
from model.data.faults import retry
from model.training.run_file.config import ModelConfig

_PATH_KEYS = ("start", "autoencoder", "text_encoder", "image_encoder")
_WEIGHT_SUFFIXES = (".safetensors", ".bin", ".ckpt", ".pt", ".pth")
WEIGHTS = "model.weights"
"""The setting of a checkpoint that has, for each key of `model` that names a path, the hashes of its weight files."""


def weight_settings(model: ModelConfig) -> dict[str, Any]:
    """Return the setting `WEIGHTS` of a run."""
    return {WEIGHTS: {f"model.{key}": _hashes(getattr(model, key)) for key in _PATH_KEYS}}


def by_content(then: Mapping[str, Any], now: Mapping[str, Any]) -> dict[str, Any]:
    """Return `now`, in which a path equals that of `then` exactly if it holds the same weights."""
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
            judged[key] = f"other weights in {changed[0] or now[key]}" if changed else then[key]
        elif not os.path.exists(then[key]) and Path(then[key]).name == Path(now[key]).name:
            judged[key] = then[key]  # only the name is left to compare
    return judged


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
