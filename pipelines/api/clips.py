"""What `clipmill.open` returns: `pipelines.selection.clips.Clips`, with what needs exports and jobs."""

from __future__ import annotations

import os
import warnings
from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import pyarrow as pa

from curation.plural import plural
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.transaction import open_for_reading
from pipelines.export.shards.write import export
from pipelines.report.following import following
from pipelines.search.examples import answers
from pipelines.selection import clips as catalog

if TYPE_CHECKING:
    import pandas as pd

    from pipelines.search.concept import Example


def open_clips(path: str | Path, decision: str | None = None) -> Clips:
    """Open the dataset at a path or URL: all its clips, or those that a saved decision keeps.

    Raises:
        ValueError: there is no such dataset or decision.
    """
    clips = Clips(open_catalog(Dataset(path).storage.uri))  # a script may change its working directory
    open_for_reading(clips.dataset)
    len(clips)  # raises now if it cannot be read
    return clips if decision is None else clips.decision(decision)


class Clips(catalog.Clips):
    """Clips of a dataset: `len`, iteration, and indexing by position, slice or clip id. Made by `clipmill.open`."""

    def join(self, table: pa.Table | pd.DataFrame | Mapping[str, Any]) -> Self:
        """Store the table's columns in the dataset, matched by its column `clip_id`. Returns this selection.

        Raises:
            ValueError: a name is in use, a column is not scalar, or ids repeat or match no clip.
        """
        from pipelines.changes.join import join  # brings the job's modules

        if hasattr(table, "reset_index"):
            table = table.reset_index(drop="clip_id" in table.columns)  # type: ignore[union-attr]
        with following():
            done = join(self.dataset, pa.table(table))
        for line in done.warnings():
            warnings.warn(line, stacklevel=2)
        if done.unknown:
            warnings.warn(f"rows whose clip_id is not in {self.path}: {done.unknown}", stacklevel=2)
        return self

    def concept(
        self,
        name: str,
        text: str | None = None,
        *,
        yes: Iterable[Example] = (),
        no: Iterable[Example] = (),
        reset: Iterable[Example] = (),
        ask: str | None = None,
        decision: str | None = None,
        address: str | None = None,
        progress: bool = True,
    ) -> Self:
        """Give all clips of the dataset the probability that they show something, as `clipmill concept` does.

        Returns this selection, which has the column `name`. The other arguments are the options of that command.

        Raises:
            ValueError: the definition or an example is wrong, or a job is writing to the dataset.
        """
        from pipelines.api.whole_job import run_models  # brings the job's modules
        from pipelines.job.status.progress import Display
        from pipelines.search import concept

        concept.define(
            self.dataset, name, concept.definition(text, ask, yes=yes, no=no, reset=reset, decision=decision)
        )
        if concept.needs_models(self.dataset, name):
            with Display() if progress else nullcontext(lambda _: None) as show:
                run_models(self.dataset, name, decision, address, show)
        with following():
            concept.apply(self.dataset, name)
        return self

    def examples(self, concept: str) -> dict[str, bool]:
        """The answers that a concept has in the whole dataset, by clip id."""
        return answers(self.catalog.edits, concept)

    def export(self, folder: str | Path, trainer: str = "folder", **options: Any) -> str:
        """Write the clips as files with captions and a trainer's configuration, to a folder or URL. Returns it.

        Args:
            trainer: as for `clipmill export --for`.
            options: `model`, `caption`, `caption_template`, `piece_captions`, `trigger`, `even_motion`, `batch_size`,
                `real_size`, `restore_deleted` and `renew` as in that command; `lengths` in frames; `columns` as a list;
                `size` or `exact_size` as (width, height).

        Raises:
            ValueError: the export is not possible; the message says why.
        """
        from pipelines.spec.changes import job_models
        from pipelines.trainers.formats.all import TRAINERS  # brings the encoders
        from pipelines.trainers.run import Order, export_for

        if trainer not in TRAINERS:
            raise ValueError(f"no trainer is called {trainer!r}; there are: {', '.join(TRAINERS)}")
        order, target = Order(trainer, job_models=job_models, **options), os.path.expanduser(folder)
        plan, written = export_for(self.dataset, replace(order, decision=self._decision()), target)
        absent = len(self) - len(plan.clips) + len(written.left_out) - len(plan.left_out)
        for note in [
            *plan.notes,
            *[f"{absent} of {plural(len(self), 'clip is', 'clips are')} left out; see {target}/left-out.csv"]
            * bool(absent),
        ]:
            warnings.warn(note, stacklevel=2)
        return target

    def write_shards(self, *, shard_bytes: int = 500 * 10**6, shard_clips: int = 1000, **options: Any) -> list[str]:
        """Write WebDataset shards into the dataset's `shards/` folder. Returns their paths.

        Args:
            options: as for `clipmill export`, such as `codec="h264", size=(832, 480), fps=16` or `columns=["flow_dx"]`.
        """
        name = self._decision()
        index = export(self.dataset, name, shard_bytes=shard_bytes, shard_clips=shard_clips, **options)
        for warning in index.get("warnings", ()):
            warnings.warn(warning, stacklevel=2)
        folder = self.dataset.storage.url(f"shards/{name}")
        if index["errors"]:
            warnings.warn(
                f"{plural(index['errors'], 'clip')} could not be exported; see {folder}/errors.parquet", stacklevel=2
            )
        return [f"{folder}/{shard['url']}" for shard in index["shardlist"]]

    def _changing(self) -> AbstractContextManager[None]:
        return following()

    def _decision(self) -> str:
        """The name of a decision that keeps exactly these clips."""
        record = self.as_decision().record
        assert record is not None
        return str(record["name"])
