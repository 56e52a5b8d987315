"""The mark at the end of each file that `clipmill clip` writes, which tells these clips from source videos."""

import os
import struct
from pathlib import Path

MARK = struct.pack(">I", 16) + b"free" + b"clipmill"
"""An empty MP4 box, which players skip."""


def has_mark(path: str | Path) -> bool:
    try:
        with open(path, "rb") as file:
            file.seek(-len(MARK), os.SEEK_END)
            return file.read() == MARK
    except OSError:
        return False
