"""A folder that holds one list in many files, as Spark, DuckDB and `datasets` write it."""

import re
from collections import defaultdict
from contextlib import suppress

import fsspec

from curation.dataset.list_layout import Video, header_names
from curation.dataset.lists import suffix_of
from curation.dataset.records import read_records
from curation.fetch.location import file_system
from curation.fetch.store_urls import is_below
from curation.plural import plural
from pipelines.inputs._files import uri_of
from pipelines.inputs.found import Reading

_NOT_DATA = (".", "_")  # _SUCCESS, checksums, and the folder of a writer that has not finished
_ABOUT = re.compile(r"(?i).*\.(md|py|ya?ml|cff|pdf)|(licen[cs]e|readme|notice)(\.txt)?")  # beside a published list


def lists_in(fs: fsspec.AbstractFileSystem, path: str, reading: Reading, skip: str | None) -> list[str]:
    """Return the files of the list, or nothing for a folder with any other content. `skip`: the job's output."""
    by_suffix = defaultdict(list)
    for folder, folders, names in fs.walk(path):
        if skip and is_below(uri_of(fs, folder), skip):
            folders.clear()
            continue
        folders[:] = [name for name in folders if not name.startswith(_NOT_DATA)]
        for name in names:
            if name and not name.startswith(_NOT_DATA) and not _ABOUT.fullmatch(name):
                if suffix_of(name) in ("", "m3u", "m3u8"):
                    return []
                by_suffix[suffix_of(name)].append(uri_of(fs, f"{folder}/{name}"))
    kinds = sorted(map(sorted, by_suffix.values()), key=len, reverse=True)
    found = next((files for files in kinds if _names_videos(files[0], reading)), [])
    if found and (others := [file for files in kinds if files is not found for file in files]):
        reading.say(
            f"{path}: read as a list in {plural(len(found), 'file')}, without {len(others)} others such as {others[0]}"
        )
    return found


def _names_videos(uri: str, reading: Reading) -> bool:
    reading.check(uri)
    fs, path = file_system(uri)
    with suppress(ValueError, OSError), fs.open(path, "rb") as file:
        for records in read_records(file, uri, header_names(reading.choices), lambda _: None, reading.options.encoding):
            return bool(Video.of(records.header, reading.choices))
    return False
