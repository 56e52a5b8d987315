"""Samples that must not be trained on: those of held-out videos, second copies of a clip, and stale latents.

Finding them needs the index of every shard, so they are not looked for in a single export, which has none.
"""

import hashlib
import json
import zlib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from curation.clips.mask import MASK
from curation.dataset.video_identity import draws_of
from curation.stored_records import parse_record
from model.data.input_storage import InputStorage
from model.data.origins import datasets_behind
from model.data.selection import Selection
from model.data.shards import folder_of, member_of, video_in
from model.data.table import SampleTable

CLIP_DIGEST = "latents_clip"
"""The key in the json of latents that has the `clip_digest` of their clip."""
_HASHED_WORDS = 8  # of 8 bytes; longer keys that begin alike are only compared in full more often
_MULTIPLIERS = np.random.Philox(0).random_raw(_HASHED_WORDS) | np.uint64(1)


class _Copy(NamedTuple):
    """A sample whose key is there more than once. The least of a clip's copies is the one that stays."""

    set_size: int
    set_number: int
    is_encoded_later: bool
    sample: int
    folder: str


def videos_of(url: str, index: pa.Table) -> list[str]:
    """The source video of each row of a shard's index. A sample that names none is a video of its own."""
    videos: list[str] = index["video"].to_pylist()
    if all(videos):
        return videos
    for place, row in enumerate(index.to_pylist()):
        if row["video"] is None and row["json_offset"] is not None:  # earlier releases did not index it
            videos[place] = video_in(json.loads(member_of(url, row, "json")))
        videos[place] = videos[place] or f"{row['key']}/{row['media_size']}/{row['media_crc32']}"
    return videos


def video_of(table: SampleTable, sample: int) -> str:
    """The source video of one sample."""
    shard = table.shard_of(sample)
    return videos_of(table.urls[shard], table.index(shard).slice(sample - table.starts[shard], 1))[0]


def of_held_out_videos(table: SampleTable, held_out: Sequence[str]) -> np.ndarray:
    """The samples of a table whose video has a clip in the shards `held_out`, ascending."""
    splits = {folder_of(url) for url in held_out}
    shards = [number for number, url in enumerate(table.urls) if splits - {_own_split(url)}]
    found = [np.zeros(0, np.int64)]
    if shards:
        other = SampleTable.of(held_out)
        indexes = zip(other.urls, other.indexes(range(len(other.urls))), strict=True)
        videos = {video for url, index in indexes for video in videos_of(url, index)}
        for shard, index in zip(shards, table.indexes(shards), strict=True):
            is_held_out = [video in videos for video in videos_of(table.urls[shard], index)]
            found.append(table.starts[shard] + np.flatnonzero(is_held_out))
    return np.concatenate(found)


def on_validation_side(table: SampleTable, held_out: Sequence[str]) -> np.ndarray:
    """The samples whose video a split of their own dataset assigns to validation, ascending.

    This includes videos of which the split's decision keeps no clip, such as the worse copy of a held-out one.
    """
    splits = {folder: fraction for folder in set(map(folder_of, held_out)) if (fraction := _fraction_of(folder))}
    fractions: dict[str, float] = {}
    for folder in set(map(folder_of, table.urls)) if splits else ():
        own = {folder, _own_split(f"{folder}/")}
        datasets = datasets_behind(folder)
        others = [each for split, each in splits.items() if split not in own and datasets & datasets_behind(split)]
        fractions[folder] = max(others, default=0.0)
    shards = [number for number, url in enumerate(table.urls) if fractions.get(folder_of(url))]
    found = [np.zeros(0, np.int64)]
    for shard, index in zip(shards, table.indexes(shards), strict=True):
        url = table.urls[shard]
        draws = draws_of(pa.array(videos_of(url, index), pa.string()))
        found.append(table.starts[shard] + np.flatnonzero(draws < fractions[folder_of(url)]))
    return np.concatenate(found)


def _fraction_of(folder: str) -> float:
    """The fraction of videos that an exported split holds out; 0 for other folders and for earlier exports."""
    storage = InputStorage(folder)
    try:
        index = parse_record(dict, storage.read("index.json"), storage.url("index.json"))
        return float(index["validation_fraction"])
    except FileNotFoundError, KeyError, TypeError, ValueError:
        return 0.0


def _own_split(url: str) -> str:
    return f"{folder_of(url).removesuffix('/train')}/validation"


def second_copies(sets: Sequence[Selection]) -> list[np.ndarray]:
    """For each set, its samples whose clip is also in another set or folder.

    A clip stays in the smallest set that has it, so that a set of the best clips can be mixed into all. Within a set,
    its latents are preferred.
    """
    found: list[list[int]] = [[] for _ in sets]
    for first, *others in _copies(sets):
        for other in others:
            if (other.set_number, other.folder) != (first.set_number, first.folder):
                found[other.set_number].append(other.sample)
    return [np.array(sorted(samples), np.int64) for samples in found]


def stale_latents(sets: Sequence[Selection]) -> list[np.ndarray]:
    """For each set, its latents whose clip is there too, unless they record that they were made from it as it is."""

    def located(copy: _Copy) -> tuple[str, dict[str, Any]]:
        table = sets[copy.set_number].table
        return table.urls[table.shard_of(copy.sample)], table.row(copy.sample)

    found: list[list[int]] = [[] for _ in sets]
    for copies in _copies(sets) if any(each.table.shards_of_latents() for each in sets) else ():
        clips = {clip_digest(*located(copy)) for copy in copies if copy.is_encoded_later}
        for latents in (copy for copy in copies if clips and not copy.is_encoded_later):
            if _json_of(*located(latents)).get(CLIP_DIGEST) not in clips:
                found[latents.set_number].append(latents.sample)
    return [np.array(sorted(samples), np.int64) for samples in found]


def lost_and_changed(latents: SampleTable, clips: SampleTable) -> tuple[int, int]:
    """Count the latents whose clip is not among these, and those whose clip has changed. Raises ShardError."""
    numbers = {key: number for number, key in enumerate(clips.table["key"].to_pylist())}
    lost = changed = 0
    for url, index in zip(latents.urls, latents.indexes(range(len(latents.urls))), strict=True):
        for row in index.to_pylist():
            if (number := numbers.get(row["key"])) is None:
                lost += 1
            elif made_from := _json_of(url, row).get(CLIP_DIGEST):
                changed += made_from != clip_digest(clips.urls[clips.shard_of(number)], clips.row(number))
    return lost, changed


def clip_digest(url: str, row: dict[str, Any]) -> str:
    """A hash of what a correction changes in a sample: its media, its mask and its caption. Raises ShardError."""
    crc32 = zlib.crc32(member_of(url, row, "media")) if row["media_crc32"] is None else row["media_crc32"]
    caption = b"" if row["txt_offset"] is None else member_of(url, row, "txt")
    delivered = json.dumps([row["media_size"], crc32, _json_of(url, row).get(MASK)])
    return hashlib.sha256(delivered.encode() + caption).hexdigest()[:16]


def _json_of(url: str, row: dict[str, Any]) -> dict[str, Any]:
    return {} if row["json_offset"] is None else dict(json.loads(member_of(url, row, "json")))


def _copies(sets: Sequence[Selection]) -> list[list[_Copy]]:
    """The samples of each clip that is there more than once, sorted."""
    copies: dict[tuple[str, str], list[_Copy]] = defaultdict(list)
    if len(sets) > 1 or len(set(map(folder_of, sets[0].table.urls))) > 1:
        for number, sample in _with_repeated_keys(sets):
            table = sets[number].table
            row, url = table.row(sample), table.urls[table.shard_of(sample)]
            copy = _Copy(len(sets[number]), number, row["media"] != "latents", sample, folder_of(url))
            copies[video_of(table, sample), str(row["key"])].append(copy)
    return [sorted(each) for each in copies.values()]


def _with_repeated_keys(sets: Sequence[Selection]) -> Iterator[tuple[int, int]]:
    """The number of the set and of the sample. Only a hash of each key is held."""
    samples = [each.samples for each in sets]
    hashes = [_key_hashes(each.table)[usable] for each, usable in zip(sets, samples, strict=True)]
    values, counts = np.unique(np.concatenate(hashes), return_counts=True)
    for number, (usable, own) in enumerate(zip(samples, hashes, strict=True)):
        for sample in usable[np.isin(own, values[counts > 1])].tolist():
            yield number, sample


def _key_hashes(table: SampleTable) -> np.ndarray:
    found = []
    for index in table.indexes(range(len(table.urls))):
        keys = np.array(index["key"].cast(pa.binary()).to_pylist(), f"S{8 * _HASHED_WORDS}")
        found.append(keys.view("<u8").reshape(-1, _HASHED_WORDS) @ _MULTIPLIERS)
    return np.concatenate(found)
