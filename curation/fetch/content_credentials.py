"""What a video's C2PA manifest declares: how it was made, and whether models may be trained on it.

Signatures are not verified. An edit that breaks one makes a video no less generated, and withdraws no opt-out.
"""

import json
import os
import re
import struct
from collections.abc import Iterator
from typing import Any, BinaryIO, NamedTuple

NO_MANIFEST = "none"

_MANIFEST_UUID = bytes.fromhex("d8fec3d61b0e483c92975828877ec481")
_MOST_BOXES = 64  # a fragmented file has thousands, and its manifest comes before them
_OFFLINE = {
    "verify": {"verify_after_reading": False, "remote_manifest_fetch": False, "ocsp_fetch": False},
    "core": {"allowed_network_hosts": [], "decode_identity_assertions": False},
}
_TERM = re.compile(r"[A-Za-z]{1,64}")  # as in IPTC's vocabulary; other text of a file must not reach reports
_TRAINING_USES = ("ai_training", "ai_generative_training", "data_mining")
_REFUSALS = ("notAllowed", "constrained")  # a job cannot know whether it meets the constraints


class Declarations(NamedTuple):
    """What a file says of itself and of its ingredients.

    Attributes:
        source_type: its digital source types, separated by commas, or `none`, `unspecified` or `unreadable`.
        opt_outs: the uses that it refuses, such as `cawg.ai_training=notAllowed`.
    """

    source_type: str
    opt_outs: frozenset[str] = frozenset()


def read_declarations(path: str) -> Declarations:
    """Read the manifest that is embedded in an MP4 or MOV file. A bad file raises nothing."""
    if not _has_manifest(path):
        return Declarations(NO_MANIFEST)
    import c2pa  # a large native library, which few videos need

    with c2pa.Context.from_dict(_OFFLINE) as context:
        try:
            with open(path, "rb") as file, c2pa.Reader("video/mp4", file, context=context) as reader:
                objects = list(_objects_in(json.loads(reader.json())))
        except (c2pa.C2paError, OSError, ValueError, RecursionError):
            return Declarations("unreadable")
    types, opt_outs = set[str](), set[str]()
    for each in objects:
        types.update(_source_types(each))
        opt_outs.update(_opt_outs(each))
    return Declarations(", ".join(sorted(types)) or "unspecified", frozenset(opt_outs))


def _has_manifest(path: str) -> bool:
    if not os.path.isfile(path):  # opening a pipe would block
        return False
    try:
        with open(path, "rb") as file:
            return _MANIFEST_UUID in _box_uuids(file)
    except (OSError, ValueError, struct.error):  # the end of the file, or another container
        return False


def _box_uuids(file: BinaryIO) -> Iterator[bytes]:
    """Yield the type of each top-level `uuid` box."""
    for _ in range(_MOST_BOXES):
        start = file.tell()
        size, kind = struct.unpack(">I4s", file.read(8))
        if size == 1:
            (size,) = struct.unpack(">Q", file.read(8))
        if kind == b"uuid":
            yield file.read(len(_MANIFEST_UUID))
        if size < 8:
            return
        file.seek(start + size)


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
