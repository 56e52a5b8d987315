"""A written export for another machine: its files, and a configuration that names them from where they are put."""

from collections.abc import Collection, Mapping
from pathlib import Path

from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.trainers._destination import Destination
from pipelines.trainers._folder_edits import LEAVING, mark
from pipelines.trainers._masks import mask_name
from pipelines.trainers._owners import clip_id_of, removed_clips
from pipelines.trainers.run import Order, _trainer, model_of
from pipelines.trainers.write import FinalCaption, open_folder


class _Unpacked(Destination):
    """Reads the export where it is, and gives the paths that it has on the user's machine."""

    def __init__(self, folder: Path, name: str) -> None:
        super().__init__(folder)
        self._name = name

    def __str__(self) -> str:
        return self._name

    def __truediv__(self, name: str) -> Path:
        return Path(self._name, name)


class PortableExport:
    """The export of an order, as it is in a folder. Raises DatasetError if that holds another one.

    Attributes:
        name: of the folder on the other machine, in the trainer's working directory.
    """

    def __init__(self, dataset: Dataset, dataset_name: str, order: Order, folder: Path) -> None:
        self._dataset, self._trainer, self._model = dataset, _trainer(order), model_of(order)
        self._record = open_folder(folder, self._trainer, self._model.name if self._model else None)
        self.name = f"{dataset_name}-{folder.name}"
        self._out = _Unpacked(folder, self.name)

    @property
    def _is_finished(self) -> bool:
        """Whether the last export into the folder came to its end."""
        files = self._record.files.values()
        return bool(self._record.own) and all("caption" in file and LEAVING not in file for file in files)

    @property
    def next_step(self) -> str:
        return self._trainer.next_step(self._out)

    def holds(self, captions: Mapping[str, FinalCaption], deleted: Collection[str]) -> bool:
        """Return whether the folder has these files with these captions, and no others but those that were deleted."""
        if not self._is_finished or self._record.files.keys() - deleted != captions.keys():
            return False
        for name, caption in captions.items():
            if not caption.is_edited and self._record.files[name]["caption"] != mark(caption.text):
                return False
        return True

    def files(self) -> tuple[dict[str, int], dict[str, bytes]]:
        """Return the sizes of the files to copy, and the content of the trainer's own, which replace the stored ones.

        Raises:
            DatasetError: the export is unfinished, or has a video that was taken down.
            OSError: it cannot be read.
        """
        if not self._is_finished:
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
        return stored, {name: text.encode() for name, text in own.items()}
