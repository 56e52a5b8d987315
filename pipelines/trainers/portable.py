"""A written export for another machine: its files, and a configuration that names them from where they are put."""

from pathlib import Path

from curation.dataset.made_from import why_stale
from pipelines.catalog.dataset import DatasetError
from pipelines.trainers._destination import Destination
from pipelines.trainers._masks import mask_name
from pipelines.trainers.plan import ExportPlan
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


class PortableExport:
    """The export of an order, as it is in a folder. Raises DatasetError if that holds another one.

    Attributes:
        name: of the folder on the other machine, in the trainer's working directory.
        stale: why the folder is not what the plan would write; "" if it is.
    """

    def __init__(self, dataset_name: str, order: Order, plan: ExportPlan, folder: Path) -> None:
        self._trainer, self._model = _trainer(order), model_of(order)
        self._record = open_folder(folder, self._trainer, self._model.name if self._model else None)
        self.name = f"{dataset_name}-{folder.name}".replace("[", "(").replace("]", ")")  # see `reads_patterns`
        self._out = _Unpacked(folder, self.name)
        self.stale = why_stale(self._record.made_from, plan.made_from)

    @property
    def is_begun(self) -> bool:
        return bool(self._record.files)

    @property
    def choices(self) -> dict[str, str] | None:
        """Those that the folder was written with, if it has recorded them."""
        return self._record.choices

    @property
    def next_step(self) -> str:
        return self._trainer.next_step(self._out)

    def files(self) -> tuple[dict[str, int], dict[str, bytes]]:
        """Return the sizes of the files to copy, and the content of the trainer's own, which replace the stored ones.

        Raises:
            DatasetError: the export is stale.
            OSError: it cannot be read.
        """
        if self.stale:
            raise DatasetError(f"this export is not up to date, as {self.stale}; write it first")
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
