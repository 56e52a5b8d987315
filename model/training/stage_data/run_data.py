"""A run keeps its data: `OUTPUT/data.json` records a version of each export, and the run holds it in the dataset."""

import hashlib
import json
import logging
import shlex
import time
import uuid
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import takewhile
from typing import Any, NamedTuple

from curation.dataset.copies import LATENTS_CHANGED
from curation.dataset.made_from import UNFINISHED, UNRECORDED, why_export_is_stale
from curation.dataset.shard_listing import VersionError
from curation.dataset.versions import Hold, Versions
from curation.fetch.input_policy import from_environment
from curation.stored_records import parse_record
from curation.url_secrets import without_secrets
from model.data.faults import is_passing
from model.data.input_storage import InputStorage
from model.data.shards import DataError, folder_of
from model.data.table import SampleTable
from model.training._output import Folder
from model.training.output_lock import guarded
from model.training.run_file.config import StageConfig, TrainConfig, data_of
from model.training.run_file.data_sources import DataSource, redirected, sources_of

log = logging.getLogger("clipmill.train")
FILE = "data.json"
UPDATES = "data.updates"
"""The setting of a checkpoint that says how often its run had been moved to newer versions."""
VERSIONS = "data.versions"
EARLIER_VERSIONS = "data.earlier_versions"
"""The versions that the run had before its updates. The weights keep what they have learned from them."""
_UPDATE = (
    "`clipmill train update RUN.yaml` moves the stopped run to the newest version, and keeps its optimizer's state"
)
_NO_CHANGE = (UNFINISHED, UNRECORDED)
_STORE_POLL_S, _NEWER_POLL_S = 5.0, 600.0


class Pin(NamedTuple):
    """The version of an export that a run reads, the fraction of videos held out, and whether the run holds it."""

    version: str
    validation_fraction: float
    is_held: bool


class RunData:
    """The versions that the run in `output` reads. All methods raise DataError or OSError."""

    def __init__(self, output: Folder | str) -> None:
        self._output = InputStorage(str(output), is_checked=False)
        self._id, self.updates = uuid.uuid4().hex, 0
        self.pins: dict[DataSource, Pin] = {}
        self._earlier: list[str] = []
        self._as_read: bytes | None = None
        self._new_holds: list[tuple[Versions, str]] = []
        try:
            self._as_read = self._output.read(FILE)
            record = parse_record(dict, self._as_read, self._output.url(FILE))
            self._id, self.updates = record["id"], int(record["updates"])
            self._earlier = list(record.get("earlier_versions", []))
            for each in record["exports"]:
                source = DataSource._make(each[key] for key in DataSource._fields)
                self.pins[source] = Pin._make(each[key] for key in Pin._fields)
        except FileNotFoundError, NotADirectoryError:
            pass  # a new run, or one of an earlier release
        except ValueError, KeyError, TypeError:
            raise DataError(f"{self._output.url(FILE)} is damaged; restore it, or delete it") from None

    def pinned(self, config: TrainConfig) -> TrainConfig:
        """Return the run as it reads its versions. Where it has none, or that is gone, it reads the newest."""

        def hold_of(source: DataSource) -> str:
            found = self.find(source)
            return source.current_hold() if found is None else found

        return redirected(config, hold_of)

    def hold(self, config: TrainConfig) -> None:
        """Hold the versions that the run has recorded, and the newest ones of its other exports."""
        for source in sources_of(config):
            pin, found = self._pin_of(source), self.find(source)
            if pin and found is not None:
                self._take(source, pin.version, found)
            elif pin and pin.is_held:
                raise DataError(f"{source}: the run's version {pin.version} was released or deleted. {_UPDATE}")
            else:  # if the run has a checkpoint, that decides whether the newest will do
                self._hold_current(source)
        self._save()

    def undo_hold(self) -> None:
        """Put the record back as it was before `hold`, and end the holds which that has added."""
        if self._as_read is None:
            guarded(partial(self._output.remove, FILE), f"deleting {FILE}")
        else:
            guarded(partial(self._output.write, FILE, self._as_read), f"writing {FILE}")
        for versions, name in self._new_holds:
            _drop_hold(versions, name)

    def update(self, config: TrainConfig) -> list[str]:
        """Move the run to the newest versions, and release the others. Returns a line for each export."""
        trained = sources_of(_without_validation(config))
        for source in trained:
            self._check_update(source)
        sources, before, lines = sources_of(config), dict(self.pins), []
        read_so_far = self._earlier + self._version_names(self.pins)
        for source in sources:
            old, found = self._pin_of(source), self.find(source)
            if old and found is not None and source not in trained:  # a newer one may lack some of these videos
                self._take(source, old.version, found)
            else:
                self._hold_current(source)
            if source in self.pins:
                lines.append(f"{source}: version {old.version if old else 'unknown'} -> {self.pins[source].version}")
        self.pins = {source: pin for source, pin in self.pins.items() if source in sources}
        current = self._version_names(self.pins)
        self._earlier = [name for name in dict.fromkeys(read_so_far) if name not in current]
        self.updates += 1
        self._save()
        self._release_others([*before, *sources])
        return lines

    def release(self) -> None:
        """Forget the run's versions, and end its holds."""
        before, self.pins = list(self.pins), {}
        self._as_read = None
        self._release_others(before)
        guarded(partial(self._output.remove, FILE), f"deleting {FILE}")

    def settings(self) -> dict[str, Any]:
        """Return what a checkpoint and a model record. Models get published, so it has no paths."""
        return {UPDATES: self.updates, VERSIONS: self._version_names(self.pins), EARLIER_VERSIONS: self._earlier}

    def settings_of(self, config: TrainConfig, stage: StageConfig) -> dict[str, Any]:
        """Return `settings` with only the versions that the weights of a stage learn from.

        A dataset that is gone cannot be matched with the run file. It stays, as a finished stage may have read it.
        """
        read = _sources_trained_on(config, stage) if self.pins else []
        sources = [source for source in self.pins if source in read or _is_gone(source)]
        return self.settings() | {VERSIONS: self._version_names(sources)}

    def find(self, source: DataSource) -> str | None:
        """Return the hold that has the run's version, "" if only the newest export does, and None if nothing does."""
        pin = self._pin_of(source)
        return None if pin is None else self._find_version(source, pin.version)

    def without_version(self, config: TrainConfig) -> list[DataSource]:
        """Return the exports that were added to the run since it began. A run that has recorded none has none."""
        return [source for source in sources_of(config) if self.pins and self._pin_of(source) is None]

    def _version_names(self, sources: Iterable[DataSource]) -> list[str]:
        return sorted({f"{source.export}@{self.pins[source].version}" for source in sources})

    def _find_version(self, source: DataSource, version: str) -> str | None:
        versions = source.versions
        if versions.hold(self._hold_name(version)):
            return self._hold_name(version)
        holds = [hold for hold in versions.holds(caches=True) if hold.version == version]
        if holds:
            return min(holds, key=lambda hold: hold.kind == "run").name  # another run may release its own any time
        return "" if versions.newest() == version else None

    def _pin_of(self, source: DataSource) -> Pin | None:
        """A dataset that has moved is known by having the run's version."""
        if source in self.pins:
            return self.pins[source]
        for known, pin in self.pins.items():
            is_alike = known._replace(dataset=source.dataset) == source
            if is_alike and self._find_version(source, pin.version) is not None:
                return pin
        return None

    def _hold_name(self, version: str) -> str:
        """A copy of the output is another run, and so is the same path on another machine."""
        run = hashlib.sha256(repr((self._id, self._output.url())).encode()).hexdigest()[:8]
        return f"run-{run}-{version}"

    def _hold_current(self, source: DataSource) -> None:
        version = source.current_version()
        if version is not None and (source.hold or source.versions.has_only_listed_tars()):
            self._take(source, version, source.current_hold())
        elif source.versions.storage.exists(source.versions.folder(source.hold)):
            if version is None and from_environment():  # a service's queue has chosen this moment, and no person
                raise DataError(f"{source} is being written, or is unfinished; resume the run once it is complete")
            log.warning("%s is unfinished or was changed manually, so the run cannot keep its version", source)

    def _take(self, source: DataSource, version: str, origin: str) -> None:
        versions, name = source.versions, self._hold_name(version)
        hold = Hold(name, version, "run", without_secrets(self._output.url()))

        def take() -> None:
            if not versions.hold(name):
                versions.take(hold, origin)
                self._new_holds.append((versions, name))

        try:
            guarded(take, f"holding {source}")
        except VersionError:
            raise
        except OSError as error:
            if is_passing(error):
                raise
            if hold.export_version not in versions.named():
                keep = shlex.join(["clipmill", "export", source.dataset, "--decision", source.export, "--keep", "NAME"])
                log.warning(
                    "%s cannot be held (%s), so its next export can end this run. Ask its owner to run `%s`, and start "
                    "again", source, error, keep,
                )  # fmt: skip
        self.pins[source] = Pin(version, _validation_fraction(source, origin), versions.hold(name) is not None)
        log.info("%s: version %s", source, version)

    def _check_update(self, source: DataSource) -> None:
        """A video's side follows from the fraction alone, and a larger one only adds videos to validation."""
        if source.current_version() is None:
            raise DataError(f"{source} is no complete export; finish `clipmill export` first")
        pin, now = self._pin_of(source), _validation_fraction(source, source.current_hold())
        if pin and pin.is_held:
            _check_column_split(source, self._hold_name(pin.version))
        then = pin.validation_fraction if pin else now
        change = f"{source} now holds out {100 * now:g}% of the videos instead of {100 * then:g}%"
        if now < then:
            raise DataError(
                f"{change}, so the run would train on its held-out videos. Decide it with `--validation "
                f"{100 * then:g}%`, and export it again"
            )
        if now > then:
            log.warning("%s. The run has trained on some of them, so its held-out loss will be too low", change)

    def _release_others(self, sources: list[DataSource]) -> None:
        needed = {self._hold_name(pin.version) for pin in self.pins.values()}
        for versions in (source.versions for source in sources):
            for name in set(versions.hold_names()) - needed:
                if name.startswith(self._hold_name("")):
                    _drop_hold(versions, name)

    def _save(self) -> None:
        if self.pins or self.updates:
            exports = [source._asdict() | pin._asdict() for source, pin in self.pins.items()]
            record = {"id": self._id, "updates": self.updates, "exports": exports, "earlier_versions": self._earlier}
            data = (json.dumps(record, indent=1) + "\n").encode()
            guarded(partial(self._output.write, FILE, data), f"writing {FILE}")


class DataWatch:
    """Notices a removal from a run's versions, newer versions and edits. Make it before the data is opened."""

    def __init__(self, run: RunData, config: TrainConfig) -> None:
        self._pins = {source: run.pins[source] for source in sources_of(config) if source in run.pins}
        self._holds = [(source.versions, hold) for source in self._pins if (hold := run.find(source))]
        self._began_with = [versions.hold(name) for versions, name in self._holds]
        self._pause_s = 0.0 if all(versions.storage.is_local for versions, _ in self._holds) else _STORE_POLL_S
        self._next_removal_s = self._next_newer_s = 0.0
        self._latents: dict[str, bytes] = {}

    def add_latents(self, table: SampleTable) -> None:
        """Watch the folders of latents among a stage's shards too."""
        for folder in {folder_of(table.urls[shard]) for shard in table.shards_of_latents()}:
            self._latents.setdefault(folder, _last_removal(folder))
            if "://" in folder:
                self._pause_s = _STORE_POLL_S

    def has_lost_clips(self) -> bool:
        """Return whether `clipmill remove` has changed a version or latents since the watch began."""
        for folder, last in self._latents.items():
            with suppress(OSError):
                if _last_removal(folder) != last:
                    return True
        for (versions, name), before in zip(self._holds, self._began_with, strict=True):
            with suppress(OSError):  # a store that does not answer is asked again
                if versions.hold(name) not in (None, before):
                    return True
        return False

    def poll(self) -> bool:
        """Return `has_lost_clips` and log newer versions, as often as that is cheap."""
        now = time.monotonic()
        if now >= self._next_newer_s:
            self._next_newer_s = now + _NEWER_POLL_S
            self._log_newer()
        if now < self._next_removal_s:
            return False
        self._next_removal_s = now + self._pause_s
        return self.has_lost_clips()

    def _log_newer(self) -> None:
        for source, pin in list(self._pins.items()):
            with suppress(OSError, DataError):  # the run does not need the newest export
                newest = source.current_version()
                if newest not in (None, pin.version):
                    log.warning(
                        "%s has a newer version, %s; the run stays on %s. %s", source, newest, pin.version, _UPDATE
                    )
                    del self._pins[source]
                elif not source.hold and (why := why_export_is_stale(source.versions)) not in ("", *_NO_CHANGE):
                    log.warning("%s: %s; the run stays on version %s. %s", source, why, pin.version, _UPDATE)
                    del self._pins[source]


def _last_removal(latents: str) -> bytes:
    try:
        return InputStorage(latents).read(LATENTS_CHANGED)
    except FileNotFoundError, PermissionError:
        return b""


def _drop_hold(versions: Versions, name: str) -> None:
    guarded(partial(versions.drop, name), f"releasing {name}")
    versions.collect()


def _sources_trained_on(config: TrainConfig, stage: StageConfig) -> list[DataSource]:
    """Return the exports that a stage trains on, and those of the stages that it builds on."""
    before = takewhile(lambda each: each.name != stage.name, config.stages)
    stages = (*(each for each in before if each.lora is None), stage)
    sources = []
    for each in stages:
        data = replace(data_of(config.data, each), validation=())
        sources += sources_of(replace(config, data=data, stages=(replace(each, data=None),)))
    return sources


def _is_gone(source: DataSource) -> bool:
    try:
        return not source.versions.storage.exists("decisions")
    except OSError as error:
        if is_passing(error):
            raise
        return True


def _check_column_split(source: DataSource, hold: str) -> None:
    """Raise DataError unless the newest version holds out every value of a column that the held one does."""
    listings = (source.versions.listing(name) for name in (hold, source.current_hold()))
    then, now = (listing.get("validation", {}).get("split_by") for listing in listings)
    if then and not (now and now["column"] == then["column"] and now["fraction"] >= then["fraction"]):
        options = f"--validation {100 * then['fraction']:g}% --split-by {then['column']}"
        raise DataError(
            f"{source} has another split now, so the run would train on its held-out videos. "
            f"Decide it with `{options}`, and export it again"
        )


def _validation_fraction(source: DataSource, hold: str) -> float:
    return float(source.versions.listing(hold).get("validation", {}).get("validation_fraction", 0.0))


def _without_validation(config: TrainConfig) -> TrainConfig:
    stages = tuple(replace(stage, data=stage.data and replace(stage.data, validation=())) for stage in config.stages)
    return replace(config, data=replace(config.data, validation=()), stages=stages)
