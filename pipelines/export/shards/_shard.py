"""One shard and its index: written unless it is there. Runs as a Ray task where the export has a cluster."""

import hashlib
import io
import json
import zlib
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from curation.clips.mp4 import plain_copy
from curation.dataset import schema
from curation.dataset.held_copies import HeldCopies, matches_index
from curation.dataset.shard_listing import shard_id, stored_id
from curation.dataset.versions import Versions
from curation.dataset.video_identity import video_id
from curation.errors import CannotDecode
from curation.storage.arrow_memory import arrow_file
from curation.storage.attempts import is_in_attempt
from curation.storage.storage import Storage
from curation.storage.tars import BLOCK, TarWriter
from curation.watchdog import Limits
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.media import checked_member, stored_media, why
from pipelines.export.shards._encoded import KEY, encoding_key, has_encoded, read_encoded
from pipelines.export.shards._plans import Spilled
from pipelines.export.shards._samples import RELATIVE, Sample, meta_of_file
from pipelines.export.shards.layout import OWN_DIGEST, SOURCES
from workers.rendering import rendered
from workers.tasks import in_threads, threads

_SELECTED_BY = {
    "rate_fps": pa.float64(), "width": pa.int32(), "height": pa.int32(), "motion_coarse": pa.float64(),
    "camera": pa.string(), "elevation_deg": pa.float64(),
}  # fmt: skip
"""Keys of a sample's JSON that the index repeats, so that a trainer can select clips without reading the tar."""
INDEX: pa.Schema = pa.schema(
    [
        pa.field("clip_id", pa.string(), metadata={"doc": "key of the sample"}),
        pa.field("duration_s", pa.float64(), metadata={"doc": "length of the clip", "unit": "s"}),
        pa.field("frames", pa.int32(), metadata={"doc": "frames in the clip"}),
        *[
            pa.field(f"{kind}_{what}", pa.int64(), metadata={"doc": f"{doc} of the .{kind} member", "unit": "B"})
            for kind in ("mp4", "json", "txt")
            for what, doc in (("offset", "first byte in the tar"), ("size", "bytes"))
        ],
        *[
            pa.field(f"{kind}_crc32", pa.uint32(), metadata={"doc": f"CRC-32 of the .{kind} member"})
            for kind in ("mp4", "json", "txt")
        ],
        *[pa.field(key, kind, metadata={"doc": "as in the .json member"}) for key, kind in _SELECTED_BY.items()],
        pa.field("captions", pa.list_(pa.string()), metadata={"doc": "its caption_* keys that hold text"}),
        pa.field("video", pa.string(), metadata={"doc": "its source_content_id, or else source_id"}),
        pa.field(KEY, pa.string(), metadata={"doc": "a hash of what its mp4 was encoded from; null for a copy"}),
    ],
    metadata={"clipmill_schema": str(schema.VERSION)},
)

Errors = list[dict[str, Any]]


def write_shard(
    root: str,
    stem: str,
    spilled: Spilled,
    verify: bool,
    limits: Limits,
    held: Collection[str],
    written: Callable[[int], None] = lambda clips: None,
) -> tuple[dict[str, Any], Errors]:
    """Write one shard and its index unless both are there. Returns its entry of index.json, and rows of `ERRORS`.

    `held`: the ids of the shards that held versions have at this path.
    """
    dataset = Dataset(root)
    if dataset.storage.is_local and not dataset.storage.exists("decisions"):
        raise OSError(f"{root} is not shared by all nodes of the cluster; use shared storage or a URL")
    samples = spilled.read(dataset.storage)
    errors: Errors = []
    digest = hashlib.sha256()
    for sample in samples:
        digest.update(repr((sample.row["clip_id"], sample.row["media_size"])).encode() + sample.meta + sample.caption)
    append = spilled.format.append

    def may_stay(its_id: str) -> bool:
        return spilled.format.keys.has_whole_paths or (append and its_id in held)

    done = _complete(dataset, stem, samples, digest.hexdigest(), verify, may_stay)
    if done is None:
        preserve_if_needed(dataset.storage, stem, held, clips_move=not append)
        done = _write(dataset, stem, samples, digest.hexdigest(), limits, errors, written)
        if done["id"] in held:  # it was damaged, and so are its hard links in versions/
            _, export, shard = stem.split("/", 2)
            copies = HeldCopies(Versions(dataset.storage, export))
            copies.repair(done | {"shard": shard}, verify=True, verified=[stem])
    return done, errors


def preserve_if_needed(storage: Storage, stem: str, held: Collection[str], *, clips_move: bool) -> None:
    """Put a shard that is about to go into the pool, if it is held, or if other shards will take its encoded clips."""
    its_id = stored_id(storage, stem) if held or clips_move else None
    if its_id and (its_id in held or (clips_move and has_encoded(storage, stem))):
        Versions(storage, stem.split("/")[1]).preserve(stem, its_id)


def _complete(
    dataset: Dataset, stem: str, samples: list[Sample], digest: str, verify: bool, may_stay: Callable[[str], bool]
) -> dict[str, Any] | None:
    """The entry of a shard that is complete and made from the same clips, else None.

    A shard in which clips are missing counts as incomplete: their media may be back.
    `may_stay`: whether the shard with this id needs only `has_same_samples`.
    """
    storage = dataset.storage
    try:
        index = storage.read(f"{stem}.index.parquet")
        size = storage.size(f"{stem}.tar")
    except FileNotFoundError:
        return None
    try:
        table = pq.read_table(arrow_file(index))
        metadata = table.schema.metadata or {}
        entry: dict[str, Any] = json.loads(metadata.get(b"clipmill_shard", b"{}"))
    except ValueError, OSError:  # it is in memory: nothing else than damage
        return None
    if entry.pop("errors", 1) or size != entry["filesize"]:
        return None
    entry["id"] = shard_id(index)
    is_as_planned = metadata.get(b"clipmill_plan", b"").decode() == digest
    if not (is_as_planned or (may_stay(entry["id"]) and has_same_samples(storage, f"{stem}.tar", table, samples))):
        return None
    return entry if not verify or matches_index(storage, f"{stem}.tar", table) else None


def _write(
    dataset: Dataset,
    stem: str,
    samples: list[Sample],
    digest: str,
    limits: Limits,
    errors: Errors,
    written: Callable[[int], None],
) -> dict[str, Any]:
    storage = dataset.storage
    rows: list[dict[str, Any]] = []
    us, failed = 0, 0  # microseconds, as everywhere: their sum does not depend on how clips fall into shards
    own = []
    with (
        storage.new_file(f"{stem}.tar") as file,
        TarWriter(file) as tar,
        closing(fetch(dataset, samples, limits)) as fetched,
    ):
        for sample, data in zip(samples, fetched, strict=True):
            clip_id = sample.row["clip_id"]
            if isinstance(data, Exception):
                failed += 1
                reason, message = why(sample.row["media_file"], data)
                errors.append(
                    {"clip_id": clip_id, "media_file": sample.row["media_file"], "reason": reason}
                    | {"message": message}
                )
                continue
            own.append(own_values(json.loads(sample.meta), sample.caption))
            meta = meta_of_file(sample, data)
            row = {key: sample.row[key] for key in ("clip_id", "duration_s", "frames")} | _selected_by(json.loads(meta))
            row[KEY] = encoding_key(sample)
            for kind, content in (("mp4", data), ("json", meta), ("txt", sample.caption)):
                row |= {f"{kind}_offset": tar.add(f"{clip_id}.{kind}", content), f"{kind}_size": len(content)}
                row[f"{kind}_crc32"] = zlib.crc32(content)
            rows.append(row)
            if not sample.delivery.is_stored:
                written(len(rows))
            us += round(sample.row["duration_s"] * 1e6)
        _void_index(storage, stem)  # only now: an interrupted export keeps the clips that it had encoded
    leaf = stem.rpartition("/")[2]
    entry = {"url": f"{leaf}.tar", "nsamples": len(rows), "filesize": tar.size}
    entry |= {"seconds": us / 1e6, "index": f"{leaf}.index.parquet"}
    if bucket := samples[0].bucket:
        entry["bucket"] = bucket
    table = pa.Table.from_pylist(rows, INDEX)
    notes = {"clipmill_plan": digest, "clipmill_shard": json.dumps(entry | {"errors": failed})}
    sources = [sample.row["source_id"] for sample in samples]
    notes[SOURCES.decode()] = json.dumps([min(sources), max(sources)])
    notes[OWN_DIGEST.decode()] = own_digest(own)
    buffer = io.BytesIO()
    pq.write_table(table.replace_schema_metadata({**(INDEX.metadata or {}), **notes}), buffer, compression="zstd")
    storage.write(f"{stem}.index.parquet", buffer.getvalue())
    return entry | {"id": shard_id(buffer.getvalue())}


def _void_index(storage: Storage, stem: str) -> None:
    """A task empties it on an object store, where a late deletion could take the index of a finished export."""
    if not storage.exists(f"{stem}.index.parquet"):
        return
    if storage.is_local or not is_in_attempt():
        storage.remove(f"{stem}.index.parquet")
    else:
        storage.write(f"{stem}.index.parquet", b"")


def _selected_by(values: dict[str, Any]) -> dict[str, Any]:
    """The columns of the index that repeat a sample's JSON."""
    if not isinstance(values.get("elevation_deg"), int | float):  # a user's column, which can hold anything
        values["elevation_deg"] = None
    captions = [key for key, text in values.items() if key.startswith("caption_") and text and isinstance(text, str)]
    return {key: values.get(key) for key in _SELECTED_BY} | {"captions": captions, "video": video_id(values)}


# ----------------------------------------------------------------------------------------------------------------------
# The mp4 files of samples: many stored clips fetched at once, and rendered.

_READ_BYTES = 64 << 20  # media fetched at once: enough to keep an object store busy, little enough for memory


def fetch(dataset: Dataset, samples: list[Sample], limits: Limits) -> Generator[bytes | Exception]:
    """Each sample's clip, or why it cannot be had. Re-encodes on all CPUs."""
    only_copies = all(each.delivery.is_stored for each in samples)
    deliver = partial(_delivered, dataset, limits)
    return in_threads(deliver, _pieces(dataset, samples), 1 if only_copies else threads())


def _pieces(dataset: Dataset, samples: list[Sample]) -> Iterator[tuple[Sample, bytes | Exception | None]]:
    """Each sample with its tar member, unless a shard has it encoded. Fetches several ranges at once."""
    start = 0
    while start < len(samples):
        end, size = start, 0
        while end < len(samples) and (end == start or size < _READ_BYTES):
            size += samples[end].row["media_size"] or 0
            end += 1
        chunk = samples[start:end]
        ranges = [
            (row["media_file"], (row["media_offset"] or BLOCK) - BLOCK, BLOCK + (row["media_size"] or 0))
            for row in (sample.row for sample in chunk if not sample.encoded)
        ]
        members = iter(dataset.media.read_many(ranges))
        for sample in chunk:
            yield sample, None if sample.encoded else next(members)
        start = end


def _delivered(dataset: Dataset, limits: Limits, sample: Sample, piece: bytes | Exception | None) -> bytes | Exception:
    if sample.encoded and (encoded := plain_copy(read_encoded(dataset.storage, sample.encoded) or b"")):
        return encoded  # an earlier export may have cut it without turning it
    try:
        if piece is None or sample.delivery.span:  # the row of a span points to no member: it may be made of several
            stored = stored_media(dataset, sample.row)
        else:
            data = piece if isinstance(piece, Exception) else checked_member(sample.row, bytes(piece))
            if isinstance(data, Exception):
                return data
            stored = [data]
        return rendered(stored, sample.delivery, limits)[0]
    except CannotDecode as error:
        return error


# ----------------------------------------------------------------------------------------------------------------------
# Whether a shard has the right samples, apart from what changes with other clips.
#
# A new video changes the nearest neighbours of old clips, and the first edited caption or manual crop adds a key to the
# JSON of all. For a shard that somebody holds, that is not worth a second copy. Nor may it change an earlier release's.


def own_values(meta: dict[str, Any], caption: bytes) -> bytes:
    """Serialize what a sample's JSON and caption say of the clip itself."""
    own = {key: value for key, value in meta.items() if value is not None and value != "" and key not in RELATIVE}
    if own.get("crop_box") == [0, 0, own.get("width"), own.get("height")]:
        del own["crop_box"]
    return json.dumps(own).encode() + caption


def own_digest(values: Iterable[bytes]) -> str:
    """Hash the `own_values` of a shard's samples."""
    return hashlib.sha256(b"\0".join(values)).hexdigest()


def has_same_samples(storage: Storage, tar: str, index: pa.Table, samples: Sequence[Sample]) -> bool:
    """Compare a shard with planned samples. One that a removal or an earlier release wrote is read for this."""
    try:
        stored = index.schema.metadata.get(OWN_DIGEST, b"").decode() or own_digest(_stored_values(storage, tar, index))
    except ValueError:  # a damaged JSON
        return False
    return stored == own_digest(own_values(json.loads(sample.meta), sample.caption) for sample in samples)


def _stored_values(storage: Storage, tar: str, index: pa.Table) -> Iterator[bytes]:
    with storage.open(tar) as file:
        for row in index.to_pylist():
            file.seek(row["json_offset"])
            meta = json.loads(file.read(row["json_size"]))
            file.seek(row["txt_offset"])
            yield own_values(meta, file.read(row["txt_size"]))
