"""Where systems keep deleted videos, and where NAS, photo and editing software keep previews of the user's videos.

Only names that a program gives are listed, and hidden folders that say what they hold.
A folder that a person has called `trash` or `previews` is searched.
"""

import re
from collections.abc import Callable

_DELETED = (
    r"\$RECYCLE\.BIN/|RECYCLER/S-1-|(?-i:RECYCLED)/|System Volume Information/",  # Windows
    r"\.[^./]*(trash|recycle|deleted)[^/]*/",  # the hidden folders of desktops, galleries and file managers
    r"\.local/share/Trash/|Network Trash Folder/",  # Linux desktops, macOS
    r"[#@]_?recycled?([ ._-]?bin)?/|Network Recycle Bin[^/]*/|trashbox/",  # Synology, QNAP, Buffalo and other NAS
    r"\.trashed-\d+-",  # Android
    r"\.stversions/|\.sync/Archive/|\.dropbox\.cache/|files_(trashbin|versions)/",  # sync clients, Nextcloud
    r"\.debris/|\.SynologyWorkingDirectory/|@synologydrive/",  # MEGA, Synology Drive
    r"[#~.]snapshots?/|@Recently-Snapshot/|@sharesnap/|\.zfs/snapshot/",  # snapshots keep what was deleted since
)
_PREVIEWS = (
    r"@eaDir/|SYNOPHOTO_FILM",  # Synology
    r"@__thumb/|@Transcode/|\.wdmc/",  # QNAP, WD
    r"\.[^./]*(thumb|preview)[^/]*/|\.cache/thumbnails/|\.AppleDouble/",
    r"[^/]+\.photoslibrary/(scopes/[^/]+/)?resources/|[^/]+\.lrdata/",  # Apple Photos, Lightroom
    r"[^/]+\.(photolibrary|aplibrary)/(Previews|Thumbnails)/",  # iPhoto, Aperture
    r"encoded-video/|\.photoprism/|Plex Versions/",  # Immich, PhotoPrism, Plex
    r"Adobe Premiere Pro (Video Previews|Preview Files)/|CacheClip/|ProxyMedia/",  # Premiere, Resolve
    r"[^/]+\.(fcpbundle|imovielibrary)/[^/]+/(Render Files|Transcoded Media|Analysis Files)/|__Trash/",  # Final Cut
    r"[^/]+\.(lrv|lrf)$|LRV_[\d_]+\.(insv|mp4)$|M4ROOT/SUB/",  # the small copies of GoPro, Insta360, DJI and Sony
)
PATTERN = rf"(?i)(^|/)({'|'.join((*_DELETED, *_PREVIEWS))})"
"""Found in the path of a deleted video or a preview. A regular expression that DuckDB reads too."""

_KINDS = {
    "deleted video": re.compile(rf"(?i)(^|/)({'|'.join(_DELETED)})"),
    "preview": re.compile(rf"(?i)(^|/)({'|'.join(_PREVIEWS)})"),
}
_ANY = re.compile(PATTERN)


def is_trash(path: str) -> bool:
    """Whether a path, relative to the input that found it, is that of a deleted file or a preview."""
    return bool(_ANY.search(path))


class Trash:
    """Counts the deleted videos and previews that one search leaves out."""

    def __init__(self) -> None:
        self._counts = dict.fromkeys(_KINDS, 0)
        self._examples: dict[str, str] = {}

    def add(self, path: str) -> None:
        """Count a path for which `is_trash` holds."""
        kind = next(kind for kind, pattern in _KINDS.items() if pattern.search(path))
        self._counts[kind] += 1
        self._examples[kind] = min(path, self._examples.get(kind, path))

    def report(self, place: str, say: Callable[[str], None]) -> None:
        for kind, example in sorted(self._examples.items()):
            number = self._counts[kind]
            what = f"{number} {kind}s, such as" if number > 1 else f"the {kind}"
            say(f"{place}: left out {what} {example}; to curate one anyway, name it as an input")
