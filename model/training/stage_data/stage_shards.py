"""The shards of a stage, opened; the shards that its run holds out; and whether a checkpoint was trained on them."""

import hashlib
import logging
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import numpy as np

from curation.plural import in_agreement
from curation.runs.files import CLIPS
from model.data._splits import held_out_folders
from model.data.origins import removed_clips
from model.data.overlap import of_held_out_videos, on_validation_side
from model.data.shards import find_shards
from model.data.table import SampleTable
from model.training._output import Folder, is_there, read_file, remove_files, write_file
from model.training.run_file.config import DataConfig, ShardSet, StageConfig, TrainConfig, data_of
from model.training.stage_data.run_data import UPDATES, RunData

log = logging.getLogger("clipmill.train")
HELD_OUT = "data.held_out"
"""The setting of a checkpoint that says which clips were left out."""
VALIDATION_SIDE = "data.validation_side"
"""The same for `OpenSet.validation_side`. A stage that left out none of these has none."""


@dataclass(frozen=True)
class OpenSet:
    """One set of shards.

    Attributes:
        held_out: its samples whose video has a held-out clip.
        validation_side: the other samples of videos that a split assigns to validation.
    """

    name: str
    weight: float
    table: SampleTable
    held_out: np.ndarray
    validation_side: np.ndarray = field(default_factory=lambda: np.zeros(0, np.int64))


@dataclass(frozen=True)
class StageShards:
    """The sets of clips of a stage, and that of its single images where they have shards of their own."""

    sets: list[OpenSet]
    images: OpenSet | None
    table: SampleTable  # all of `sets`, one after the other

    @classmethod
    def open(cls, data: DataConfig, stage: StageConfig, held_out: Sequence[str] = ()) -> StageShards:
        """`held_out`: see `held_out_shards`. Raises DataError."""

        def opened(each: ShardSet) -> OpenSet:
            table = SampleTable.open(each.shards)
            table = table.only(each.only) if each.only else table
            name = ", ".join(each.shards) + (f" ({each.only})" if each.only else "")
            held = of_held_out_videos(table, held_out)
            return OpenSet(name, each.weight, table, held, np.setdiff1d(on_validation_side(table, held_out), held))

        data = data_of(data, stage)
        sets = [opened(each) for each in data.sets]
        is_apart = stage.frames > 1 and stage.image_share and data.images
        images = opened(ShardSet(shards=data.images)) if is_apart else None
        return cls(sets, images, SampleTable.joined([each.table for each in sets]))

    @property
    def _all(self) -> list[OpenSet]:
        return [*self.sets, self.images] if self.images else self.sets

    def fingerprint(self, like: str | None = None) -> str:
        """See `SampleTable.fingerprint`."""
        clips, _, images = (like or "").partition(" and ")
        return self.table.fingerprint(clips) + (f" and {self.images.table.fingerprint(images)}" if self.images else "")

    def settings(self, like: str | None = None) -> dict[str, Any]:
        """What a checkpoint records of them. `like`: a stored fingerprint."""
        side = np.concatenate([each.validation_side for each in self._all])
        total = sum(each.weight for each in self.sets)
        return {
            "data": self.fingerprint(like),
            "data.mix": [round(each.weight / total, 9) for each in self.sets],
            HELD_OUT: _left_out(np.concatenate([each.held_out for each in self._all])),
            **self._captions,
        } | ({VALIDATION_SIDE: _left_out(side)} if len(side) else {})

    @cached_property
    def _captions(self) -> dict[str, str]:
        """A hash of the captions' checksums, unless that would read indexes which a summary spares."""
        if not all(each.table.holds_indexes for each in self._all):
            return {}
        digest = hashlib.sha256()
        for each in self._all:
            for index in each.table.indexes(range(len(each.table.urls))):
                digest.update(repr(index["txt_crc32"].to_pylist()).encode())
                if "file" in index.column_names:  # a viewer can turn a photo into another bucket, and keep its size
                    digest.update(repr(index["width"].to_pylist()).encode())
        return {"data.captions": digest.hexdigest()[:16]}

    def settings_to_compare(self, then: dict[str, Any], folder: Folder) -> dict[str, Any]:
        """`settings`, to be compared with those of a checkpoint of the stage in `folder`. What `clipmill remove` has
        changed is no difference, and neither is what `clipmill train update` has accepted since."""
        now = self.settings(then.get("data"))
        if then.get(UPDATES, 0) < RunData(folder.parent).updates:
            return {"data.mix": now["data.mix"]}
        if then.get(HELD_OUT) is None:
            del now[HELD_OUT]
        if VALIDATION_SIDE in then:
            now.setdefault(VALIDATION_SIDE, "0 clips left out")
        if now["data"] != then.get("data", now["data"]) and self._lost_only_removed(then["data"], folder):
            log.warning(
                "%s: `clipmill remove` has taken clips out of its shards (%s then, %s now); continuing without them",
                folder.name, *(in_agreement(each["data"].partition(",")[0]) for each in (then, now)),
            )  # fmt: skip
            return {"data.mix": now["data.mix"]}
        return now

    def note_clips(self, folder: Folder) -> None:
        """List the clips in the stage's folder, unless that would read indexes which a summary spares."""
        if all(each.table.holds_indexes for each in self._all) and not is_there(folder / CLIPS):
            write_file(folder / CLIPS, "".join(f"{line}\n" for line in self._lines()).encode())

    def _lines(self) -> Iterator[str]:
        for each in self._all:
            for index in each.table.indexes(range(len(each.table.urls))):
                keys, sizes = index["key"].to_pylist(), index["media_size"].to_pylist()
                yield from (f"{key} {size}" for key, size in zip(keys, sizes, strict=True))

    def _lost_only_removed(self, fingerprint: str, folder: Folder) -> bool:
        """Without the list of the stage's clips, only their number can be compared."""
        removed = removed_clips(url for each in self._all for url in each.table.urls)
        if not is_there(folder / CLIPS):
            before = sum(int(part.split()[0]) for part in fingerprint.split(" and "))
            return 0 < before - sum(len(each.table) for each in self._all) <= len(removed)
        then, now = set(read_file(folder / CLIPS).decode().splitlines()), set(self._lines())
        return now < then and all(line.rpartition(" ")[0] in removed for line in then - now)


def forget_clips(folder: Folder) -> None:
    """Delete the list of a stage's clips, which it writes again when it resumes."""
    remove_files(folder, [CLIPS])


def _left_out(samples: np.ndarray) -> str:
    return f"{len(samples)} clips left out, {hashlib.sha256(samples.astype('<i8').tobytes()).hexdigest()[:8]}"


def held_out_shards(config: TrainConfig) -> list[str]:
    """The shards whose videos no stage trains on: every `validation`, and the validation split of every export.

    A shard that a stage names for training is not among them. Raises DataError.
    """
    every = [data_of(config.data, stage) for stage in config.stages]
    trained = sorted({pattern for data in every for each in data.sets for pattern in each.shards})
    images = {pattern for data in every for pattern in data.images}
    named = {pattern for data in every for pattern in data.validation}
    found = find_shards(named.union(held_out_folders([*trained, *images, *config.data.shards])))
    return sorted(set(found).difference(find_shards(trained))) if found else []
