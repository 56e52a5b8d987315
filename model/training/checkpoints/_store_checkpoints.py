"""Checkpoints on an object store. Each rank streams its own shard; the manifest is written last and removed first."""

from __future__ import annotations

import json
from dataclasses import asdict, replace
from typing import Any

import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch import Tensor
from torch.distributed.checkpoint._fsspec_filesystem import FsspecReader, FsspecWriter

from model.training._output import StorePath, file_sizes
from model.training.checkpoints.checkpoint import MANIFEST, Checkpointer, Manifest, path_of


class StoreCheckpointer(Checkpointer):
    """The same files as on a disk, so a run can be copied either way and resumed."""

    folder: StorePath

    def _write_files(self, state: dict[str, Tensor], manifest: Manifest) -> None:
        path = path_of(self.folder, manifest.step)
        writer = FsspecWriter(str(path), sync_files=False, per_thread_copy_ahead=0)
        dcp.save(state, storage_writer=writer, process_group=self._group)
        if dist.get_rank() != 0:
            return
        (path / MANIFEST).write_text(json.dumps(asdict(replace(manifest, files=file_sizes(path))), indent=1))
        for old in self._outdated():
            (path_of(self.folder, old) / MANIFEST).unlink()
        self._remove_incomplete()

    def _remove_incomplete(self) -> None:
        files = file_sizes(self.folder)
        for name in {file.partition("/")[0] for file in files if file.startswith("step-") and "/" in file}:
            if f"{name}/{MANIFEST}" not in files:
                (self.folder / name).remove_tree()

    def _reader(self, step: int) -> dcp.StorageReader:
        return _SequentialReader(str(path_of(self.folder, step)))

    def _advice(self) -> str:
        return "Earlier checkpoints are untouched. Check the store and the credentials, and run again"


class _SequentialReader(FsspecReader):
    """Reads tensors in file order. In any other, s3fs would download its 50 MB of read-ahead for each of thousands."""

    def read_data(self, plan: dcp.LoadPlan, planner: dcp.LoadPlanner) -> Any:
        items = sorted(plan.items, key=lambda item: self.storage_data[item.storage_index].offset)
        return super().read_data(replace(plan, items=items), planner)
