"""The exports that a run file names, and the same run with other folders in their place."""

import os
import re
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from typing import NamedTuple

from curation.dataset.versions import FOLDER, Versions
from curation.fetch.location import expand_braces, local_path
from model.data.faults import is_passing
from model.data.input_storage import InputStorage
from model.data.shards import DataError
from model.data.subset import DECISION_FILE, subset_index, subset_version
from model.training.run_file.config import DataConfig, ShardSet, StageDataConfig, TrainConfig, data_of

_NAME = r"[A-Za-z0-9][\w.-]*"
_PATTERN = re.compile(
    rf"(?P<dataset>.+)/(?:shards/(?P<export>{_NAME})|{FOLDER}/(?P<of>{_NAME})/(?P<hold>{_NAME}))"
    r"(?P<rest>(?:/train|/validation)?(?:/[^/]+\.tar)?)/*"
)


class DataSource(NamedTuple):
    """An export. `hold`: the name of a kept version, or "" for the newest. `decision`: of a subset, or ""."""

    dataset: str
    export: str
    hold: str = ""
    decision: str = ""

    def __str__(self) -> str:
        return self.url(self.hold) + (f" (decision {self.decision})" if self.decision else "")

    @property
    def versions(self) -> Versions:
        return Versions(InputStorage(self.dataset), self.export)

    def url(self, hold: str) -> str:
        """Return the folder of a hold on this export, or for "" that of the newest export."""
        return f"{self.dataset}/{self.versions.folder(hold)}"

    def current_version(self) -> str | None:
        """Return the version that a new run would get; None if the export is not complete."""
        versions = self.versions
        if self.hold:
            hold = versions.hold(self.hold)
            version = hold.version if hold else None
        else:
            version = versions.newest()
        return subset_version(versions.storage, version, self.decision) if version and self.decision else version

    def current_hold(self) -> str:
        """Return the hold that has that version, or "" for the export itself. Raises DataError."""
        return subset_index(self.versions, self.hold, self.decision).name if self.decision else self.hold


HoldOf = Callable[[DataSource], str]


def sources_of(config: TrainConfig) -> list[DataSource]:
    """Return the exports that a run reads. Raises DataError."""
    found = []

    def note(source: DataSource) -> str:
        found.append(source)
        return source.hold

    redirected(config, note)
    return found


def redirected(config: TrainConfig, hold_of: HoldOf = DataSource.current_hold) -> TrainConfig:
    """Return the run that reads each export from a hold, and each decision from its index. Raises DataError."""
    hold_of = cache(hold_of)
    stages = []
    for stage in config.stages:
        own = stage.data and StageDataConfig(**vars(redirected_data(data_of(config.data, stage), hold_of)))
        stages.append(replace(stage, data=own))
    return replace(config, data=redirected_data(config.data, hold_of), stages=tuple(stages))


def redirected_data(data: DataConfig, hold_of: HoldOf = DataSource.current_hold) -> DataConfig:
    """Do the same for one `data`."""
    own = _redirected_set(ShardSet(shards=data.shards, only=data.only), hold_of)
    return replace(
        data,
        shards=own.shards,
        only=own.only,
        mix=tuple(_redirected_set(each, hold_of) for each in data.mix),
        images=_redirected_set(ShardSet(shards=data.images), hold_of).shards,
        validation=_redirected_set(ShardSet(shards=data.validation), hold_of).shards,
    )


def _redirected_set(shards: ShardSet, hold_of: HoldOf) -> ShardSet:
    if shards.shards and (decision := DECISION_FILE.fullmatch(shards.only)):
        source, rest = source_of(shards.shards[0])
        if source is None or rest or len(shards.shards) > 1 or _real(source.dataset) != _real(decision[1] or "."):
            raise DataError(f"data.only: {shards.only} is a decision, so `shards` must be one export of its dataset")
        source = source._replace(decision=decision[2])
        return replace(shards, shards=(source.url(hold_of(source)),), only="")
    patterns = []
    for given in shards.shards:
        expanded, moved = list(expand_braces(given)), []
        for pattern in expanded:
            source, rest = source_of(pattern)
            moved.append(source.url(hold_of(source)) + rest if source and hold_of(source) else pattern)
        patterns += [given] if moved == expanded else moved
    return replace(shards, shards=tuple(patterns))


def source_of(pattern: str) -> tuple[DataSource | None, str]:
    """Return the export that a pattern is in, if any, and the rest of the pattern."""
    path = local_path(pattern)
    match = _PATTERN.fullmatch(pattern if path is None else os.path.abspath(path)) or _PATTERN.fullmatch(_real(pattern))
    try:
        if match is None or not InputStorage(match["dataset"]).exists("decisions"):
            return None, ""
    except (OSError, ImportError, ValueError) as error:
        if is_passing(error):  # else the run would read the newest export in place of its version
            raise
        return None, ""  # `find_shards` says what is wrong
    return DataSource(match["dataset"], match["export"] or match["of"], match["hold"] or ""), match["rest"]


def _real(url: str) -> str:
    path = local_path(url)
    return url if path is None else os.path.realpath(path)
