"""`metrics.jsonl`: one line a step, none twice and none cut off, whatever becomes of the run or the disk."""

import json
import logging
import os
import shutil
from contextlib import suppress
from io import FileIO
from pathlib import Path
from typing import Any

log = logging.getLogger("clipmill.train")
INTERRUPTIONS = "interruptions"


class MetricsFile:
    """Lines that cannot be written wait in memory until they can.

    Args:
        first: the steps that were done before. Lines beyond them are dropped, as these steps are taken again.

    Attributes:
        interruptions: how many the lines tell of.
        last_step: of the lines that were there.
    """

    def __init__(self, path: Path, first: int) -> None:
        self._path = path
        self.interruptions = self.last_step = 0
        self._size = 0  # of the whole lines in the file
        self._waiting = bytearray()
        self._file: FileIO | None = None
        self._has_warned = False
        with suppress(FileNotFoundError):
            self._find_end(first)
            self._leave_old_file()
        self._write()

    def append(self, line: dict[str, Any]) -> None:
        self.interruptions += len(line.get(INTERRUPTIONS, ()))
        self._waiting += json.dumps(line).encode() + b"\n"
        self._write()

    def close(self) -> None:
        if self._waiting:
            self._write()
        if self._file is not None:
            with suppress(OSError):
                self._file.close()

    def _find_end(self, first: int) -> None:
        offset = 0
        with self._path.open("rb") as file:
            for text in file:
                offset += len(text)
                with suppress(ValueError):  # cut off when the run was killed
                    line = json.loads(text)
                    if line["step"] <= first and text.endswith(b"\n"):
                        self._size, self.last_step = offset, line["step"]
                        self.interruptions += len(line.get(INTERRUPTIONS, ()))

    def _leave_old_file(self) -> None:
        """Continue in a copy: a rank that was given up may wake with the old file still open."""
        copy = self._path.with_suffix(".jsonl.tmp")
        try:
            shutil.copyfile(self._path, copy)
            copy.replace(self._path)
        except OSError:  # no room for it
            copy.unlink(missing_ok=True)

    def _write(self) -> None:
        try:
            if self._file is None:
                self._file = FileIO(self._path, "a")
                self._cut_to_whole_lines()
            written = 0
            while written < len(self._waiting):
                written += self._file.write(self._waiting[written:])
        except OSError as error:
            with suppress(OSError):
                self._cut_to_whole_lines()
            if not self._has_warned:
                log.warning("%s cannot be written (%s); the run continues", self._path, error.strerror or error)
            self._has_warned = True
            return
        self._size += len(self._waiting)
        self._waiting.clear()
        self._has_warned = False

    def _cut_to_whole_lines(self) -> None:
        if self._file is not None and os.fstat(self._file.fileno()).st_size > self._size:
            self._file.truncate(self._size)
