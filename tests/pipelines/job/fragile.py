"""What a film can do to the process that reads it, as its name says."""

import ctypes
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa

from workers.source import SourceActor
from workers.writer import WriterActor


def hang_natively() -> None:
    """No thread of this process runs meanwhile: a `PyDLL` keeps the interpreter lock."""
    while True:
        ctypes.PyDLL(None).sleep(3600)


class FragileActor(SourceActor):
    """Dies of some sources and hangs on others, as native decoders do."""

    def __call__(self, batch: pa.Table) -> Iterator[pa.Table]:
        uri = batch["uri"][0].as_py()
        mark = Path(uri + ".tried")
        if "kills-always" in uri or ("kills-once" in uri and not mark.exists()):
            mark.write_text("")
            os._exit(11)
        if "swells" in uri:
            self._held = b"x" * 600_000_000
            hang_natively()
        return super().__call__(batch)

    def _messages(self, uri: str, *more: Any) -> Iterator[pa.Table]:
        if "hangs" in uri:
            yield from list(super()._messages(uri, *more))[:1]  # a segment gets out first
            hang_natively()
        yield from super()._messages(uri, *more)


class FragileWriter(WriterActor):
    """A stage after the source's, which hangs on some."""

    def __call__(self, batch: pa.Table) -> pa.Table:
        if "sticks" in batch["uri"][0].as_py() and batch["kind"][0].as_py() == "segment":
            hang_natively()
        return super().__call__(batch)
