"""Delete the media of dropped clips, and keep their rows.

A pruned clip has `media_file` = "pruned". Its `media_size` stays, because `bits_per_pixel` is computed from it.
Each round is one compaction, which is all or nothing; the old tars go when no row points to them.
"""

import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CLIPS
from curation.dataset.segment import PRUNED
from pipelines.catalog.corrected_rows import CorrectedRows
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import DatasetError, read_rows
from pipelines.job.removal.decisions import readable
from pipelines.job.removal.media import Show, moved_out
from pipelines.job.removal.parts import uses_parts
from pipelines.job.removal.plan import Deletion, totals
from pipelines.job.removal.remove import Confirm, opened
from pipelines.job.store.commit import compact

_UNFINISHED = ".pruning"


def prune_clips(path: str | Path, names: Sequence[str], dry_run: bool, confirm: Confirm, show: Show) -> Deletion:
    """Delete the media of the clips that all of these decisions drop, if `confirm` agrees. Raises DatasetError."""
    if not names:
        raise DatasetError("name at least one decision whose clips stay")
    with opened(path, dry_run, show) as dataset:
        storage = dataset.storage
        if uses_parts(dataset):
            raise DatasetError(
                f"the media of {dataset} belong to its parts; prune those and merge again, or merge with --copy first"
            )
        if not dry_run and storage.exists(_UNFINISHED):
            show("finishing an interrupted prune")
            compact(dataset)
            storage.remove(_UNFINISHED)
        clips = dataset.clips(["clip_id", "duration_s", "media_file", "media_size", "thumbnail_size"])
        doomed = clips = clips.filter(pc.field("media_file") != PRUNED)
        corrections = CorrectedRows(dataset)
        current = corrections.applied(clips)["clip_id"]
        for name in names:  # a clip that came after a decision has no row in it, and stays
            staying = current.filter(pc.invert(pc.is_in(current, _decided(dataset, name, keep=False))))
            doomed = doomed.filter(pc.invert(pc.is_in(doomed["clip_id"], corrections.made_of(staying))))
        if doomed.num_rows and doomed.num_rows == clips.num_rows:
            raise DatasetError(
                f"{', '.join(names)} keeps no clip, so all media would be deleted; name another decision"
            )
        others = (record["name"] for record in readable(dataset) if record["name"] not in names)
        needed = {name: corrections.made_of(_decided(dataset, name, keep=True)) for name in others}
        kept = {name: pc.sum(pc.is_in(doomed["clip_id"], clip_ids)) for name, clip_ids in needed.items()}
        deletion = Deletion((), *totals(doomed), decisions={name: n.as_py() for name, n in kept.items() if n.as_py()})
        if confirm(deletion) and doomed.num_rows and not dry_run:
            storage.write(_UNFINISHED, b"")
            for files in _rounds(dataset, clips, doomed):
                _prune(dataset, doomed["clip_id"].filter(pc.is_in(doomed["media_file"], pa.array(files))), files, show)
            storage.remove(_UNFINISHED)
    return deletion


def _decided(dataset: Dataset, name: str, keep: bool) -> pa.ChunkedArray:
    table = read_rows(dataset, name, ["clip_id", "keep"])
    return table["clip_id"].filter(pc.equal(table["keep"], keep))


def _rounds(dataset: Dataset, clips: pa.Table, doomed: pa.Table) -> Iterator[list[str]]:
    """The media files to rewrite, as many at a time as the disk has room for: it is often nearly full by now."""
    staying = clips.filter(pc.invert(pc.is_in(clips["clip_id"], doomed["clip_id"])))
    sums = staying.group_by("media_file").aggregate([("media_size", "sum")])
    copied = dict(zip(sums["media_file"].to_pylist(), sums["media_size_sum"].to_pylist(), strict=True))
    files = sorted(pc.unique(doomed["media_file"]).to_pylist(), key=lambda name: (copied.get(name, 0), name))[::-1]
    while files:
        storage = dataset.storage
        room = shutil.disk_usage(storage.path()).free / 2 if storage.is_local else float("inf")
        some: list[str] = []
        while files and (not some or room >= copied.get(files[-1], 0)):
            some.append(files.pop())
            room -= copied.get(some[-1], 0)
        yield some


def _prune(dataset: Dataset, clip_ids: pa.ChunkedArray, files: list[str], show: Show) -> None:
    def complete(clips: pa.Table) -> pa.Table:
        gone = pc.is_in(clips["clip_id"], clip_ids)
        touched = {*files, *pc.unique(clips["media_file"].filter(gone)).to_pylist()}  # the compaction may have moved it
        for name in ("media_file", "media_offset", "thumbnail_offset", "thumbnail_size"):
            field = CLIPS.field(name)
            values = pc.if_else(gone, pa.scalar(PRUNED if name == "media_file" else None, field.type), clips[name])
            clips = clips.set_column(clips.schema.get_field_index(name), field, values)
        return moved_out(dataset.storage, clips, touched, show)

    show("updating tables")
    compact(dataset, complete)
