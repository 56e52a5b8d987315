"""What the trainers cache in an export's folder when they follow its configuration: latents, frames and captions.

    cache/BUCKET/STEM_*                  musubi-tuner
    BUCKET/STEM*.npz, .safetensors       the same without `cache_directory`, and its relatives
    .precomputed/*/BUCKET/STEM.pt        LTX
    BUCKET/_*_cache/STEM_*               ai-toolkit
    cache/**/SHA256(STEM).pt             SimpleTuner, with cache/text/ and BUCKET/aspect_ratio_bucket_*.json
    BUCKET/cache/                        diffusion-pipe, which packs many clips into one file

A trainer encodes again what is missing. Paths are relative to the folder.
"""

import hashlib
import posixpath
import re
from collections.abc import Collection, Iterable, Sequence

from curation.storage.storage import Storage

BUCKET = r"(?:clips|\d+x\d+x\d+)"
_WRITTEN_FOLDER = re.compile(rf"{BUCKET}(-masks)?|cache|\.precomputed")
_NAMED = re.compile(rf"(?:cache|\.precomputed|{BUCKET}/_\w+_cache)/(?:.*/)?(?P<stem>[^/_.]+)[^/]*")
_BESIDE = re.compile(rf"{BUCKET}/(?P<stem>[^/_.]+)[^/]*\.(?:npz|safetensors)")
_HASHED = re.compile(r"cache/(?!text/).*/(?P<hash>[0-9a-f]{64})\.[^/]*")
_LISTING = re.compile(rf"{BUCKET}/aspect_ratio_bucket_[^/]*\.json")
_LATENTS = re.compile(r".*(?:/(?:\w*latents|_latent_cache)/.*|_\d+x\d+(?:_[^/_]+)?\.(?:npz|safetensors))")
_PACKED = re.compile(rf"(?P<bucket>{BUCKET})/cache/.*")


def written_files(folder: Storage) -> list[str]:
    """Return all files in the folders of clips, masks and caches, also where these are links to another disk."""
    folders = filter(_WRITTEN_FOLDER.fullmatch, folder.names(""))
    return sorted(path for name in folders for path in folder.files_below(name))


def cached_stem(path: str) -> str:
    """Return the stem of the video that a cached file is named after, or "" for any other file."""
    match = _NAMED.fullmatch(path) or _BESIDE.fullmatch(path)
    return match["stem"] if match else ""


def is_latents(path: str) -> bool:
    """Return whether a cached file is known to hold only frames or audio, so that it fits any caption."""
    return bool(_LATENTS.fullmatch(path))


def unnamed_caches(trainer: str, paths: Sequence[str], leaving: Collection[str]) -> list[str]:
    """Return the cached files that may hold the `leaving` videos, or ones that left earlier, under other names.

    Args:
        paths: the `written_files`.
        leaving: the paths of the videos without their suffix.
    """
    samples = (path for path in paths if path.count("/") == 1 and not path.endswith((".txt", ".json")))
    staying = {posixpath.splitext(path)[0] for path in samples}.difference(leaving)  # also a person's own
    if trainer == "diffusion-pipe":
        unchanged = _buckets(staying) - _buckets(leaving)
        return [path for path in paths if (match := _PACKED.fullmatch(path)) and match["bucket"] not in unchanged]
    if trainer != "simpletuner":
        return []
    hashes = {hashlib.sha256(posixpath.basename(name).encode()).hexdigest() for name in staying}
    latents = [path for path in paths if (match := _HASHED.fullmatch(path)) and match["hash"] not in hashes]
    if not (latents or leaving):
        return []
    return [*(path for path in paths if path.startswith("cache/text/")), *listings(paths), *latents]


def listings(paths: Iterable[str]) -> list[str]:
    """Return the files in which SimpleTuner remembers which videos a bucket has."""
    return list(filter(_LISTING.fullmatch, paths))


def packed_indexes(paths: Iterable[str]) -> list[str]:
    """Return the tables in which diffusion-pipe lists the videos that it has cached."""
    return [path for path in paths if _PACKED.fullmatch(path) and "/metadata/" in path]


def _buckets(names: Iterable[str]) -> set[str]:
    return {name.partition("/")[0] for name in names}
