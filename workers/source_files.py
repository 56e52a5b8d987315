"""How a worker gets a source's file. Of a long video that several share, only the first worker fetches it."""

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any

from curation.dataset.steps import Steps, saving
from curation.fetch.archives import Archives
from curation.fetch.identity import checksum
from curation.fetch.input_policy import check_allowed
from curation.fetch.local_file import Fetched, fetched
from curation.fetch.opt_out import SKIP, OptOuts
from curation.fetch.pace import Pace
from curation.storage.storage import Storage
from curation.url_secrets import without_passwords


class SourceFiles:
    """Keeps the last shared video open, because the next item is probably another of its steps."""

    def __init__(self) -> None:
        self._archives, self._copy = Archives(), ExitStack()
        self._last: tuple[dict[str, Any], Fetched, Steps] | None = None  # with what `share` said about it
        self._upcoming: _Download | None = None
        self._threads = ThreadPoolExecutor(2, "fetch")  # one may still fetch a video that another worker has taken

    @contextmanager
    def opened(
        self, address: str, item: Mapping[str, Any], asked: Mapping[str, Any], place: Mapping[str, Any], pace: Pace
    ) -> Iterator[tuple[Fetched, Steps]]:
        """The file and its steps. `asked`: what the driver says after a handover; else empty.

        Raises:
            CannotDecode, Forbidden: as `fetched` does, and for a file that opts out.
            CannotSave: the shared copy cannot be read.
        """
        shared, dataset = asked.get("source"), item.get("dataset")
        if self._last is None or self._last[0] != shared:
            self._last = None
            self._copy.close()
        storage, uri = Storage(dataset) if dataset else None, without_passwords(address)
        if shared is None:
            with fetched(address, place, self._archives, pace, self._downloaded(address)) as source:
                self._fetch_ahead(item.get("upcoming"))
                opt_outs = OptOuts(uri, skips=SKIP in place)
                opt_outs.read_file(source.path, source.columns)
                columns = {**source.columns, **opt_outs.columns()}
                yield replace(source, columns=columns), Steps(storage, uri, checksum(source.path))
            return
        if self._last is None:
            assert storage is not None
            path = shared.get("path") or self._local_path(storage, shared["copy"])
            self._last = (
                shared,
                Fetched(path, shared["size"], shared["columns"]),
                Steps(storage, uri, shared["checksum"]),
            )
        _, source, steps = self._last
        steps.only, steps.handed_over = asked.get("only"), asked["handed_over"]
        yield source, steps

    def share(self, source: Fetched, steps: Steps) -> dict[str, Any]:
        """What other workers need to open this source. A temporary copy goes into the dataset. Raises CannotSave."""
        if self._last is not None:
            return self._last[0]
        shared = {"steps": steps.folder, "checksum": steps.checksum, "size": source.size, "columns": source.columns}
        if source.in_place:
            self._last = shared | {"path": source.path}, source, steps
            return self._last[0]
        assert steps.storage is not None
        name = f"{steps.folder}/video{os.path.splitext(source.path)[1]}"
        with saving(), open(source.path, "rb") as video, steps.storage.new_file(name) as copy:
            shutil.copyfileobj(video, copy)
        return shared | {"copy": name}

    def _downloaded(self, address: str) -> str | None:
        if self._upcoming is None or self._upcoming.address != address:
            return None
        return self._upcoming.path()

    def _fetch_ahead(self, address: str | None) -> None:
        if self._upcoming is not None:
            self._upcoming.close()
        self._upcoming = None if address is None else _Download(address, self._threads)

    def _local_path(self, storage: Storage, name: str) -> str:
        if storage.is_local:
            return storage.path(name)
        path = self._copy.enter_context(_nameless_file())
        with saving():
            storage.download(name, path)
        return path


class _Download:
    """An object that a thread fetches."""

    def __init__(self, address: str, threads: ThreadPoolExecutor) -> None:
        self.address, self._file = address, ExitStack()
        self._path = threads.submit(self._fetch)

    def _fetch(self) -> str:
        check_allowed(self.address)
        path = self._file.enter_context(_nameless_file())
        Storage(self.address).download("", path)
        return path

    def path(self) -> str | None:
        """Wait for the file. Returns None after an error, which the usual fetch then meets and reports."""
        return None if self._path.exception() else self._path.result()

    def close(self) -> None:
        """Delete the file, once it is complete."""
        self._path.add_done_callback(lambda _: self._file.close())


@contextmanager
def _nameless_file() -> Iterator[str]:
    """Yield the path of an empty file.

    A job ends by killing its workers. Only a file without a name goes with them, and only Linux can reopen one.
    """
    make = tempfile.TemporaryFile if sys.platform == "linux" else tempfile.NamedTemporaryFile
    with make(prefix="clipmill-") as file:
        yield file.name if isinstance(file.name, str) else f"/proc/self/fd/{file.fileno()}"
