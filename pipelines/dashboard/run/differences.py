"""A run's data, and how two runs differ in their run files and their clips."""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from curation.dataset.versions import Versions
from pipelines.dashboard.common.registry import Registry, real_place
from pipelines.dashboard.run.folder import DataVersion, RunFolder, Stage


class Difference(NamedTuple):
    """A key of the run files, with its value in each."""

    key: str
    own: str
    other: str


class Overlap(NamedTuple):
    """How many clips the shards of two stages have in common. A clip whose video has changed counts for each."""

    both: int
    only_own: int
    only_other: int


class DataRow(NamedTuple):
    """A version that a run reads. `name` is that of its dataset in the dashboard, if it is shown."""

    read: DataVersion
    name: str | None
    is_newest: bool


def data_rows(run: RunFolder, datasets: Registry) -> list[DataRow]:
    """Raises OSError."""
    names, rows = datasets.names_by_place(), []
    for read in run.data():
        name, newest = names.get(real_place(read.dataset)), None
        if name is not None and (data := datasets.get(name)) is not None and read.export in data.decisions():
            with suppress(OSError):
                newest = Versions(data.dataset.storage, read.export).newest()
        rows.append(DataRow(read, name, read.version.partition("-")[0] == newest))
    return rows


def run_file_differences(own: RunFolder, other: RunFolder) -> list[Difference]:
    """Return the keys that differ, in the order of the files. Raises OSError."""
    common = min(len(own.stages), len(other.stages))
    return [Difference(key, *values) for key, values in _differing([own.config, other.config], common).items()]


def differing_settings(run_files: Sequence[dict[str, Any]]) -> dict[str, list[str]]:
    """Return each key in which these run files differ, with its value in each. An empty one has no say."""
    common = min((len(each["stages"]) for each in run_files if "stages" in each), default=0)
    found = _differing(run_files, common)
    if any(len(each.get("stages", ())) > 1 for each in run_files):
        return found
    return {key.removeprefix("stage 1: "): values for key, values in found.items()}


def _differing(run_files: Sequence[dict[str, Any]], common_stages: int) -> dict[str, list[str]]:
    settings = [_by_key(each, common_stages) for each in run_files]
    keys = dict.fromkeys(key for each in settings for key in each)
    differing = [key for key in keys if len({each.get(key) for each in settings if each}) > 1]
    return {key: [each.get(key, "–") for each in settings] for key in differing}


def clip_overlap(own: RunFolder, other: RunFolder, stage: Stage) -> Overlap | None:
    """Compare a stage with the other run's. There is no list of the clips of many shards. Raises OSError."""
    if (its_stage := other.stage_like(stage)) is None:
        return None
    try:
        first = set(own.storage.read(f"{stage.folder}/clips.txt").splitlines())
        second = set(other.storage.read(f"{its_stage.folder}/clips.txt").splitlines())
    except FileNotFoundError:
        return None
    return Overlap(len(first & second), len(first - second), len(second - first))


def _by_key(run_file: dict[str, Any], common_stages: int) -> dict[str, str]:
    """A stage that another run lacks is only named."""
    found = dict(_flat({key: value for key, value in run_file.items() if key not in ("output", "stages")}))
    for number, keys in enumerate(run_file.get("stages", ()), start=1):
        if number <= common_stages:
            found.update(_flat(keys, f"stage {number}: "))
        else:
            found[f"stage {number}"] = str(keys["name"])
    return found


def _flat(section: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    for key, value in section.items():
        if isinstance(value, dict):
            yield from _flat(value, f"{prefix}{key}.")
        elif value is not None:
            yield f"{prefix}{key}", value if isinstance(value, str) else json.dumps(value, default=str)
