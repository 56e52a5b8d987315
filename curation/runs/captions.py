"""The encoded captions of a run, whose folder is `storage`. All functions raise OSError.

Each is a file `captions/CLIP-DIGEST.safetensors`. CLIP is a hash of its clip's key, so a takedown can find it.
DIGEST stands for the text and the encoder. The trainer encodes a caption again when its file is missing.
"""

import hashlib
import re
from collections.abc import Collection

from curation.dataset.storage import Storage

CAPTIONS = "captions"
_NAME = re.compile(r"(?P<clip>[0-9a-f]+)-(?P<digest>[0-9a-f]+)\.safetensors")


def caption_file(clip: str, digest: str) -> str:
    """Return the name of an encoded caption. `clip` is the clip's key, or empty for a prompt."""
    return f"{CAPTIONS}/{_hash(clip)}-{digest}.safetensors"


def caption_files(storage: Storage) -> dict[str, str]:
    """Return the name of each encoded caption, by its digest."""
    matches = filter(None, map(_NAME.fullmatch, storage.names(CAPTIONS)))
    return {match["digest"]: f"{CAPTIONS}/{match[0]}" for match in matches}


def caption_files_of(storage: Storage, clip_ids: Collection[str]) -> list[str]:
    """Return the names of the encoded captions of these clips."""
    wanted = set(map(_hash, clip_ids))
    matches = filter(None, map(_NAME.fullmatch, storage.names(CAPTIONS)))
    return sorted(f"{CAPTIONS}/{match[0]}" for match in matches if match["clip"] in wanted)


def _hash(clip: str) -> str:
    """A key may be long, or name folders of its shard."""
    return hashlib.sha256(clip.encode(errors="surrogateescape")).hexdigest()[:16]
