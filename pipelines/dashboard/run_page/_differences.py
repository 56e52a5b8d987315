"""A run's data, and how two runs differ in their run files and their clips."""

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from curation.dataset.versions import Versions
from pipelines.dashboard.registry import Registry, real_place
from pipelines.dashboard.run_page.folder import DataVersion, RunFolder, Stage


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
    first, second = _by_key(own, common), _by_key(other, common)
    found = (Difference(key, first.get(key, "–"), second.get(key, "–")) for key in first | second)
    return [each for each in found if each.own != each.other]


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


def _by_key(run: RunFolder, common_stages: int) -> dict[str, str]:
    """A stage that the other run lacks is only named."""
    found = dict(_flat({key: value for key, value in run.config.items() if key not in ("output", "stages")}))
    for stage, keys in zip(run.stages, run.config.get("stages", ()), strict=True):
        if stage.number <= common_stages:
            found.update(_flat(keys, f"stage {stage.number}: "))
        else:
            found[f"stage {stage.number}"] = stage.name
    return found


def _flat(section: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    for key, value in section.items():
        if isinstance(value, dict):
            yield from _flat(value, f"{prefix}{key}.")
        elif value is not None:
            yield f"{prefix}{key}", value if isinstance(value, str) else json.dumps(value, default=str)
