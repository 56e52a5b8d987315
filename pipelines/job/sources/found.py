"""A source as an input names it, and what all readers of a job's inputs share."""

import hashlib
import json
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice
from typing import Any, NamedTuple

import pyarrow as pa

from curation.dataset.list_layout import Choices
from curation.fetch.input_policy import from_environment
from curation.fetch.location import readable
from pipelines.job.sources.columns import Columns
from pipelines.job.spec.sections import Input

_AT_ONCE = 10_000
_MOST_REMARKS = 30

DESCRIBED = pa.schema(
    [("uri", pa.binary()), ("size", pa.int64()), ("part", pa.string()), ("digest", pa.int64()), ("spans", pa.bool_())]
)
"""Sources with what their input says about them: `Found.part` as JSON, its hash, and whether it has time spans."""


class Found(NamedTuple):
    uri: str
    size: int | None = None
    part: dict[str, Any] | None = None
    """See `curation.dataset.entries.Given.loads`."""

    def having(self, **more: Any) -> "Found":
        """With those of these keys in its part that are not empty."""
        return self._replace(part=(self.part or {}) | {key: value for key, value in more.items() if value} or None)


class Reading:
    """One pass over a job's inputs."""

    def __init__(self, options: Input, say: Callable[[str], None], taken: Collection[str] = ()) -> None:
        """`taken`: names that no column of a list may have."""
        self.options, self.policy = options, from_environment()
        self.choices = Choices(options.column, options.path, options.span, options.caption)
        self.columns = Columns(options.columns, taken, self.say)
        self.lists: set[str] = set()
        """Those that were read: `a.txt` is not the caption of `a.mp4` if it is the list that names it."""
        self._say, self._said = say, set[str]()

    def say(self, sentence: str) -> None:
        """Tell the user once. A corpus of a million files may have as many flaws."""
        if sentence not in self._said and len(self._said) <= _MOST_REMARKS:
            self._said.add(sentence)
            more = len(self._said) > _MOST_REMARKS
            self._say("further warnings about the inputs are not shown" if more else readable(sentence))

    def check(self, uri: str) -> None:
        """Raises Forbidden."""
        if self.policy is not None:
            self.policy.check(uri)


def tables(sources: Iterable[Found]) -> Iterator[pa.Table]:
    """As `DESCRIBED`."""
    rows = ((each.uri.encode(), each.size, *_described(each.part)) for each in sources)
    while some := list(islice(rows, _AT_ONCE)):
        yield pa.table(list(map(pa.array, zip(*some, strict=True), DESCRIBED.types)), DESCRIBED)


def _described(part: dict[str, Any] | None) -> tuple[str | None, int, bool]:
    if not part:
        return None, 0, False
    text = json.dumps(part)
    in_tar = "offset" in part.get("place", ())  # where a member lies is no part of its description
    content = json.dumps({key: part[key] for key in part if key != "place"}) if in_tar else text
    digest = int.from_bytes(hashlib.blake2b(content.encode(), digest_size=7).digest()) if content != "{}" else 0
    return text, digest, any(span for span, _ in part.get("entries", ()))
