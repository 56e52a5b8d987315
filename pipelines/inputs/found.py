"""A source as an input names it, and what all readers of a job's inputs share."""

import hashlib
import json
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cached_property
from itertools import islice
from typing import Any, NamedTuple

import fsspec
import pyarrow as pa
from fsspec.implementations.local import LocalFileSystem

from curation.dataset.entries import Given
from curation.fetch.identity import local_version, remote_version
from curation.fetch.input_policy import Forbidden, from_environment
from curation.fetch.location import file_system, is_web, local_path, local_uri, readable
from curation.fetch.pace import Pace, asks_to_slow_down, host_of, retry_after
from curation.lists.layout import Choices
from curation.url_secrets import without_secrets
from pipelines.inputs.columns import Columns
from pipelines.inputs.partition import Owner
from pipelines.spec.sections import Input

_AT_ONCE = 10_000
_MOST_REMARKS = 30

DESCRIBED = pa.schema(
    {
        "uri": pa.binary(),
        "size": pa.int64(),
        "version": pa.int64(),
        "part": pa.string(),
        "digest": pa.int64(),
        "spans": pa.bool_(),
    }
)
"""Sources with what their input says about them: `Found.part` as JSON, its hash, and whether it has time spans."""


class Found(NamedTuple):
    uri: str
    size: int | None = None
    part: dict[str, Any] | None = None
    """See `curation.dataset.entries.Given.loads`. A segmented video also has its `files`."""
    version: int | None = None
    """See `curation.fetch.identity`."""

    def having(self, **more: Any) -> Found:
        """With those of these keys in its part that are not empty."""
        return self._replace(part=(self.part or {}) | {key: value for key, value in more.items() if value} or None)


class Changed(NamedTuple):
    """Sources of a dataset of which the inputs say something else now.

    Attributes:
        hashes: by URI, the new `input_hash`.
        unseen: those whose size is unknown, so that they may not be there.
        types: of the job's columns, as in `Given`.
        given: looks up what the inputs say about some of them.
    """

    hashes: Mapping[str, int]
    unseen: Collection[str]
    types: Mapping[str, str]
    given: Callable[[list[str]], dict[str, Given]]


class Reading:
    """One pass over a job's inputs."""

    def __init__(self, options: Input, say: Callable[[str], None], taken: Collection[str] = ()) -> None:
        """`taken`: names that no column of a list may have."""
        self.options, self.policy = options, from_environment()
        self.choices = Choices(options.column, options.path, options.span, options.caption)
        self.columns = Columns(options.columns, taken, self.say)
        self.owner = Owner(options.partition)
        self.lists: set[str] = set()
        """Those that were read: `a.txt` is not the caption of `a.mp4` if it is the list that names it."""
        self.code_pages: dict[str, str] = {}
        """By folder, that of its captions which are not Unicode."""
        self.pace = Pace()
        """Knows which web servers have asked for a pause."""
        self._silent: set[str] = set()
        self._say, self._said = say, set[str]()

    @cached_property
    def inputs(self) -> set[str]:
        """The local paths and URLs that the spec names."""
        paths = {uri: local_path(uri) for uri in self.options.uris}
        return {uri if path is None else os.path.abspath(os.path.expanduser(path)) for uri, path in paths.items()}

    def say(self, sentence: str) -> None:
        """Tell the user once. A corpus of a million files may have as many flaws."""
        if sentence not in self._said and len(self._said) <= _MOST_REMARKS:
            self._said.add(sentence)
            more = len(self._said) > _MOST_REMARKS
            self._say(
                "further warnings about the inputs are not shown" if more else without_secrets(readable(sentence))
            )

    def may_ask(self, uri: str) -> bool:
        """False for a web server that did not answer in time or limits requests: a list may name thousands of its
        videos, which the workers fetch at its pace."""
        return not (is_web(uri) and (host_of(uri) in self._silent or host_of(uri) in self.pace.slowed))

    def note_failure(self, uri: str, error: Exception) -> None:
        """Take note of what fsspec raised when it was asked about a file."""
        if not is_web(uri):
            return
        cause = error.__cause__ or error
        headers = getattr(cause, "headers", None) or {}
        if isinstance(cause, TimeoutError):
            self._silent.add(host_of(uri))
        elif asks_to_slow_down(getattr(cause, "status", 0), headers) and self.may_ask(uri):
            self.pace.refused(uri, retry_after(headers))

    def check(self, uri: str) -> None:
        """Raises Forbidden."""
        if self.policy is not None:
            self.policy.check(uri)


def found_at(fs: fsspec.AbstractFileSystem, entry: dict[str, Any]) -> Found:
    """Of what fsspec says about a file. The size of a web page says nothing about its video."""
    name = str(entry["name"])
    if isinstance(fs, LocalFileSystem):
        return local_file(name)
    if "html" in entry.get("mimetype", ""):
        return Found(fs.unstrip_protocol(name))
    return Found(fs.unstrip_protocol(name), entry.get("size"), version=remote_version(entry))


def local_file(path: str) -> Found:
    """Without a size if it may not be read, so that the search for duplicates does not open it."""
    try:
        if (policy := from_environment()) is not None:
            policy.check(path)
        stat = os.stat(path)
    except OSError, Forbidden:
        return Found(local_uri(path))
    return Found(local_uri(path), stat.st_size, version=local_version(stat))


def version_of(uri: str) -> int | None:
    """Of an archive, which its members share."""
    try:
        fs, path = file_system(uri)
        return found_at(fs, fs.info(path)).version
    except Exception:  # HTTP and object stores have their own kinds
        return None


def tables(sources: Iterable[Found]) -> Iterator[pa.Table]:
    """As `DESCRIBED`."""
    rows = ((each.uri.encode(), each.size, each.version, *described(each.part)) for each in sources)
    while some := list(islice(rows, _AT_ONCE)):
        yield pa.table(list(map(pa.array, zip(*some, strict=True), DESCRIBED.types)), DESCRIBED)


def described(part: dict[str, Any] | None) -> tuple[str | None, int, bool]:
    """The columns `part`, `digest` and `spans` of `DESCRIBED`."""
    if not part:
        return None, 0, False
    text = json.dumps(part)
    in_tar = "offset" in part.get("place", ())  # where a member lies is no part of its description
    left_out = part.keys() & ({"files", "place"} if in_tar else {"files"})
    content = json.dumps({key: part[key] for key in part if key not in left_out}) if left_out else text
    digest = int.from_bytes(hashlib.blake2b(content.encode(), digest_size=7).digest()) if content != "{}" else 0
    return text, digest, any(span for span, _ in part.get("entries", ()))
