"""The driver's part in a long video whose steps several workers share (see `curation.dataset.steps`).

A worker that hands steps over ends its item. Each step becomes an item, and after the last one the video's own item
runs again, up to the next handover or to its report. The caller of `stream` sees none of this but the progress.
"""

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa

from curation.dataset.steps import set_idle
from curation.dataset.storage import Storage


@dataclass
class LongVideo:
    """One that is under way.

    Attributes:
        handover: the note of its worker, until that worker's item has ended.
        open_steps: names of its steps' items that have not ended.
        failure: the outcome of a step that failed for good.
    """

    uri: str
    block: pa.Table
    handover: dict[str, Any] | None = None
    open_steps: set[str] = field(default_factory=set)
    failure: str | None = None
    _asked: dict[str, Any] = field(default_factory=lambda: {"handed_over": []})
    _finished: dict[str, float] = field(default_factory=dict)
    _fraction: float = 0.0
    _segments: set[int] = field(default_factory=set)

    def steps(self) -> Iterator[tuple[str, pa.Table]]:
        """The items of the steps that were handed over."""
        note, self.handover = self.handover or {}, None
        self._asked = {"source": note["source"], "handed_over": [*self._asked["handed_over"], *note["steps"]]}
        for step in note["steps"]:
            self.open_steps.add(name := f"{self.uri} ({step})")
            yield name, self._with({**self._asked, "only": step, "item": name})

    def rest(self) -> pa.Table:
        """The block of the video's own item after its steps."""
        return self._with(self._asked)

    def progress(self, note: dict[str, Any]) -> dict[str, Any]:
        """The note of a `progress` event, from a worker's message about finished steps."""
        self._finished.update(note["fractions"])
        self._fraction = max(self._fraction, min(1.0, round(sum(self._finished.values()), 9)))
        return {"fraction": self._fraction, "duration_s": note["duration_s"]}

    def is_new(self, receipt: dict[str, Any]) -> bool:
        """A worker also repeats the receipts of the steps that were finished before."""
        known = receipt["index"] in self._segments
        self._segments.add(receipt["index"])
        return not known

    def _with(self, asked: dict[str, Any]) -> pa.Table:
        return self.block.append_column("steps", pa.array([json.dumps(asked)]))


def tell_workers(block: pa.Table, *, idle: bool) -> None:
    """Say whether workers are idle, in the dataset that this block of a source names."""
    if "dataset" in block.column_names:
        with suppress(OSError):  # the writer reports a dataset that takes nothing
            set_idle(Storage(block["dataset"][0].as_py()), idle)
