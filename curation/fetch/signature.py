"""Whether a file is a film, by its first bytes: quick, and harmless where the file is none.

What is in the film, and whether it can be read, is for `curation.video.probe` to say.
"""

import re

_SUFFIXES = (
    "3g2 3gp asf avi divx dv f4v flv m1v m2p m2t m2ts m2v m4v mk3d mkv mov mp4 mpeg mpg mts mxf ogm ogv qt rm rmvb tod "
    "tp trp ts vob vro webm wmv wtv 264 265 h264 h265 hevc"
)
VIDEO_SUFFIXES = frozenset(_SUFFIXES.split())
"""Of films by their name alone, so that one that is broken is a row that says so. Other files are looked into, except
on servers, where that would take too long."""
HEAD_BYTES = 4096
MP4_BOXES = (b"ftyp", b"moov", b"mdat", b"wide", b"skip", b"free", b"pnot")
_NOT_FILMS = (b"heic", b"heix", b"mif1", b"msf1", b"avif", b"avis", b"crx ", b"M4A ", b"M4B ", b"M4P ")
"""Brands of photographs and of sound, which are kept in MP4's boxes too."""
_STARTS = (
    b"\x1aE\xdf\xa3",  # Matroska, WebM
    b"FLV\x01",
    b"\x00\x00\x01\xba",  # MPEG programme stream: VOB, MOD, MPG
    b"\x00\x00\x01\xb3",  # MPEG video alone
    b"\x06\x0e+4\x02\x05\x01\x01",  # MXF
    b"\x1f\x07\x00",  # DV
    b".RMF",
    b"nut/multimedia container",
    b"\xb7\xd8\x00 7I\xdaI\xa6N\x07\xe9^\xad\x8d",  # WTV
    b"YUV4MPEG2",
)
_ASF, _ASF_VIDEO = b"0&\xb2u\x8ef\xcf\x11", b"\xc0\xef\x19\xbcM[\xcf\x11\xa8\xfd\x00\x80_\\D+"
_OGG_VIDEO = (b"\x80theora", b"BBCD\x00", b"\x01video\x00")
_RAW_STREAM = re.compile(rb"\0{2,3}\x01(?:[\x27\x47\x67]|\x09[\x10\x30\xf0]|[\x40\x46]\x01)")
"""A start code, and the first parameter set or an access unit delimiter of H.264 or HEVC."""
_PACKETS = ((0, 188), (4, 192), (0, 204))  # offset and size of MPEG transport packets: broadcast, camcorders, with FEC


def is_film(head: bytes) -> bool:
    """Whether a file that begins with these bytes, `HEAD_BYTES` if it has so many, is of a kind that holds films."""
    if head[4:8] in MP4_BOXES:
        return head[4:8] != b"ftyp" or head[8:12] not in _NOT_FILMS
    if head.startswith(b"RIFF"):
        return head[8:12] == b"AVI "
    if head.startswith(_ASF):
        return _ASF_VIDEO in head
    if head.startswith(b"OggS"):
        return any(mark in head for mark in _OGG_VIDEO)
    if is_raw_stream(head):
        return True
    return head.startswith(_STARTS) or any(
        len(head) > start + 4 * size and all(head[start + k * size] == 0x47 for k in range(5))
        for start, size in _PACKETS
    )


def is_raw_stream(head: bytes) -> bool:
    """Whether a file that begins so is H.264 or HEVC without a container, as small cameras write it."""
    return bool(_RAW_STREAM.match(head))


def is_animated_webp(head: bytes) -> bool:
    """Whether a file that begins so is a WebP with the flag for animation."""
    return head.startswith(b"RIFF") and head[8:16] == b"WEBPVP8X" and len(head) > 20 and bool(head[20] & 2)
