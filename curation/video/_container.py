"""What libav knows of a container and PyAV does not pass on: programs, crop, projection and Dolby Vision.

They are read from the summary that `ffprobe` prints too, and from libav's complaints about what it does not support.
"""

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import av
from av.container import InputContainer

from curation.video.crop import Margins
from curation.video.opening import open_video

_LOG_LOCK = threading.Lock()  # the log's level is the whole process's
_WITH_PROJECTIONS = ("mov", "matroska")
# Tags are printed too, but indented further, or with a space before their colon.
_PROGRAM = re.compile(r"^  (?:Program \d+|No Program).*$", re.MULTILINE)
_STREAM = re.compile(r"^ {2,4}Stream #0:\d+", re.MULTILINE)
_SIDE_DATA = re.compile(r"^ {4,6}Side data:\n((?: {6}.*\n)*)", re.MULTILINE)
_CROP = re.compile(r"Frame cropping: (?P<left>\d+)/(?P<right>\d+)/(?P<top>\d+)/(?P<bottom>\d+)", re.IGNORECASE)
_PROJECTION = re.compile(r"Spherical(?: Mapping)?: ([a-z ]+)", re.IGNORECASE)
_UNSUPPORTED_PROJECTION = re.compile(r"Unknown projection type|Unknown spherical metadata type|cubemap layout")
_DOLBY_VISION = re.compile(r"DOVI configuration record:.* profile: (\d+),.* compatibility id: (\d+)")


@dataclass(frozen=True)
class Stated:
    """What a container states about one of its video streams.

    Attributes:
        projection: libav's name for it; `mesh or other` for one that libav does not support.
        dolby_vision: the profile, and the number of the standard that its base layer is compatible with (0 for none).
    """

    crop: Margins | None = None
    projection: str | None = None
    dolby_vision: tuple[int, int] | None = None


def stated_about(path: str, container: InputContainer, stream_index: int) -> Stated:
    """`container` is the open file at `path`."""
    summary = _summary(container)
    sections = dict(zip(_stream_indices(summary), _STREAM.split(summary)[1:], strict=True))
    side_data = "".join(_SIDE_DATA.findall(sections.get(stream_index, "")))
    crop, projection, dolby = (each.search(side_data) for each in (_CROP, _PROJECTION, _DOLBY_VISION))
    return Stated(
        crop=Margins(**{side: int(px) for side, px in crop.groupdict().items()}) if crop else None,
        projection=projection[1].strip() if projection else _unsupported_projection(path, container),
        dolby_vision=(int(dolby[1]), int(dolby[2])) if dolby else None,
    )


def other_programs(container: InputContainer, stream_index: int) -> set[int]:
    """The streams of a transport stream that belong only to other programs than this stream does."""
    if container.format.name != "mpegts":
        return set()
    summary = _summary(container)
    programs = [set(_stream_indices(each)) for each in _PROGRAM.split(summary.partition("\n  No Program\n")[0])]
    own = set[int]().union(*(each for each in programs if stream_index in each))
    return set[int]().union(*programs) - own if own else set()


def _stream_indices(summary: str) -> list[int]:
    return [int(each.rpartition(":")[2]) for each in _STREAM.findall(summary)]


def _unsupported_projection(path: str, container: InputContainer) -> str | None:
    if container.format.name.split(",")[0] not in _WITH_PROJECTIONS:
        return None
    with _logging(), av.logging.Capture() as logs:
        open_video(path, known=True)[0].close()
    return "mesh or other" if any(_UNSUPPORTED_PROJECTION.search(message) for *_, message in logs) else None


def _summary(container: InputContainer) -> str:
    with _logging():
        return str(container.dumps_format())  # type: ignore[attr-defined]  # PyAV's stubs lack it


@contextmanager
def _logging() -> Iterator[None]:
    """PyAV discards libav's messages unless it is told otherwise, and leaves out those that repeat."""
    with _LOG_LOCK:
        level, skips = av.logging.get_level(), av.logging.get_skip_repeated()
        av.logging.set_level(av.logging.INFO)
        av.logging.set_skip_repeated(False)
        try:
            yield
        finally:
            av.logging.set_level(level)
            av.logging.set_skip_repeated(skips)
