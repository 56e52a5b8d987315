"""What a video's C2PA manifest declares: how it was made, and whether models may be trained on it.

Signatures are not verified. An edit that breaks one makes a video no less generated, and withdraws no opt-out.
"""

import json
import os
import re
import struct
from collections.abc import Iterator
from typing import Any, BinaryIO, NamedTuple

from curation.fetch.signature import MP4_BOXES

SOURCE_TYPE = "c2pa_source_type"
"""The column of clips that has `Declarations.source_type`."""
NO_MANIFEST = "none"
UNKNOWN = "unknown"
"""The source type of a file that could not be examined."""

_UNREADABLE = "unreadable"
_WITHOUT_TYPE = (_UNREADABLE, "unspecified", UNKNOWN, NO_MANIFEST)  # of two, the first counts
_MP4 = "video/mp4"
_HEAD_BYTES = 12
_MANIFEST_UUID = bytes.fromhex("d8fec3d61b0e483c92975828877ec481")
_XMP_UUID = bytes.fromhex("be7acfcb97a942e89c71999491e3afac")
_NOTE_UUID = bytes.fromhex("6f0c1d52a3e84b7f9d41c11b3111dec1")  # Clipmill's own
_MOST_BOXES = 500_000  # a fragmented file has a few for every second
_MOST_BOX_BYTES = 1 << 20
_OFFLINE = {
    "verify": {"verify_after_reading": False, "remote_manifest_fetch": False, "ocsp_fetch": False},
    "core": {"allowed_network_hosts": [], "decode_identity_assertions": False},
}
_TERM = re.compile(r"[A-Za-z]{1,64}")  # as in IPTC's vocabulary; other text of a file must not reach reports
_DIRECTIVE = re.compile(r"[\w.=-]{1,64}", re.ASCII)
_TRAINING_USES = ("ai_training", "ai_generative_training", "data_mining")
_REFUSALS = ("notAllowed", "constrained")  # a job cannot know whether it meets the constraints


class Declarations(NamedTuple):
    """What a file says of itself and of its ingredients.

    Attributes:
        source_type: its digital source types, separated by commas, or `none`, `unknown`, `unspecified` or `unreadable`.
        opt_outs: the uses that it refuses, such as `cawg.ai_training=notAllowed`.
    """

    source_type: str
    opt_outs: frozenset[str] = frozenset()


def read_declarations(path: str) -> Declarations:
    """Read the manifest that is embedded in a video, or what an export has noted of it. A bad file raises nothing."""
    if not os.path.isfile(path):  # opening a pipe would block
        return Declarations(UNKNOWN)
    try:
        with open(path, "rb") as file:
            media_type = _media_type(file.read(_HEAD_BYTES))
            file.seek(0)
            if media_type == _MP4:
                return _read_mp4(file)
            return _read_manifest(file, media_type) if media_type else Declarations(UNKNOWN)
    except OSError:
        return Declarations(UNKNOWN)


def combined_types(*source_types: str | None) -> str:
    """Return the source type of a video from those of its file, and of the videos that it was made from."""
    terms = set[str]()
    for source_type in filter(None, source_types):
        terms.update(filter(_TERM.fullmatch, source_type.split(", ")))
    if declared := terms.difference(_WITHOUT_TYPE):
        return ", ".join(sorted(declared))
    return next((term for term in _WITHOUT_TYPE if term in terms), UNKNOWN)


def with_declarations(mp4: bytes, source_type: str | None, opt_outs: str | None) -> bytes:
    """Return a clip with a last box that says what its video has declared. Players skip that box.

    A clip without one reads as `NO_MANIFEST`, so a video that could not be examined gets one too.
    """
    if source_type in (None, NO_MANIFEST) and not isinstance(opt_outs, str):
        return mp4
    note = json.dumps({"source_type": source_type or UNKNOWN, "opt_outs": str(opt_outs or "")}).encode()
    content = b"uuid" + _NOTE_UUID + note
    return mp4 + struct.pack(">I", 4 + len(content)) + content


def _media_type(head: bytes) -> str | None:
    """Return the type of a container of video whose manifest the library reads."""
    if head[4:8] in MP4_BOXES:
        return _MP4
    if head.startswith(b"RIFF"):
        return {b"AVI ": "video/avi", b"WEBP": "image/webp"}.get(head[8:12])
    return {b"GIF8": "image/gif", b"\x89PNG": "image/png"}.get(head[:4])


def _read_mp4(file: BinaryIO) -> Declarations:
    """Look through the boxes first, because few files have a manifest."""
    found = Declarations(NO_MANIFEST)
    try:
        for uuid, size in _uuid_boxes(file):
            if uuid == _MANIFEST_UUID:
                file.seek(0)
                return _read_manifest(file, _MP4, is_certain=True)
            if uuid == _NOTE_UUID:
                return _read_note(file.read(min(size, _MOST_BOX_BYTES)))
            if uuid == _XMP_UUID and b"dcterms:provenance" in file.read(min(size, _MOST_BOX_BYTES)):
                found = Declarations(UNKNOWN)  # its manifest is on a server
    except ValueError:
        return Declarations(UNKNOWN)
    return found


def _uuid_boxes(file: BinaryIO) -> Iterator[tuple[bytes, int]]:
    """Yield the type and size of each top-level `uuid` box, with the file at its content. Raises ValueError."""
    start, end = 0, file.seek(0, os.SEEK_END)
    for _ in range(_MOST_BOXES):
        if start == end:
            return
        file.seek(start)
        size, kind = int.from_bytes(file.read(4)), file.read(4)
        if size == 1:
            size = int.from_bytes(file.read(8))
        size = size or end - start  # the last box need not state its size
        if kind == b"uuid":
            uuid = file.read(len(_MANIFEST_UUID))
            yield uuid, max(0, start + size - file.tell())
        start += size
        if size < 8 or start > end:
            break
    raise ValueError("the file is damaged, or has too many boxes")


def _read_note(data: bytes) -> Declarations:
    try:
        note = json.loads(data)
        opt_outs = filter(_DIRECTIVE.fullmatch, note["opt_outs"].split(", "))
        return Declarations(combined_types(note["source_type"]), frozenset(opt_outs))
    except ValueError, KeyError, TypeError, AttributeError, RecursionError:
        return Declarations(_UNREADABLE)


def _read_manifest(file: BinaryIO, media_type: str, *, is_certain: bool = False) -> Declarations:
    """Ask the library. Unless it `is_certain` that there is a manifest, a failure may lie with the container."""
    import c2pa  # a large native library, which few videos need

    with c2pa.Context.from_dict(_OFFLINE) as context:
        try:
            with c2pa.Reader(media_type, file, context=context) as reader:
                objects = list(_objects_in(json.loads(reader.json())))
        except c2pa.C2paError.ManifestNotFound:
            return Declarations(_UNREADABLE if is_certain else NO_MANIFEST)
        except c2pa.C2paError, OSError, ValueError, RecursionError:
            return Declarations(_UNREADABLE if is_certain else UNKNOWN)
    types, opt_outs = set[str](), set[str]()
    for each in objects:
        types.update(_source_types(each))
        opt_outs.update(_opt_outs(each))
    return Declarations(", ".join(sorted(types)) or "unspecified", frozenset(opt_outs))


def _objects_in(value: Any) -> Iterator[dict[str, Any]]:
    """Yield all objects of a JSON value. Actions, their templates, metadata and ingredients can each name a type."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from _objects_in(item)


def _source_types(fields: dict[str, Any]) -> Iterator[str]:
    for key, value in fields.items():
        if isinstance(value, str) and key.replace("_", "").lower().endswith("digitalsourcetype"):
            term = value.rpartition("/")[2]
            if _TERM.fullmatch(term):
                yield term


def _opt_outs(fields: dict[str, Any]) -> Iterator[str]:
    for key, value in fields.items():
        namespace, _, use = key.partition(".")
        is_training = namespace in ("cawg", "c2pa") and use in _TRAINING_USES  # C2PA 2 handed them over to CAWG
        if is_training and isinstance(value, dict) and value.get("use") in _REFUSALS:
            yield f"{key}={value['use']}"
