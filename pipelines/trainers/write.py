"""Writes a planned export into its folder, and keeps what is there.

    FOLDER/832x480x81/CLIP-START.mp4, .txt    clips of one size and length with their captions; or clips/, as cut
    FOLDER/832x480x81-masks/CLIP-START.png    their loss masks, if one of them has any
    FOLDER/dataset.toml, ...                  the trainer's own files
    FOLDER/left-out.csv                       what is not here, and why
    FOLDER/.clipmill.json                     what the export has written

The record comes before the clips, so that whatever stops the work, the next run knows which files are the export's: it
writes what is missing, and removes what the decision no longer keeps. Nothing else is touched but a trainer's cache of
such a file, nor is a caption that a person has changed: see `_folder_edits.py`.
"""

import csv
import io
import json
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field, replace
from itertools import compress
from pathlib import Path
from typing import NamedTuple

import pyarrow as pa

from curation.dataset.job_inputs import JobInputs
from curation.errors import CannotDecode
from curation.fetch.content_credentials import SOURCE_TYPE, with_declarations
from curation.fetch.opt_out import COLUMN as OPT_OUT
from curation.stored_records import NewerFormat, parse_record
from curation.url_secrets import public
from curation.watchdog import Limits
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.inputs import read_job_inputs
from pipelines.catalog.migrations.outside import FIXED, migrated_folder
from pipelines.catalog.outputs import RemovalWatch
from pipelines.catalog.tables.media import stored_media
from pipelines.catalog.words.spreadsheet import cells
from pipelines.export.limits import rendering_limits
from pipelines.export.sizes import Sizing
from pipelines.trainers._caches import cached_stem, is_latents, listings, unnamed_caches, written_files
from pipelines.trainers._destination import Destination
from pipelines.trainers._folder_edits import (
    LEAVING,
    NEXT_CAPTION,
    TRIMMED,
    inherited_captions,
    mark,
    remove_byte_order_marks,
    settle_captions,
    trimmed_frames,
    unused_captions,
)
from pipelines.trainers._input_columns import write_input_columns
from pipelines.trainers._masks import mask_name, write_masks
from pipelines.trainers._owners import Owner, clip_id_of
from pipelines.trainers._piece_captions import PieceCaptions
from pipelines.trainers.plan import ExportPlan, LeftOut, Planned
from pipelines.trainers.target import Bucket, Trainer
from workers.rendering import rendered
from workers.tasks import each, threads

RECORD = ".clipmill.json"


@dataclass
class Record:
    """What an export has written into a folder."""

    trainer: str
    model: str | None
    files: dict[str, dict[str, str]] = field(default_factory=dict)
    """By the name of a clip without its suffix: its origin (`Owner.stamp`), a mark of the caption as written,
    and any caption of the piece itself with the models that wrote it."""
    own: dict[str, str] = field(default_factory=dict)
    """Marks of the trainer's own files as written."""
    version: int = 1
    """Of this record's own format."""
    sizing: str = ""
    """The `Sizing` of its clips; empty if they are copies."""
    lengths: list[int] = field(default_factory=list)
    """Those that its pieces were chosen from."""
    split: str = ""
    batch_size: int | None = None
    """That the trainer's own files were written for."""
    choices: dict[str, str] | None = None
    """`ExportPlan.choices` of the last export; None if it did not record them."""
    made_from: dict[str, str] = field(default_factory=dict)
    """Of the last export, once that is finished: see `curation.dataset.made_from`."""

    @property
    def buckets(self) -> list[Bucket]:
        """Those that have a clip, the largest and longest first."""
        names = {name.partition("/")[0] for name in self.files}
        return sorted(map(Bucket.named, names), reverse=True)


@dataclass
class Written:
    """What came of an export."""

    written: int = 0
    there: int = 0
    removed: int = 0
    captions_kept: int = 0
    """Captions that a person has changed."""
    set_aside: list[str] = field(default_factory=list)
    """Files of the trainer that a person has changed, under their new names."""
    left_out: list[LeftOut] = field(default_factory=list)
    uncaptioned: int = 0
    """Pieces that have the caption of their clip, because the captioner failed on them."""
    of_others: int = 0
    """Clips that other datasets have exported into the folder."""
    captions_unused: list[str] = field(default_factory=list)
    """Edited captions of removed files that no new file took over. They stay under these names."""
    captions_restored: int = 0
    """Captions that were deleted without their videos, and are written again."""
    caches_deleted: int = 0
    """Files that the trainer had cached of removed videos, or of captions that have changed."""


class FinalCaption(NamedTuple):
    """What a file's `.txt` holds after the export."""

    text: str
    is_edited: bool = False
    """A person has changed it in the folder."""
    is_pending: bool = False
    """The captioner will describe the piece anew; until then this is the caption of its clip."""


def open_folder(folder: Path | str, trainer: Trainer, model: str | None) -> Record:
    """What is in an export's folder; an empty record for a new one.

    Raises:
        DatasetError: the folder holds other files, or an export for another trainer or model.
        OSError: it cannot be read.
    """
    out, there = Destination(folder), None
    for path in (out.path, *out.path.parents) if out.storage.is_local else ():
        if path.is_file():
            raise DatasetError(f"{path} is a file: name a folder for the export")
    if (text := out.text(RECORD)) is not None:
        try:
            there = parse_record(Record, text, RECORD, key="version")
            if there.sizing:
                Sizing.parse(there.sizing)
        except ValueError, NewerFormat:
            raise DatasetError(f"{folder}/{RECORD} is damaged, or of a later version: use a new folder") from None
    if there is None:
        if other := out.entries():
            some = ", ".join(other[:3]) + " ..." * (len(other) > 3)
            raise DatasetError(f"{folder} holds other files ({some}): give the export a folder of its own")
        return Record(trainer.name, model)
    if (there.trainer, there.model) != (trainer.name, model):
        was = f"{there.trainer}, {there.model or 'clips as cut'}"
        raise DatasetError(f"{folder} holds an export for {was}: give this one another folder")
    settle_captions(out, there.files)
    return Record(**migrated_folder(vars(there)))


def write(
    plan: ExportPlan,
    dataset: Dataset,
    trainer: Trainer,
    folder: Path | str,
    show: Callable[[int, int], None] = lambda *_: None,
    watch: RemovalWatch | None = None,
) -> Written:
    """Bring the folder up to the plan. `show` is told how many clips of how many are done; what it raises ends it.

    Args:
        watch: one that is older than the plan, whose clips a takedown may delete or move.

    Raises:
        DatasetError: as `open_folder`, or another export is writing to the folder.
        OSError: the folder cannot be written to. The same call carries on.
    """
    model = plan.model.name if plan.model else None
    open_folder(folder, trainer, model)  # nothing is created or deleted in a folder that is not this export's
    out = Destination(folder)
    watch = watch or RemovalWatch(dataset.storage)
    with out.locked():
        watch.check()
        return _write(plan, dataset, trainer, out, open_folder(folder, trainer, model), show, watch)


def _write(
    plan: ExportPlan,
    dataset: Dataset,
    trainer: Trainer,
    out: Destination,
    record: Record,
    show: Callable[[int, int], None],
    watch: RemovalWatch,
) -> Written:
    pieces = PieceCaptions(plan, record.files)
    pieces.load()  # so that an export without its captioner fails before it encodes anything
    record.split, record.choices, record.made_from = plan.split, plan.choices, {}
    record.sizing = str(plan.sizing or "")
    record.lengths, record.batch_size = list(plan.lengths), trainer.batch_size
    owner, done = Owner(dataset), Written(left_out=list(plan.left_out))
    owner.note_place()
    before = dict(record.files)
    remove_byte_order_marks(out, before)
    inherited = inherited_captions(out, before, plan)
    wanted = {name: clip for clip in plan.clips for name in clip.names}
    planned = wanted | plan.deleted
    leaving = owner.own(before, {clip.row["source_uri"] for clip in planned.values()}) - planned.keys()
    here = set() if plan.renews else wanted.keys() & out.clips(bucket.name for bucket in plan.buckets())
    # The files to delete are stamped too: after an interruption, nothing else may say whose they are.
    for name in leaving:
        record.files[name] = before[name] | owner.stamp(before[name].get("source", "")) | {LEAVING: "yes"}
    for name, clip in planned.items():
        record.files[name] = file = before.get(name, {}) | owner.stamp(clip.row["source_uri"])
        file.pop(LEAVING, None)
        file.pop(FIXED, None)
        if clip.is_fixed:
            file[FIXED] = "yes"
        file[TRIMMED] = str(trimmed_frames(clip, plan.model))
        if name in plan.deleted:
            file.setdefault("caption", "")  # a finished file without its video is one that was deleted
    _save(out, record)
    write_masks(out, plan.buckets(), plan.masks())  # first, so that no video is ever there without its mask
    missing = [clip for clip in plan.clips if not here.issuperset(clip.names)]
    show(len(plan.clips) - len(missing), len(plan.clips))
    common = ExportPlan(plan.model), dataset.storage.uri, trainer, out.storage.uri, rendering_limits(dataset)
    calls = ((clip, *common, here.intersection(clip.names)) for clip in missing)
    with closing(each(_write_task, calls, local_threads=threads(), writes_to=out.storage)) as results:
        for number, failed in enumerate(results, len(plan.clips) - len(missing) + 1):
            if failed is not None:
                done.left_out.append(failed)
            show(number, len(plan.clips))
            watch.check_at_intervals()
    watch.check()  # a clip that could not be read may only have moved to another tar
    present = wanted.keys() & out.clips(bucket.name for bucket in plan.buckets())
    for name in wanted.keys() - present:
        del record.files[name]
        out.remove(mask_name(name))
    for progress in pieces.write(out, record.files):
        _save(out, record)
        show(*progress)
        watch.check_at_intervals()
    texts, done.uncaptioned = pieces.composed(record.files)

    def is_outdated(name: str) -> bool:
        there, file = out.text(f"{name}.txt"), record.files[name]
        if there is None and name in inherited:
            out.put(f"{name}.txt", there := inherited[name])
            file["caption"] = ""  # the mark of no text: it is not ours
        if there is not None and _is_edited(there, texts[name], file):
            edited.add(name)
            return False
        return there is None or there.strip() != texts[name] or file.get("caption") != mark(texts[name])

    done.there, done.written = len(here), len(present - here)
    done.captions_restored = sum("caption" in record.files[name] and out.text(f"{name}.txt") is None for name in here)
    edited = set[str]()
    outdated = list(compress(present, out.storage.each(is_outdated, present)))
    done.captions_kept = len(edited)
    recaptioned = {name for name in outdated if record.files[name].get("caption") != mark(texts[name])}
    # The caches go first: after an interruption, nothing would say that they are of other captions.
    done.caches_deleted = _delete_cached(out, trainer, leaving | plan.deleted.keys(), present - here, recaptioned)
    _write_captions(out, record, {name: texts[name] for name in outdated})
    in_use = {(clip_id_of(name), text) for name, text in out.captions(sorted(present)).items()}
    done.removed = len(leaving.intersection(out.clips({name.partition("/")[0] for name in leaving})))
    for name in sorted(leaving):
        _remove(out, name, record.files.pop(name), in_use)
    for name in plan.deleted:
        _remove(out, name, record.files[name], in_use)
    unused = unused_captions(out, before, plan)
    for name in set(unused) - record.files.keys():
        _remove(out, name, {}, in_use)
    owner.delete_removed(out)
    done.captions_unused = [f"{name}.txt" for name in out.captions(sorted({*leaving, *unused} - record.files.keys()))]
    done.of_others = len(record.files.keys() - planned.keys())
    _configure(out, record, trainer, plan, done)
    _write_left_out(out, done.left_out, read_job_inputs(dataset.storage))
    listed = record.files.keys() - plan.deleted.keys()
    write_input_columns(out, dataset, plan.columns, {name: wanted[name].row["clip_id"] for name in present}, listed)
    record.made_from = plan.made_from
    _save(out, record)
    return done


def final_captions(plan: ExportPlan, trainer: Trainer, folder: Path | str) -> dict[str, FinalCaption]:
    """By the name of each planned file, the caption that `write` would leave it with. Raises as `open_folder`."""
    files, out = open_folder(folder, trainer, plan.model.name if plan.model else None).files, Destination(folder)
    pieces, inherited = PieceCaptions(plan, files), inherited_captions(out, files, plan)
    found = {}
    for name, text in pieces.composed(files)[0].items():
        file = files.get(name, {})
        there = out.text(f"{name}.txt") if files else None
        if there is None:
            there = inherited.get(name)
        if there is not None and _is_edited(there, text, file):
            found[name] = FinalCaption(there.strip(), is_edited=True)
        else:
            found[name] = FinalCaption(text, is_pending=name in pieces.missing)
    return found


def _write_task(
    clip: Planned, plan: ExportPlan, root: str, trainer: Trainer, folder: str, limits: Limits, here: set[str]
) -> LeftOut | None:
    """`_write_clip` on any node of a cluster."""
    out = Destination(folder)
    if out.storage.is_local and not out.storage.exists(RECORD):
        raise DatasetError(f"{folder} is not shared by all nodes: export to shared storage or a URL, or omit --address")
    return _write_clip(clip, plan, Dataset(root), trainer, out, limits, here)


def _write_clip(
    clip: Planned,
    plan: ExportPlan,
    dataset: Dataset,
    trainer: Trainer,
    out: Destination,
    limits: Limits,
    here: set[str],
) -> LeftOut | None:
    """Write the pieces of a clip that are not `here`. Returns why, if it cannot be had."""
    row, names = clip.row, clip.names
    try:
        delivery = clip.delivery(plan.model, trainer.audio(plan.model))
        missing = [number for number, name in enumerate(names) if name not in here]
        if delivery.pieces:
            delivery = replace(delivery, pieces=tuple(delivery.pieces[number] for number in missing))
        for number, made in zip(missing, rendered(stored_media(dataset, row), delivery, limits), strict=True):
            out.put(f"{names[number]}.mp4", with_declarations(made, row.get(SOURCE_TYPE), row.get(OPT_OUT)))
    except CannotDecode as error:
        return LeftOut(row["clip_id"], row["source_uri"], row["start_s"], row["duration_s"], str(error))
    return None


def _write_captions(out: Destination, record: Record, texts: Mapping[str, str]) -> None:
    for name, text in texts.items():
        record.files[name][NEXT_CAPTION] = mark(text)
    _save(out, record)
    out.storage.each(lambda name: out.put(f"{name}.txt", texts[name]), texts)
    for name in texts:
        record.files[name]["caption"] = record.files[name].pop(NEXT_CAPTION)


def _is_edited(there: str, caption: str, file: Mapping[str, str]) -> bool:
    """Whether the text that is there is neither the caption to write nor the one that was written last."""
    return there.strip() != caption and mark(there.strip()) != file.get("caption")


def _remove(out: Destination, name: str, file: Mapping[str, str], in_use: set[tuple[str, str]]) -> None:
    """Remove a video and its mask. An edited caption stays, unless it is `in_use`: (clip, text) of another file."""
    out.remove(f"{name}.mp4")
    out.remove(mask_name(name))
    caption = out.text(f"{name}.txt")
    if caption is not None and (mark(caption.strip()) == file.get("caption") or (clip_id_of(name), caption) in in_use):
        out.remove(f"{name}.txt")


def _delete_cached(out: Destination, trainer: Trainer, leaving: set[str], new: set[str], recaptioned: set[str]) -> int:
    """Delete what a trainer has encoded of these files, and count that. A `recaptioned` video keeps its latents.

    musubi-tuner and LTX train on their caches alone.
    """
    videos = {name.partition("/")[2] for name in leaving | new}
    captions = {name.partition("/")[2] for name in recaptioned}
    paths = written_files(out.storage) if videos or captions else []
    with_videos = leaving.intersection(path.removesuffix(".mp4") for path in paths)
    outdated = {*unnamed_caches(trainer.name, paths, with_videos), *listings(paths)}
    for path in paths:
        stem = cached_stem(path)
        if stem in videos or (stem in captions and not is_latents(path)):
            outdated.add(path)
    for path in sorted(outdated):
        out.remove(path)
    return len(outdated)


def _configure(out: Destination, record: Record, trainer: Trainer, plan: ExportPlan, done: Written) -> None:
    """Write the trainer's own files."""
    buckets = [bucket for bucket in record.buckets if out.clips([bucket.name])]
    files = trainer.configure(out.path if out.storage.is_local else out, buckets, plan.model)
    for name in sorted(record.own.keys() - files.keys()):  # a trainer would still read an outdated list
        there = out.text(name)
        if there is not None and mark(there) != record.own[name]:
            out.put(f"{name}.before", there)
            done.set_aside.append(f"{name}.before")
        out.remove(name)
        del record.own[name]
    for name, text in files.items():
        there = out.text(name)
        if there is not None and mark(there) not in (record.own.get(name), mark(text)):
            out.put(f"{name}.before", there)
            done.set_aside.append(f"{name}.before")
        out.put(name, text)
        record.own[name] = mark(text)


def _write_left_out(out: Destination, left_out: list[LeftOut], inputs: JobInputs) -> None:
    rows = (
        each._replace(source_uri=inputs.relative(each.source_uri), reason=inputs.without_folders(each.reason))
        for each in left_out
    )
    columns = [cells(pa.array(public(list(column)))).to_pylist() for column in zip(*rows, strict=True)]
    written = io.StringIO()
    csv.writer(written, lineterminator="\n").writerows([LeftOut._fields, *zip(*columns, strict=True)])
    out.put("left-out.csv", written.getvalue())


def _save(out: Destination, record: Record) -> None:
    out.put(RECORD, json.dumps(public(vars(record)), indent=0, ensure_ascii=False))
