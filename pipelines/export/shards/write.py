"""WebDataset shards of a decision: the kept clips' bytes, copied out of the media tars by offset.

    shards/NAME/000000.tar            per clip <clip_id>.mp4, .json, .txt, in this order (USTAR, no dates, no owners)
    shards/NAME/000000.index.parquet  one row per clip (`INDEX`): where its three members' bytes are in the tar
    shards/NAME/index.json            the shards with their sizes, written last: an export without it is not complete
    shards/NAME/keys.json             the keys of the samples' JSON (`pipelines.export.shards.keys`)
    shards/NAME/buckets.json          with buckets, how they were chosen (`pipelines.export.shards.buckets`)
    shards/NAME/errors.parquet        clips that could not be exported and why (`ERRORS`); only when there are any
    shards/NAME/summary.parquet       with many shards, what the trainer starts from (`curation.dataset.shard_summary`)
    shards/NAME/groups.json           of a large dataset, which files of clips/ gave which shards
    shards/NAME/.made-from.json       the state of the dataset that they are of (`curation.dataset.made_from`)
    shards/NAME/README.md             a dataset card

For a decision with a validation split, all but the card and the keys are in its folders train/ and validation/.

Order: ascending clip_id. A clip_id is a hash, so neighbours come from unrelated sources: the order is a shuffle, and
the same one every time. A shard is closed before it would exceed the target size or number of clips. With the
layout `append` this holds for the clips that each export adds (`pipelines.export.shards.layout`), and in a large
dataset for each group of files (`pipelines.export.shards._plans`).

`.json` describes the delivered clip, and has its scores and all of its captions, from which the trainer chooses. The
models' names are in index.json, and no file names a folder of this machine. `.txt` is the caption that goes with the
clip (`clip_caption`) and is always there, empty when the clip has none, so that every sample has the same three members
and `to_tuple("mp4", "txt")` works on all of them.

The JSON is strict. A missing number is null. A missing text is "" where other clips of the export have one, for readers
that take the type of a key from the first samples; the card declares all types.

No frame is decoded, except of rotated, anamorphic, HDR, corrected and repaired clips, and where one codec, size or rate
is asked for. Those are cut or re-encoded, and `crop_box` (left, top, width, height) says where they lie in the stored
frame.

A shard that a held version has is preserved before it is replaced (`curation.dataset.versions`), and a clip that some
shard has in the same encoding is copied from there.

Running an export again writes the same bytes and skips shards that are complete. Only `verify` compares them with their
checksums, so that resuming a large export does not read them again.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from curation.clips.delivery import AS_STORED, FOR_SHARDS, OutputFormat
from curation.dataset import schema, shard_summary
from curation.dataset.made_from import OF_SHARDS, made_from, record_export
from curation.dataset.shard_listing import FORMAT, add_version, check_format, totals, write_listing
from curation.dataset.versions import Versions
from curation.rules.repairs import limit_of, repairs_of
from curation.rules.rules import column_split, validation_fraction
from curation.storage.attempts import TASKS, revoke_runs
from curation.storage.storage import Storage
from curation.storage.store_cache import afresh, as_listed, forget_listings
from pipelines.catalog.dataset import Dataset, DatasetError, check_is_dataset
from pipelines.catalog.decisions.files import check_name, read_decision
from pipelines.catalog.outputs import as_owner_of_export, removals
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.verdicts.split import SPLITS, VALIDATION
from pipelines.export.limits import rendering_limits
from pipelines.export.shards._contents import models_by_column
from pipelines.export.shards._plans import Plans, folder_of
from pipelines.export.shards._shard import preserve_if_needed, write_shard
from pipelines.export.shards.buckets import BUCKETS, ask_for_buckets, record_buckets, recorded_buckets
from pipelines.export.shards.card import NAMES as CARDS
from pipelines.export.shards.card import OVERRIDE, write_card_of
from pipelines.export.shards.keys import KEYS, record_keys
from pipelines.export.shards.layout import GROUPS, MARKER, ShardLimits, appends, write_summary
from pipelines.export.shards.named_versions import verify_versions
from pipelines.export.shards.video_format import chosen_format, codec_warnings
from workers.tasks import each

ERRORS: pa.Schema = pa.schema(
    [
        pa.field("clip_id", pa.string()),
        pa.field("media_file", pa.string()),
        pa.field("reason", pa.string(), metadata={"doc": "such as media_missing, undecodable or timeout"}),
        pa.field("message", pa.string(), metadata={"doc": "the reason for a person"}),
    ],
    metadata={"clipmill_schema": str(schema.VERSION)},
)
_OWN_FILES = (MARKER, KEYS, BUCKETS, FORMAT, OF_SHARDS, OVERRIDE, *CARDS)


class NothingToExport(DatasetError):
    """The decision keeps no clip, so an export would only delete the earlier shards."""


@dataclass(frozen=True)
class Exported:
    """How far an export is: clips and bytes that are in shards, clips that could not be, and clips in all."""

    clips: int
    errors: int
    bytes: int
    total: int


@as_listed()
def export(
    dataset: str | Dataset,
    name: str,
    *,
    shard_bytes: int = 500 * 10**6,
    shard_clips: int = 1000,
    layout: str = "auto",
    codec: str | None = None,
    size: tuple[int, int] | None = None,
    fps: int | None = None,
    even_motion: bool = False,
    buckets: bool | None = None,
    lengths: Sequence[int] | None = None,
    header_crop: bool | None = None,
    quality: str | None = None,
    columns: Sequence[str] | None = None,
    renew: bool = False,
    verify: bool = False,
    show: Callable[[Exported], None] = lambda done: None,
    wait: bool = False,
) -> dict[str, Any]:
    """Write the shards of decision `name`. Returns what index.json holds; with splits, the sum of both, and each
    under `splits`.

    `layout`: `sorted` by clip_id, or `append`, which leaves clips in their shards; `auto` keeps the existing one,
    and appends once a version is held.
    `codec` (`h264` or `stored`), `size` (width, height), `fps`, `even_motion`: one format for all clips. What is not
    given stays, unless the codec is `auto`. If some readers cannot decode the clips, the result has `warnings`.
    `buckets`: give the clips of each shard one size and length. `size` then limits the area, and `lengths` are in
    frames. None keeps the existing choice, unless `codec` or `header_crop` asks for copies.
    `header_crop`: crop H.264 and HEVC clips in their headers, without re-encoding; None keeps the existing choice.
    `quality`: `source`, `high` or `compact`, of the clips that are encoded; None keeps the existing choice.
    `columns`: further ones for the samples' JSON, by name or pattern; None keeps the existing choice.
    `renew`: give the JSON the keys that a new export would have, and relative paths; choose the buckets anew.
    `verify`: read shards that are there against their checksums, and write those again that are damaged. Held
    versions are repaired from intact copies; if a shard has none, the result counts the `damaged_holds`.
    `show` is told after every shard and re-encoded clip. What it raises ends the export; the same call resumes it.
    `wait`: for another export of this name to end, instead of being refused.

    Raises:
        DatasetError: there is no such dataset or decision, or it is being exported.
        NothingToExport: see there.
        OSError: the shards cannot be written; those already complete stay and are not written again.
    """
    where = dataset if isinstance(dataset, Dataset) else Dataset(dataset)
    storage, top = where.storage, f"shards/{name}"
    check_is_dataset(where)
    open_for_reading(where, settled=True)  # what it finishes is not the export's to write
    read_decision(where, check_name(name))  # a mistyped name gets no lock
    asked: dict[str, Any] = {"largest": size and (size[0], size[1]), "fps": fps, "even_motion": even_motion}
    asked["asked_lengths"] = tuple(sorted(set(lengths or ())))
    copies_clips = bool(header_crop) or codec not in (None, "h264")
    if buckets and copies_clips:
        raise DatasetError("--buckets re-encodes every clip as H.264; leave out --codec and --header-crop")

    def choose_format() -> OutputFormat:
        chosen = partial(chosen_format, storage, top, header_crop=header_crop, quality=quality)
        stays_bucketed = buckets is None and not copies_clips and storage.exists(f"{top}/{BUCKETS}")
        if buckets or stays_bucketed:
            ask_for_buckets(storage, top, {key: value for key, value in asked.items() if value}, renew=renew)
            return chosen(codec="auto", size=None, fps=None, even_motion=False)
        if lengths:
            raise DatasetError("--frames needs --buckets, or --for TRAINER")
        video = chosen(codec=codec, size=size, fps=fps, even_motion=even_motion)
        record_buckets(storage, top, None)
        return video

    write = partial(_export, where, name, ShardLimits(shard_bytes, shard_clips), layout, choose_format, verify, show)
    return as_owner_of_export(storage, name, partial(write, columns=columns, renew=renew), wait=wait)


def _export(
    where: Dataset,
    name: str,
    shard_limits: ShardLimits,
    layout: str,
    choose_format: Callable[[], OutputFormat],
    verify: bool,
    show: Callable[[Exported], None],
    *,
    columns: Sequence[str] | None = None,
    renew: bool = False,
) -> dict[str, Any]:
    rows = where.storage.stamps("clips")
    removed_before = removals(where.storage)
    state = made_from(where.storage, name)
    plans = Plans(where, name, columns, renew)
    decision, total = plans.record, plans.record["clips"]["kept"]
    splits = [split for split in plans.splits if split]
    by_hand = decision["rules"].get(schema.BY_HAND.name, {}).get("clips", {})
    top = f"shards/{name}"
    storage = where.storage
    check_format(storage, top)
    append = appends(storage, name, layout)
    limits = rendering_limits(where)
    video = choose_format()
    if buckets := recorded_buckets(storage, top):
        buckets = plans.fit(buckets)
        record_buckets(storage, top, buckets)
    folders = {split: folder_of(name, split) for split in plans.splits}
    versions, every_folder = Versions(storage, name), (top, *(f"{top}/{split}" for split in SPLITS))
    if not total and any(file.endswith(".tar") for folder in every_folder for file in storage.list(folder)):
        raise NothingToExport(
            f"decision {name!r} keeps no clip, so its earlier shards stay in {storage.url(top)}; loosen its filters"
        )
    # Mark the export as incomplete, and remove what an earlier one left.
    revoke_runs(storage, TASKS)  # a killed export can have left workers behind
    for folder in every_folder:
        storage.remove(f"{folder}/index.json")
        storage.remove(f"{folder}/{shard_summary.NAME}")
        storage.remove_leftovers(folder)
    record_keys(storage, name, plans.keys)
    forget_listings()
    held = versions.held_by_path()  # without index.json, no other shard can come to be held
    for folder in set(every_folder) - set(folders.values()):  # from when the decision had splits, or had none
        _remove_others(storage, folder, set(), held, clips_move=True)
    if append:
        storage.write(f"{top}/{MARKER}", b"")
    else:
        storage.remove(f"{top}/{MARKER}")
    shards: dict[str, list[dict[str, Any]]] = {split: [] for split in folders}
    lost = dict.fromkeys(folders, 0)
    done = Exported(0, 0, 0, total)
    show(done)

    def written(clips: int) -> None:
        show(replace(done, clips=done.clips + clips))

    copies = (
        limit_of(decision) is None
        and buckets is None
        and replace(video, quality=AS_STORED.quality) in (FOR_SHARDS, AS_STORED)
        and not plans.survey.is_any_rendered
    )
    with _removing_leftovers(storage, folders.values()):
        planned = {}
        # All are planned before any is written: the decision may be saved again meanwhile.
        for split, plan in plans.splits.items():
            format = plans.sample_format(split, video, append, buckets)
            planned[split] = plan.shards(format, shard_limits, verify, encodes=not copies)
        if made_from(storage, name) != state:  # the plan may be of neither, which matters once the change is undone
            state = {}
        for split, folder in folders.items():
            stems = ((f"{folder}/{number:06d}", some) for number, some in planned[split])
            calls = ((storage.uri, stem, some, verify, limits, held.get(stem, ())) for stem, some in stems)
            about = None if copies else -(-total // shard_limits.clips)  # only re-encoding uses several CPUs
            made = each(write_shard, calls, local=partial(write_shard, written=written), number=about)
            with afresh(), _Errors(where, f"{folder}/errors.parquet") as errors, closing(made):  # tasks write here
                for shard, failed in chain(((entry, []) for entry in plans.splits[split].unchanged), made):
                    for error in failed:
                        errors.append(error | {"message": plans.inputs.without_folders(error["message"])})
                    if shard["nsamples"]:
                        shards[split].append(shard)
                    done = Exported(
                        done.clips + shard["nsamples"],
                        done.errors + len(failed),
                        done.bytes + bool(shard["nsamples"]) * shard["filesize"],
                        total,
                    )
                    show(done)
            lost[split] = errors.count
    if removals(storage) != removed_before or (done.errors and not rows.items() <= storage.stamps("clips").items()):
        # Meanwhile a video was removed, or a job has ended and moved the clips of small videos. Whole shards stay.
        return _export(where, name, shard_limits, layout, choose_format, verify, show, columns=columns, renew=renew)
    # Remove stale shards, then write the summaries, the card and, last, index.json.
    contents = {}
    for split, folder in folders.items():
        shards[split].sort(key=lambda shard: int(shard["url"].removesuffix(".tar")))
        wanted = {shard[key] for shard in shards[split] for key in ("url", "index")}
        _remove_others(storage, folder, wanted | {GROUPS} | ({"errors.parquet"} if lost[split] else set()), held)
        contents[split] = plans.splits[split].finish(shards[split], f"{folder}/errors.parquet" if lost[split] else None)
        write_summary(storage, folder, shards[split])
    write_card_of(storage, name, plans.schema, contents, decision)
    models = models_by_column(chain.from_iterable(contents.values()), plans.keys.all, plans.inputs)

    def summary(listed: list[dict[str, Any]], failures: int) -> dict[str, Any]:
        return {
            # The first three keys are what webdataset's own index files have, so that its tools read this one.
            "__kind__": "wids-shard-index-v1",
            "wids_version": 1,
            **totals(listed),
            "decision": name,
            "repairs": repairs_of(decision),
            "errors": failures,
            "by_hand": {"kept": by_hand.get("kept", 0), "dropped": by_hand.get("dropped_alone", 0)},
            "order": "append" if append else "clip_id",
        } | ({} if plans.keys.has_whole_paths else {"models": models})  # else each sample names them

    indexes = {split: summary(shards[split], lost[split]) for split in folders}
    if splits:  # by which the trainer knows the held-out videos that have no clip here
        indexes[VALIDATION]["validation_fraction"] = validation_fraction(decision)
        indexes[VALIDATION] |= column_split(decision)
    version = add_version(storage, top, indexes)
    versions.settle(indexes, version)
    record_export(versions, state, version, shard_limits._asdict())
    write_listing(storage, top, indexes)
    codecs = sum((plan.codecs for plan in plans.splits.values()), Counter[str]())
    said = [*codec_warnings(codecs, str(where), name), *plans.warnings]
    warned: dict[str, Any] = {"warnings": said} if said else {}
    if verify and (losses := verify_versions(versions)):
        warned = {"warnings": said + losses, "damaged_holds": len(losses)}
    if not splits:
        return indexes[""] | warned
    listed = [
        one | {key: f"{split}/{one[key]}" for key in ("url", "index")} for split in splits for one in shards[split]
    ]
    return summary(listed, done.errors) | {"version": version, "splits": indexes} | warned


@contextmanager
def _removing_leftovers(storage: Storage, folders: Iterable[str]) -> Iterator[None]:
    """Delete the planned samples after the block, also if the export is cancelled or fails."""
    try:
        yield
    finally:
        forget_listings()
        for folder in folders:
            with suppress(OSError):  # it must not hide why the export failed
                storage.remove_leftovers(folder)


def _remove_others(
    storage: Storage, folder: str, wanted: set[str], held: Mapping[str, set[str]], *, clips_move: bool = False
) -> None:
    stale = [f"{folder}/{name}" for name in set(storage.list(folder)) - {*wanted, *_OWN_FILES}]
    for stem in (name.removesuffix(".tar") for name in stale if name.endswith(".tar")):
        preserve_if_needed(storage, stem, held.get(stem, ()), clips_move=clips_move)
    for name in stale:
        storage.remove(name)


class _Errors:
    """errors.parquet, written as errors come: a dataset without its media has one for every clip."""

    def __init__(self, dataset: Dataset, name: str) -> None:
        self.count = 0
        self._dataset, self._name = dataset, name
        self._held: list[dict[str, Any]] = []
        self._open = ExitStack()
        self._writer: pq.ParquetWriter | None = None

    def __enter__(self) -> _Errors:
        return self

    def append(self, error: dict[str, Any]) -> None:
        self.count += 1
        self._held.append(error)
        if len(self._held) >= 50_000:
            self._flush()

    def _flush(self) -> None:
        if self._writer is None:
            file = self._open.enter_context(self._dataset.storage.new_file(self._name))
            self._writer = self._open.enter_context(pq.ParquetWriter(file, ERRORS, compression="zstd"))
        self._writer.write_table(pa.Table.from_pylist(self._held, ERRORS))
        self._held = []

    def __exit__(self, *failure: Any) -> None:
        if self._held and failure[0] is None:
            self._flush()
        self._open.__exit__(*failure)
