"""The keys of the samples' JSON. An export gains one when its clips gain a value, and loses one only on request."""

import json
import shlex
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass, replace

import pyarrow as pa
import pyarrow.parquet as pq

from curation.clips.correction import CORRECTION, MANUAL_CROP
from curation.clips.delivery import CROP_SUBJECT, DISPLAY_TRANSFORM, ENCODING_COLUMNS
from curation.clips.mask import MASK, MaskBox
from curation.dataset.schema import CLIPS, CONTENT_ID, POINTERS
from curation.dataset.shard_listing import INDEX, SPLITS, TAR, inside
from curation.fetch.content_credentials import SOURCE_TYPE
from curation.rules.columns import DERIVED
from curation.scorers.captions.kinds import CAPTION, EDITED
from curation.scorers.captions.scorer import ORIGINALS
from curation.scorers.transcript import writing
from curation.scoring.column import SCORED_ON
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from pipelines.export.kept import named_columns

KEYS = "keys.json"
"""Beside the shards. index.json cannot hold them, because an interrupted export has none."""
ADDED = (
    pa.field("decision", pa.string()),
    pa.field("crop_box", pa.list_(pa.int64())),
    pa.field("header_crop", pa.bool_()),
    pa.field("shard_format", pa.string()),
    pa.field(MASK, pa.list_(pa.struct([(name, pa.float64()) for name in MaskBox._fields]))),
)
"""Keys that are no columns of the dataset. Like the edited texts, they are there wherever they apply."""
_OF_EVERY_CLIP = (
    *("clip_id", "source_id", CONTENT_ID, "source_uri", SOURCE_TYPE, "start_s", "start_frame", "duration_s"),
    *("frames", "rate_fps", "width", "height", "codec", "tone_mapping", "has_audio", CAPTION),
)
_ABOUT_A_SCORE = ("_model", "_error", SCORED_ON)
_BESIDE_TRANSCRIPT = ("transcript_language", "transcript_words")
_INTERNAL = (
    *POINTERS,
    *("place", "embedding", "fingerprint", "copy_signature"),
    *(CORRECTION, *MANUAL_CROP, *ORIGINALS, *ENCODING_COLUMNS, CROP_SUBJECT, DISPLAY_TRANSFORM),
)


@dataclass(frozen=True)
class Keys:
    """The content of `KEYS`.

    Attributes:
        usual: the keys that the export has got without being asked.
        named: the columns that a user has asked for.
        has_whole_paths: the export was begun before paths became relative, and stays so until it is renewed.
    """

    usual: tuple[str, ...] = tuple(sorted(_OF_EVERY_CLIP))
    named: tuple[str, ...] = ()
    has_whole_paths: bool = False

    @property
    def all(self) -> frozenset[str]:
        return frozenset((*self.usual, *self.named, *(each.name for each in ADDED), EDITED, writing.EDITED))

    def fields(self, clips: pa.Schema) -> list[pa.Field]:
        """Return the keys that samples of clips with these columns can have, with their types."""
        derived = (pa.field(each.column, pa.float32()) for each in DERIVED)
        known = {each.name: each for each in (pa.field(CAPTION, pa.string()), *derived, *clips, *ADDED)}
        return [known[name] for name in sorted(self.all & known.keys())]

    def warnings(self, dataset: str, name: str) -> list[str]:
        """Return what to say of an export that must not be published as it is."""
        if not self.has_whole_paths:
            return []
        fact = (
            f"shards/{name} keeps its earlier form: it names this machine's folders, has every column of the sidecars, "
            "and its clips can be sideways or hold a camera's position"
        )
        command = shlex.join(["clipmill", "export", dataset, "--decision", name, "--renew"])
        return [f"{fact}. Before you publish it, run: {command}"]


def chosen_keys(
    before: Keys, clips: pa.Schema, filled: Collection[str], private: Collection[str], columns: Iterable[str] | None
) -> Keys:
    """Return the keys of an export that had those `before`. Raises DatasetError for an unknown column.

    Args:
        filled: the columns in which one of its clips has a value.
        private: the `sidecar_columns`.
        columns: replace those that were named before.
    """
    known, usual = nameable(clips), set(before.usual)
    for name in known:
        if f"{name}_model" in known:  # a score, which counts once it was tried: the next clip may have a value
            is_usual = name in filled or f"{name}_model" in filled
        elif name in CLIPS.names:
            is_usual = name in filled and name in _BESIDE_TRANSCRIPT
        else:
            is_usual = name in filled and name not in private and not name.endswith(_ABOUT_A_SCORE)
        if is_usual and name not in (EDITED, writing.EDITED):
            usual.add(name)
    named = before.named if columns is None else named_columns(columns, known)
    return replace(before, usual=tuple(sorted(usual)), named=named)


def nameable(clips: pa.Schema) -> list[str]:
    """Return the columns that a sample's JSON can have."""
    stored = (each.name for each in clips if each.name not in _INTERNAL and not _is_binary(each.type))
    return [*stored, *(each.column for each in DERIVED), CAPTION]


def recorded_keys(storage: Storage, name: str) -> Keys:
    """Return the keys of the export of a decision, without writing."""
    path = f"shards/{name}/{KEYS}"
    try:
        return parse_record(Keys, storage.read(path), storage.url(path))
    except FileNotFoundError, DamagedRecord:
        return _keys_in_shards(storage, name)


def record_keys(storage: Storage, name: str, keys: Keys) -> None:
    """Write them beside the shards."""
    storage.update(f"shards/{name}/{KEYS}", (json.dumps(asdict(keys), indent=1) + "\n").encode())


def _keys_in_shards(storage: Storage, name: str) -> Keys:
    """Return the keys of an export without a record. Its last shard has more than its first if it was appended."""
    found = dict[str, object]()
    for folder in (inside(f"shards/{name}", split) for split in ("", *SPLITS)):
        stems = sorted(f"{folder}/{file.removesuffix(INDEX)}" for file in storage.list(folder) if file.endswith(INDEX))
        for in_order in (stems, stems[::-1]):
            found |= next(filter(None, (_first_sample(storage, stem) for stem in in_order)), {})
    if not found:
        return Keys()
    return Keys(tuple(sorted(found)), has_whole_paths="mode" in found)  # only such shards have every column


def _first_sample(storage: Storage, stem: str) -> dict[str, object]:
    with suppress(FileNotFoundError, ValueError, LookupError):  # a damaged shard
        row = pq.read_table(arrow_file(storage.read(stem + INDEX))).slice(0, 1).to_pylist()[0]
        return dict(json.loads(storage.read_range(stem + TAR, row["json_offset"], row["json_size"])))
    return {}


def _is_binary(kind: pa.DataType) -> bool:
    return bool(pa.types.is_binary(kind) or pa.types.is_large_binary(kind))
