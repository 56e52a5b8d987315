"""What the page does in the background: writing shards, and keeping their version."""

from typing import Any

from curation.dataset.shard_listing import entries
from curation.dataset.versions import Versions
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.words.formatting import clip_count
from pipelines.dashboard._scoring import without_advice
from pipelines.dashboard._task import Task
from pipelines.dashboard.export_dialog import Export, exported_words
from pipelines.export.shards.named_versions import keep_version


class WritingShards(Task):
    """The export that Decide's button also runs."""

    def __init__(self, dataset: Dataset, name: str) -> None:
        self._export = Export(dataset, name, on_progress=self._note)
        super().__init__()

    def _work(self) -> dict[str, Any]:
        made = self._export.write()
        message = exported_words(self._export.dataset, self._export.name, made)
        notes = [without_advice(warning) for warning in made.get("warnings", ())]
        return {
            "message": message,
            "failed": bool(made["errors"]) or not made["clips"],
            "notes": [note for note, _ in notes],
            "stale": self._export.name if any(action for _, action in notes) else None,
        }


class Keeping(Task):
    """Reads every shard against its checksums first, as `export --keep` does."""

    STOPPED = "Keeping was stopped. Keep the version under the same name to finish it."

    def __init__(self, versions: Versions, name: str, holder: str | None) -> None:
        self._versions, self._name, self._holder = versions, name, holder
        super().__init__()

    def _work(self) -> dict[str, Any]:
        total = sum(entry["nsamples"] for entry in entries(self._versions.listing()))

        def show(done: int) -> None:
            self._note(done, total, f"checking and keeping the shards of {self._versions.name}")

        hold = keep_version(self._versions, self._name, show, holder=self._holder)
        return {
            "message": f"Version {hold.version} is kept as {hold.name}, with {clip_count(hold.clips)}.",
            "failed": False,
        }
