"""A written export as an archive, whose configuration names its files from the folder where it is unpacked."""

from pathlib import Path

from fastapi.responses import StreamingResponse

from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.dashboard._archive import tar_of
from pipelines.dashboard.export_page._preview import Preview
from pipelines.trainers._destination import Destination
from pipelines.trainers._folder_edits import LEAVING, mark
from pipelines.trainers._masks import mask_name
from pipelines.trainers._owners import clip_id_of, removed_clips
from pipelines.trainers.run import Order, _trainer, model_of
from pipelines.trainers.write import open_folder


class _Unpacked(Destination):
    """Reads the export where it is, and gives the paths that it has on the user's machine."""

    def __init__(self, folder: Path, name: str) -> None:
        super().__init__(folder)
        self._name = name

    def __str__(self) -> str:
        return self._name

    def __truediv__(self, name: str) -> Path:
        return Path(self._name, name)


class Download:
    """The export of an order, as it is in a folder. Raises DatasetError if that holds another one."""

    def __init__(self, dataset: Dataset, dataset_name: str, order: Order, folder: Path) -> None:
        self._dataset, self._trainer, self._model = dataset, _trainer(order), model_of(order)
        self._record = open_folder(folder, self._trainer, self._model.name if self._model else None)
        self._out = _Unpacked(folder, f"{dataset_name}-{folder.name}")

    @property
    def is_finished(self) -> bool:
        """Whether the last export into the folder came to its end."""
        files = self._record.files.values()
        return bool(self._record.own) and all("caption" in file and LEAVING not in file for file in files)

    @property
    def next_step(self) -> str:
        return self._trainer.next_step(self._out)

    def holds(self, preview: Preview) -> bool:
        """Return whether the folder has these files with these captions, and no others."""
        names = self._record.files.keys() - preview.plan.deleted.keys()
        if not self.is_finished or names != preview.files.keys():
            return False
        for name, file in preview.files.items():
            if not file.caption.is_edited and self._record.files[name]["caption"] != mark(file.caption.text):
                return False
        return True

    def archive(self) -> StreamingResponse:
        """Raises DatasetError, OSError."""
        if not self.is_finished:
            raise DatasetError("this export is not written to its end; write it first")
        if not removed_clips(self._dataset).isdisjoint(map(clip_id_of, self._record.files)):
            raise DatasetError("this export has clips of a video that was taken down; write it again first")
        buckets = [bucket for bucket in self._record.buckets if self._out.clips([bucket.name])]
        # Other folders are a trainer's caches, and the hidden record names places on the server.
        folders = [""]
        for bucket in buckets:
            folders += [f"{bucket.name}/", mask_name(f"{bucket.name}/").removesuffix(".png")]
        storage, stored = self._out.storage, {}
        for folder in folders:
            for file in storage.list(folder.rstrip("/")):
                if not file.startswith(".") and not file.endswith(".before"):
                    stored[folder + file] = storage.size(folder + file)
        own = self._trainer.configure(self._out, buckets, self._model)
        return tar_of(storage, str(self._out), stored, {name: text.encode() for name, text in own.items()})
