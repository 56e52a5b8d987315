"""Makes a late deletion harmless on an object store, which cannot tie a deletion to a claim.

    .attempts-…/ID.deleting    what a writer is about to delete; it is written before the writer checks its claim
    .spares/ID.json            the same names, once that writer has been revoked: its request may still arrive
    .spares/ID/NAME            a second copy of each such file, which is written and deleted with the first

So a file that is missing beside its spare was taken by a late request, and `attempts.restore_lost` puts it back.
"""

import json
from contextlib import suppress
from typing import Any

FOLDER = ".spares"
NOTE = ".deleting"


class Spares:
    """The names of one tree that a late request may delete. Paths are those of the file system."""

    def __init__(self, fs: Any, root: str) -> None:
        self._root = root
        self._names: dict[str, set[str]] = {}  # by the folder of their spares
        fs.invalidate_cache()
        with suppress(FileNotFoundError):
            for path in fs.ls(f"{root}/{FOLDER}", detail=False):
                if path.endswith(".json"):
                    self._names[path.removesuffix(".json")] = set(json.loads(fs.cat_file(path)))

    def of(self, path: str) -> list[str]:
        """Return where the spares of a file belong. A folder, whose path ends with a slash, has those of its files."""
        name = path.removeprefix(f"{self._root}/")
        above = {name[: index + 1] for index, letter in enumerate(name) if letter == "/"}
        found = []
        for folder, names in self._names.items():
            has_some_below = name.endswith("/") and any(each.startswith(name) for each in names)
            if name in names or has_some_below or not above.isdisjoint(names):
                found.append(f"{folder}/{name}")
        return found
