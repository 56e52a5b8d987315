"""The files of a run. Its run file may be anybody's, so no name in it, and no link, leads out of its folder."""

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple

from curation.data_files import read_yaml
from curation.runs.files import NOTICES
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record

_RUN_FILES = ("config.yaml", "run.yaml")  # the service writes the second, before the trainer starts
_RESULTS = ("model", "lora")


class RunError(OSError):
    """A file of the run is not as the trainer writes it."""


class Stage(NamedTuple):
    """A stage of the run file. Stages count from 1."""

    number: int
    name: str
    steps: int

    @property
    def folder(self) -> str:
        return f"{self.number:02d}-{self.name}"


class DataVersion(NamedTuple):
    """The version of an export that a run reads. `decision` is that of a subset, or ""."""

    dataset: str
    export: str
    decision: str
    version: str


class Confined(Storage):
    """A folder that refuses paths which end outside of `top`, by default the folder itself."""

    def __init__(self, root: str, top: str | None = None) -> None:
        super().__init__(root)
        self._top = top or (os.path.realpath(self.base) if self.is_local else self.base)

    def path(self, name: str = "") -> str:
        path = super().path(name)
        leaves = self.is_local and os.path.commonpath([os.path.realpath(path), self._top]) != self._top
        if leaves or ".." in name.split("/"):
            raise RunError(f"{path} leads out of the run's folder, and is not shown")
        return path

    def below(self, name: str) -> Confined:
        return Confined(self.url(name), self._top)


class RunFolder:
    """One request's view of a run. Its methods raise OSError.

    Args:
        is_as_asked: with changes that the trainer has not begun with yet.
    """

    def __init__(self, output: str, *, is_as_asked: bool = True) -> None:
        self.storage, self._is_as_asked = Confined(output), is_as_asked

    @cached_property
    def config(self) -> dict[str, Any]:
        """The run file with every default; empty before the run has started."""
        names: tuple[str, ...] = _RUN_FILES
        with suppress(FileNotFoundError):  # the service has accepted changes, with which the trainer has yet to start
            if self._is_as_asked and self.storage.exists("service.json"):
                names = tuple(sorted(names, key=self.storage.modified_at, reverse=True))
        for name in names:
            try:
                return dict(read_yaml(self.storage.read(name)))
            except FileNotFoundError:
                continue
            except ValueError, TypeError:
                raise self._damaged(name) from None
        return {}

    @cached_property
    def stages(self) -> list[Stage]:
        try:
            listed = enumerate(self.config.get("stages", ()), start=1)
            return [Stage(number, str(each["name"]), int(each["steps"])) for number, each in listed]
        except KeyError, ValueError, TypeError:
            raise self._damaged(_RUN_FILES[0]) from None

    def stage(self, number: int) -> Stage:
        if not 1 <= number <= len(self.stages):
            raise RunError(f"this run has no stage {number}")
        return self.stages[number - 1]

    def stage_like(self, other: Stage) -> Stage | None:
        """Return the stage with the name of another run's, or else with its number."""
        named = [stage for stage in self.stages if stage.name == other.name]
        numbered = [stage for stage in self.stages if stage.number == other.number]
        return next(iter(named + numbered), None)

    def result(self, stage: Stage) -> str | None:
        """Return the name of the stage's finished model or LoRA, if it has one."""
        names = self.storage.names(stage.folder)
        if ".unfinished" in names:
            return None
        return next((kind for kind in _RESULTS if kind in names), None)

    def notices(self, stage: Stage) -> list[str]:
        """Return what the stage's log has warned of."""
        with suppress(FileNotFoundError):
            text = self.storage.read(f"{stage.folder}/{NOTICES}").decode(errors="replace")
            if around := self.storage.url().rpartition("/")[0]:  # the service's datasets lie there too
                text = text.replace(f"{around}/", "")
            lines = text.replace("replaced: sample ", "skipped the sample ").splitlines()
            return [in_page_words(line.removeprefix(f"{stage.name}: ")) for line in lines]
        return []

    def data(self) -> list[DataVersion]:
        """Return what `data.json` records. Runs from before 0.8 have none."""
        try:
            exports = self.record("data.json").get("exports", ())
            return [DataVersion._make(str(each[key]) for key in DataVersion._fields) for each in exports]
        except KeyError, TypeError:
            raise self._damaged("data.json") from None

    def record(self, name: str) -> dict[str, Any]:
        """Return the content of a JSON file, which is empty without the file."""
        try:
            return parse_record(dict, self.storage.read(name), self.storage.url(name))
        except FileNotFoundError:
            return {}
        except DamagedRecord:
            raise self._damaged(name) from None

    def _damaged(self, name: str) -> RunError:
        return RunError(f"{self.storage.url(name)} is damaged")


def in_page_words(message: str) -> str:
    """Return a message of the trainer without its clauses for a terminal: commands, options and the manual's files."""
    first, *rest = re.split(r"(?=[;.] )", message)
    return first + "".join(clause for clause in rest if not re.search(r"`clipmill |\s`?--\w|docs/|THIS\.yaml", clause))


def is_run(root: str) -> bool:
    """Whether a folder is the output of `clipmill train`. Raises OSError."""
    storage = Storage(root)
    names = storage.names("")
    has_stage = any(re.match(r"01-.", name) for name in names)
    return "attempts.json" in names or ("config.yaml" in names and has_stage)


def datasets_of(runs: Sequence[str]) -> list[str]:
    """Return the datasets that these runs read, as far as they are still there."""
    found = []
    for output in runs:
        with suppress(OSError, ValueError, ImportError):  # the run's page says what is missing
            named = (each.dataset for each in RunFolder(output).data())
            found += [dataset for dataset in named if Storage(dataset).exists("decisions")]
    return list(dict.fromkeys(found))
