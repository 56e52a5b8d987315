"""What a dataset knows of its jobs' inputs, so that an export names no folder of the machine.

The tables keep whole paths, because a job reads by them. What is passed on has them relative to their input.
"""

import os
import posixpath
import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property

import pyarrow as pa
import pyarrow.compute as pc

from curation.fetch.location import expand_braces, is_web, local_path, readable
from curation.fetch.member import member_of
from curation.fetch.store_urls import spellings
from curation.lists.files import suffix_of
from curation.url_secrets import (
    MAY_HAVE_PASSWORD,
    MAY_HAVE_SECRETS,
    has_secrets,
    map_texts,
    public,
    without_passwords,
    without_secrets,
)

FILE = ".inputs.json"
_NO_PATH_AFTER = r"(?<![\w/.*~+<-])"  # the rest of a URL, a relative path, a pattern, base64, or a closing tag
_FOLDER = r'(?:(?!: )[^/\n"<>])*[^/\n"<> ]/'  # a name can have spaces, so it ends where a message goes on


@dataclass(frozen=True)
class JobInputs:
    """The content of `FILE`.

    Attributes:
        folders: that the jobs' inputs are, or are in. A relative one matches the end of a folder's path.
        columns: of `clips/`, that the user has named, or has given in a list. The others came from sidecars.
    """

    folders: tuple[str, ...] = ()
    columns: tuple[str, ...] = ()

    def __or__(self, other: JobInputs) -> JobInputs:
        folders, columns = {*self.folders, *other.folders}, {*self.columns, *other.columns}
        return JobInputs(tuple(sorted(folders)), tuple(sorted(columns)))

    def relative(self, uri: str) -> str:
        """Return a source's path inside the nearest input folder, or else its file name. A web URL stays whole."""
        if member := member_of(uri):
            return member._replace(archive=self.relative(member.archive)).uri
        if is_web(uri):
            return without_secrets(uri)
        folder = path = _as_text(uri)
        while folder := folder.rpartition("/")[0]:
            if folder in self._absolute or folder.endswith(self._endings):
                return path[len(folder) + 1 :]
        return path.rpartition("/")[2]

    def without_folders(self, text: str) -> str:
        """Return a text in which each path is `relative`. What only looks like one, such as `/m/09x0r`, stays."""
        return self._leading_folders.sub("", text) if "/" in text else text

    @cached_property
    def _absolute(self) -> frozenset[str]:
        return frozenset(filter(is_absolute, self.folders))

    @cached_property
    def _endings(self) -> tuple[str, ...]:
        return tuple(f"/{folder}" for folder in self.folders if not is_absolute(folder))

    @cached_property
    def _leading_folders(self) -> re.Pattern[str]:
        """Matches an input folder, and all folders of any other path that starts like one of this machine."""
        known = sorted(self._absolute, key=len, reverse=True)
        tops = {*os.listdir("/"), *(folder.split("/")[1] for folder in known if folder.startswith("/"))}
        other = rf"(?:file://)?/(?:{'|'.join(map(re.escape, sorted(tops)))})/(?:{_FOLDER})*"
        return re.compile(rf"{_NO_PATH_AFTER}(?:{'|'.join([*(re.escape(f'{each}/') for each in known), other])})")


def is_absolute(folder: str) -> bool:
    """Return whether a folder is given by a URL or an absolute path."""
    return folder.startswith("/") or "://" in folder


def input_folders(uris: Iterable[str]) -> tuple[str, ...]:
    """Return the folders to which the sources of these inputs are relative, without looking at any file."""
    found = set[str]()
    for uri in (each for given in uris for each in expand_braces(given)):
        member = member_of(uri)
        whole = member.archive if member else uri
        if is_web(whole):
            continue
        path = _as_text(whole).rstrip("/")
        found.add(path)
        if glob := re.search(r"[*?[]", path):
            found.add(path[: glob.start()].rpartition("/")[0])
        elif suffix_of(path):  # a list
            found.add(path.rpartition("/")[0])
    folders = (spelling for folder in found for spelling in spellings(_without_start(folder)))
    return tuple(sorted(filter(None, set(folders))))


def _without_start(folder: str) -> str:
    """Return what is certain of a folder's path, wherever the command was typed."""
    return folder if is_absolute(folder) else re.sub(r"^((\.\.?|~)(/|$))+", "", posixpath.normpath(folder))


def _as_text(uri: str) -> str:
    return readable(local_path(uri) or without_secrets(uri))


# ----------------------------------------------------------------------------------------------------------------------
# `curation.url_secrets` and `curation.dataset.job_inputs` for tables.


def public_rows(rows: pa.RecordBatch) -> pa.RecordBatch:
    """Return the rows with all of their texts `without_secrets`."""
    columns = [
        pa.array(public(each.to_pylist()), each.type) if _may_have_secrets(each) else each for each in rows.columns
    ]
    return pa.RecordBatch.from_arrays(columns, schema=rows.schema)


def with_relative_sources(rows: pa.RecordBatch, inputs: JobInputs) -> pa.RecordBatch:
    """Return the rows with each `source_uri` relative to its input."""
    uris = pc.dictionary_encode(rows["source_uri"])
    relative = pa.array(map(inputs.relative, uris.dictionary.to_pylist()), pa.string()).take(uris.indices)
    return rows.set_column(rows.schema.get_field_index("source_uri"), rows.field("source_uri"), relative)


def texts_without_passwords(texts: pa.ChunkedArray) -> pa.ChunkedArray:
    """Return a column of texts as a dataset stores it."""
    if not pc.any(pc.match_substring_regex(texts, MAY_HAVE_PASSWORD)).as_py():
        return texts
    return pa.chunked_array([map_texts(without_passwords, texts.to_pylist())], pa.string())


def count_secrets(texts: pa.ChunkedArray) -> int:
    """Return how many of these texts have a secret."""
    suspects = texts.filter(pc.match_substring_regex(texts, MAY_HAVE_SECRETS)).to_pylist()
    return sum(map(has_secrets, suspects))


def _may_have_secrets(column: pa.Array) -> bool:
    is_text = pa.types.is_string(column.type) or pa.types.is_large_string(column.type)
    return is_text and bool(pc.any(pc.match_substring_regex(column, MAY_HAVE_SECRETS)).as_py())
