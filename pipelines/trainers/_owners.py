"""Which files of an export's folder came from a dataset. Several datasets can export into one folder.

The folder is passed on, so its record has hashes in place of paths. A dataset notes the places that its own stand for.
"""

import hashlib
import json
import os
import re
from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import suppress

from curation.dataset.parts import canonical_uri
from curation.storage.storage import Storage
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.migrations.outside import with_dataset_id
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.tables.identity import ID_FILE, dataset_id
from pipelines.choices.footage.former_clips import former_ids_among
from pipelines.choices.footage.layouts import videos_of
from pipelines.trainers._caches import BUCKET, cached_stem, written_files
from pipelines.trainers._destination import Destination

Files = Mapping[str, Mapping[str, str]]
"""As `Record.files`."""
_PLACES = "exports/.places"
_WRITTEN = re.compile(rf"(?:{BUCKET}(?:-masks)?/|\.partial-)(?P<stem>[^/.]+)\.(?:mp4|txt|png)")
_STEM = re.compile(r"(?P<clip>[^-_]+)(-crop\w+)?(-\d{4,}(-even|-silent|-mute|-\d+fps|-mask[0-9a-f]+)*)?")
"""As in `Planned.files`."""


def clip_id_of(name: str) -> str:
    """Return the clip that a file of an export is from, given its path in the folder."""
    return name.partition("/")[2].partition("-")[0].partition(".")[0]


def written_clip(path: str) -> str:
    """Return the clip of a video, caption, mask or cache that is named as an export names them; else ""."""
    written = _WRITTEN.fullmatch(path)
    stem = _STEM.fullmatch(written["stem"] if written else cached_stem(path))
    return stem["clip"] if stem else ""


class Owner:
    """A dataset that exports into a folder."""

    def __init__(self, dataset: Dataset) -> None:
        self._dataset, self._id, self._place = dataset, _hashed(dataset_id(dataset)), _hashed(dataset.storage.url())
        self._removed = removed_clips(dataset)

    def note_place(self) -> None:
        """Note in the dataset which place its stamps stand for."""
        with suppress(OSError):  # a read-only dataset can be exported
            self._dataset.storage.write(f"{_PLACES}/{self._place}", os.fsencode(self._dataset.storage.url()))

    def stamp(self, source_uri: str) -> dict[str, str]:
        """Return what the folder's record says about the origin of a file from this video."""
        return {"dataset": self._id, "place": self._place, "source": _hashed(source_uri)}

    def own(self, files: Files, source_uris: Collection[str]) -> set[str]:
        """Return the names of its files, and of any others that show a video which it has removed.

        Args:
            source_uris: the videos that it exports now.
        """
        by_dataset: dict[tuple[str, str], dict[str, Mapping[str, str]]] = defaultdict(dict)
        for name, file in files.items():
            file = with_dataset_id(file, self._id, lambda place: _hashed(place) == self._place)
            by_dataset[file["dataset"], file.get("place", "")][name] = file
        copies = [key for key in by_dataset if key[0] == self._id and self._is_copy(key[1], by_dataset.keys())]
        found = {name for name in files if clip_id_of(name) in self._removed}
        candidates = ((key, its) for (key, place), its in by_dataset.items() if (key, place) not in copies)
        return found.union(*(its for key, its in candidates if self._is_this(key, its, source_uris)))

    def delete_removed(self, out: Destination) -> None:
        """Delete what is left of removed videos, such as a caption that a person has changed."""
        for path in written_files(out.storage) if self._removed else ():
            if written_clip(path) in self._removed:
                out.remove(path)

    def is_of_another_copy(self, files: Files) -> bool:
        """Return whether all these files were exported by another copy of this dataset, which is still there."""
        exporters = {(file["dataset"], file.get("place", "")) for file in files.values()}
        return bool(exporters) and all(key == self._id and self._is_copy(place, exporters) for key, place in exporters)

    def _is_copy(self, place: str, exporters: Collection[tuple[str, str]]) -> bool:
        """Whether the dataset that has exported from there with this one's id is another. Else this one has moved."""
        if _hashed(place) in ("", self._place):
            return False
        if "/" not in place and not self._has_been_at(place):  # or it was read-only there, and noted nothing
            return any(key == self._id and self._has_been_at(_hashed(its_place)) for key, its_place in exporters)
        try:
            there = Dataset(place if "/" in place else os.fsdecode(self._dataset.storage.read(f"{_PLACES}/{place}")))
            if there.storage.exists(ID_FILE) and dataset_id(there) == self._id:
                return canonical_uri(there.storage) != canonical_uri(self._dataset.storage)
        except OSError, ValueError, ImportError:
            pass
        # An export takes over all its files at once.
        return any((key, _hashed(its_place)) == (self._id, self._place) for key, its_place in exporters)

    def _has_been_at(self, place: str) -> bool:
        return place == self._place or (bool(place) and self._dataset.storage.exists(f"{_PLACES}/{place}"))

    def _is_this(self, key: str, files: Files, source_uris: Collection[str]) -> bool:
        if _hashed(key) == self._id:
            return True
        if any("place" in file for file in files.values()):  # it may have been deleted and curated again
            here = {_hashed(file["source"]) for file in files.values() if _hashed(file.get("place", "")) == self._place}
            return not here.isdisjoint(map(_hashed, source_uris))
        return _is_gone(key) and self._has_any(set(map(clip_id_of, files)))

    def _has_any(self, clip_ids: set[str]) -> bool:
        return bool(
            clip_ids & self._removed
            or videos_of(Edits(self._dataset).refresh(), clip_ids)
            or former_ids_among(self._dataset, clip_ids)
        )


def _hashed(text: str) -> str:
    """Return a hash of a path or a URL. An id or a hash stays as it is."""
    return hashlib.sha256(os.fsencode(without_secrets(text))).hexdigest()[:16] if "/" in text else text


def _is_gone(place: str) -> bool:
    try:
        return not Storage(place).exists("job.yaml")
    except OSError, ValueError, ImportError:
        return False


def removed_clips(dataset: Dataset) -> set[str]:
    """Return the clip ids in `removed.jsonl`. A job reports a damaged line; an export goes by the others."""
    found: set[str] = set()
    with suppress(FileNotFoundError):
        for line in dataset.storage.read("removed.jsonl").splitlines():
            with suppress(ValueError, AttributeError, TypeError):
                found.update(json.loads(line).get("clip_ids", ()))
    return found
