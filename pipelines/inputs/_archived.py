"""The videos inside zip, tar and Parquet files, found from their headers."""

import posixpath
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from itertools import groupby, islice

from curation.errors import CannotDecode
from curation.fetch.archives import Archive, Stored
from curation.fetch.input_policy import Forbidden
from curation.fetch.location import local_path
from curation.fetch.member import Member, member_of
from curation.fetch.signature import HEAD_BYTES, is_animated_webp
from curation.plural import plural
from pipelines.inputs import _sidecars
from pipelines.inputs._metadata import Metadata, may_be_metadata
from pipelines.inputs._not_footage import Trash, is_trash
from pipelines.inputs._tree import InArchive
from pipelines.inputs.folder import Others, _has_videos_name
from pipelines.inputs.found import Found, Reading, version_of

_THREADS = 8
_SIDECARS_BYTES = 1 << 30  # of one archive, which are held until its last video is known


@dataclass
class Listing:
    """What was read of a zip or tar, up to the `error`, if there was one."""

    asked: Member
    files: dict[str, Stored] = field(default_factory=dict)
    sidecars: dict[str, bytes | str] = field(default_factory=dict)
    animated: set[str] = field(default_factory=set)  # the WebP files that are videos
    remarks: list[str] = field(default_factory=list)
    error: str | None = None
    version: int | None = None

    def matches(self, name: str) -> bool:
        """Whether the input asks for a member: by its name, its folder, or a glob."""
        pattern = self.asked.name.strip("/").removeprefix("./")
        name = name.lstrip("/").removeprefix("./")
        if not pattern or name == pattern or name.startswith(f"{pattern}/"):
            return True
        return self.asked.name not in self.files and fnmatchcase(name, pattern.replace("**/", "*"))

    def videos(self, reading: Reading, listed: bool = False) -> Iterator[Found]:
        """An archive that could not be read to its end is a source too, whose row says why.

        `listed`: a list picks from these videos and describes them, so none is left out and only sidecars count.
        """
        others, trash, used = Others(), Trash(), set[str]()
        top, tree = self.asked.archive, InArchive(self.asked.archive, self.sidecars)
        metadata, spellings = Metadata(reading, tree), _sidecars.other_spellings(self.files)
        for name, stored in self.files.items():
            if not (
                self.matches(name) and (_has_videos_name(name) or name in self.animated or name == self.asked.name)
            ):
                continue
            used.add(name)
            if not listed and is_trash(name) and not is_trash(f"{self.asked.name}/") and name != self.asked.name:
                trash.add(name)
                continue
            files = self._sidecars_of(name, spellings)
            used.update(files)
            apart = metadata.files_apart(tree.path(name), top)
            sidecar = _sidecars.values_of(apart | {tree.path(each): files[each] for each in files}, reading, tree)
            place = None if stored.offset is None else {"offset": stored.offset, "size": stored.size}
            source = Found(self.asked._replace(name=name).uri, stored.size, version=self.version).having(place=place)
            if listed:
                yield source.having(sidecar=sidecar)
            elif described := metadata.described(source, tree.path(name), top, sidecar):
                yield described
        for name in self.files:
            if name not in used and self.matches(name) and not metadata.has_used(tree.path(name)):
                others.add(name)
        trash.report(top, reading.say)
        for remark in [*self.remarks, *[f"left out {others}"] * bool(others)]:
            reading.say(f"{self.asked.archive}: {remark}")
        if self.error:
            yield Found(self.asked._replace(name="*").uri)

    def _sidecars_of(self, video: str, spellings: dict[str, str]) -> dict[str, bytes | str]:
        folder, name = posixpath.split(video)
        keys = [video]
        if self.asked.kind == "tar":  # a WebDataset sample's key ends at the first dot
            keys.append(posixpath.join(folder, name.partition(".")[0]))
        for key in keys:
            names = (spellings.get(each, each) for each in _sidecars.names_beside(key))
            if found := {each: self.sidecars[each] for each in names if each in self.sidecars}:
                return found
        return {}


def listings(archives: Iterable[Member], reading: Reading) -> Iterator[Listing]:
    """A few at a time: a remote tar takes a request for each member."""
    left = iter(archives)
    with ThreadPoolExecutor(_THREADS) as pool:
        while some := list(islice(left, _THREADS)):
            yield from (pool.map if len(some) > 1 else map)(_listing, some, [reading] * len(some))


def _listing(asked: Member, reading: Reading) -> Listing:
    found, held, repeated = Listing(asked), 0, 0
    try:
        reading.check(asked.archive)
        found.version = version_of(asked.archive)
        with closing(Archive(asked.kind, asked.archive)) as archive:
            for member in archive.members():
                repeated += member.name in found.files
                found.files[member.name] = member
                if member.name.lower().endswith(".webp") and is_animated_webp(archive.read(member, HEAD_BYTES)):
                    found.animated.add(member.name)
                if reading.options.sidecars and _may_describe(member.name):
                    found.sidecars[member.name] = data = _sidecar(archive, member)
                    if (held := held + len(data)) > _SIDECARS_BYTES:
                        said = f"its sidecars exceed the limit of {_SIDECARS_BYTES >> 30} GiB; set input.sidecars=false"
                        raise CannotDecode("too_large", f"{asked.archive}: {said}")
            found.remarks += [f"left out {archive.skipped} links or special files"] * bool(archive.skipped)
            found.remarks += [
                f"{plural(repeated, 'member is', 'members are')} replaced by later ones of the same name"
            ] * bool(repeated)
    except (CannotDecode, Forbidden) as error:
        found.error = str(error)
        found.remarks.append(found.error.removeprefix(f"{asked.archive}: "))
    return found


def _may_describe(name: str) -> bool:
    """LeRobot's `data/` holds the robot's states, which say nothing about the videos."""
    return name.lower().endswith(_sidecars.SUFFIXES) or (may_be_metadata(name) and "/data/chunk-" not in f"/{name}")


def _sidecar(archive: Archive, member: Stored) -> bytes | str:
    if member.size > _sidecars.SIDECAR_BYTES:
        return f"it is larger than the limit of {_sidecars.SIDECAR_BYTES >> 20} MiB"
    try:
        return archive.read(member)
    except CannotDecode as error:
        return str(error)


def member_ids(uris: Iterable[str]) -> dict[str, str]:
    """`source_id` by uri, of the members of local archives. Remote ones are compared when a worker has read them."""
    found: dict[str, str] = {}
    asked = sorted((each.kind, each.archive, each.name) for each in filter(None, map(member_of, uris)))
    for (kind, uri), same in groupby(asked, lambda each: each[:2]):
        if kind not in ("frames", "segments") and local_path(uri) is not None:
            with suppress(CannotDecode, Forbidden), closing(Archive(kind, uri)) as archive:
                for *_, name in same:
                    found[Member(kind, name, uri).uri] = archive.content_id(name)
    return found
