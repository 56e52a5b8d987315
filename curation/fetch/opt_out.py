"""A request not to use a video for training: the directives that img2dataset honours, their relatives, and C2PA's."""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from curation.errors import CannotDecode
from curation.fetch.content_credentials import read_declarations

COLUMN = "robots_opt_out"
"""Of clips, the directives that their video came with."""
SKIP = "skip_opted_out"
"""The key of a source's `place` that says to leave such a video out."""

_DIRECTIVES = frozenset(("noai", "noimageai", "novideoai", "noindex", "noimageindex", "none"))
_WITH_VALUE = ("unavailable_after", "max-snippet", "max-image-preview", "max-video-preview")
_META = re.compile(r"""<meta\s(?=[^>]*\bname=["']?(robots|tdm-reservation)\b)[^>]*?\bcontent=["']?([^"'>]*)""", re.I)
_HEAD_BYTES = 1 << 18

Headers = Iterable[tuple[str, str]]
OnHeaders = Callable[[Headers], None]


class OptOuts:
    """Collects what the answers for one video say. Its methods raise CannotDecode if such a video is to be skipped."""

    def __init__(self, uri: str, skips: bool) -> None:
        self._uri, self._skips, self._found = uri, skips, set[str]()

    def read_headers(self, headers: Headers) -> None:
        self._add(_directives(headers), "server")

    def read_file(self, path: str, columns: Mapping[str, Any]) -> None:
        """Read a video's C2PA manifest, in addition to the `columns` that it was downloaded with."""
        if COLUMN in columns:
            self._found.update(columns[COLUMN].split(", "))
        self._add(read_declarations(path).opt_outs, "C2PA manifest")

    def read_inputs(self, directives: Iterable[str]) -> None:
        """Take what a list or a sidecar says about the video."""
        self._add(directives, f"column {COLUMN}")

    def _add(self, directives: Iterable[str], origin: str) -> None:
        self._found.update(directives)
        if self._found and self._skips:
            said = f"its {origin} opts out ({self.columns()[COLUMN]}), and input.opt_out is skip"
            raise CannotDecode("opted_out", f"{self._uri}: {said}")

    def read_page(self, path: str) -> None:
        """Read the `meta` elements of an HTML file."""
        with open(path, "rb") as file:
            self.read_headers(_META.findall(file.read(_HEAD_BYTES).decode("latin-1")))

    def columns(self) -> dict[str, str]:
        """Return what the video's clips carry."""
        return {COLUMN: ", ".join(sorted(self._found))} if self._found else {}


def _directives(headers: Headers) -> set[str]:
    """Return the opt-outs among an answer's headers. What is addressed to another crawler does not count."""
    found = set()
    for name, value in ((name.lower(), value.lower().strip()) for name, value in headers):
        if name in ("x-robots-tag", "robots"):
            found.update(_for_us(value))
        elif name == "tdm-reservation" and value == "1":
            found.add(name)
        elif name == "content-usage" and re.search(r"\btrain-ai=n\b", value):
            found.add("train-ai=n")
    return found


def _for_us(value: str) -> set[str]:
    found, crawler = set[str](), "*"
    for item in value.split(","):
        before, colon, after = item.partition(":")
        if colon and re.fullmatch(r"[\w*-]+", before.strip()) and before.strip() not in _WITH_VALUE:
            crawler, item = before.strip(), after
        if crawler in ("*", "clipmill"):
            found.update(_DIRECTIVES.intersection(item.split()))
    return found
