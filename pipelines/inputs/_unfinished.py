"""Files that a downloader or a copy program is still writing, or has abandoned."""

import os
import re
from collections.abc import Collection

SUFFIX = (
    r"(?i)(\.("
    r"part|partial|part-Frag\d+"  # Firefox, yt-dlp, curl wrappers, Transmission, rclone, old Edge
    r"|crdownload|crswap|opdownload|download|downloading"  # Chromium, Opera, Safari
    r"|!qB|!ut|!bt|bc!|az!"  # BitTorrent clients
    r"|filepart|dtapart|fdmdownload|xltd|td|mega|incomplete|unfinished|tmp|temp"
    r")|_\.gstmp)+$"
)
"""What is appended to the final name. A regular expression that DuckDB reads too."""

_NAME = re.compile(
    SUFFIX + r"|\.temp\.\w+$"  # yt-dlp, while it joins streams
    r"|^\..+\.\w{2,4}\.[A-Za-z0-9]{6}$"  # rsync
    r"|\.\w{2,4}\.[0-9a-f]{8}$"  # the AWS CLI
    r"|^\.pending-\d+-"  # Android
    r"|^\.(azDownload|tmp|partial|fuse_hidden|nfs)[-0-9]"  # AzCopy, our own writers, files deleted while open
)
_CONTROL_FILES = (".aria2", ".st", ".lftp-pget-status", ".ytdl")
"""aria2, axel and lftp write under the final name, and keep one of these beside it until they are done."""
_ONE_STREAM = re.compile(r"(.+)\.f(?:\d+|(?:hls|dash|http)[\w-]*)(?:-\w+)?\.\w+")  # yt-dlp's, before joining


def has_unfinished_name(name: str) -> bool:
    return bool(_NAME.search(name))


def unfinished(folder: str, names: Collection[str]) -> set[str]:
    """Those of a folder's files that are not complete."""
    if folder.lower().endswith(".download") and "Info.plist" in names:  # Safari's bundle
        return set(names) - {"Info.plist"}
    found = set(filter(has_unfinished_name, names))
    controlled = (stem for stem, suffix in map(os.path.splitext, names) if suffix in _CONTROL_FILES)
    found.update(set(controlled).intersection(names))
    return found | _single_streams(names, found)


def _single_streams(names: Collection[str], partial: Collection[str]) -> set[str]:
    """`a.f137.mp4`, while another stream is being fetched or once the joined video is there."""
    streams = {name: found[1] for name in names if (found := _ONE_STREAM.fullmatch(name))}
    if not streams:
        return set()
    fetching = {found[1] for name in partial if (found := _ONE_STREAM.match(name))}
    fetching |= {name.rpartition(".temp.")[0] for name in partial}
    joined = {stem for stem, suffix in map(os.path.splitext, names) if suffix in (".mp4", ".mkv", ".webm")}
    return {name for name, stem in streams.items() if stem in fetching or stem in joined}
