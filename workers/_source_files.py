"""How a worker gets a source's file. Of a long video that several share, only the first worker fetches it."""

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any

from curation.dataset.steps import Steps, saving
from curation.dataset.storage import Storage
from curation.fetch.archives import Archives
from curation.fetch.local_file import Fetched, fetched
from curation.fetch.opt_out import SKIP, OptOuts
from curation.fetch.pace import Pace
from curation.fetch.version import checksum


class SourceFiles:
    """Keeps the last shared video open, because the next item is probably another of its steps."""

    def __init__(self) -> None:
        self._archives, self._copy = Archives(), ExitStack()
        self._last: tuple[dict[str, Any], Fetched, Steps] | None = None  # with what `share` said about it

    @contextmanager
    def opened(
        self, uri: str, dataset: str | None, asked: Mapping[str, Any], place: Mapping[str, Any], pace: Pace
    ) -> Iterator[tuple[Fetched, Steps]]:
        """The file and its steps. `asked`: what the driver says after a handover; else empty.

        Raises:
            CannotDecode, Forbidden: as `fetched` does, and for a file that opts out.
            CannotSave: the shared copy cannot be read.
        """
        shared = asked.get("source")
        if self._last is None or self._last[0] != shared:
            self._last = None
            self._copy.close()
        storage = Storage(dataset) if dataset else None
        if shared is None:
            with fetched(uri, place, self._archives, pace) as source:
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

    def _local_path(self, storage: Storage, name: str) -> str:
        if storage.is_local:
            return storage.path(name)
        # A job ends by killing its workers. Only a file without a name goes with them, and only Linux can reopen one.
        make = tempfile.TemporaryFile if sys.platform == "linux" else tempfile.NamedTemporaryFile
        file = self._copy.enter_context(make(prefix="clipmill-"))
        path = file.name if isinstance(file.name, str) else f"/proc/self/fd/{file.fileno()}"
        with saving():
            storage.download(name, path)
        return path
