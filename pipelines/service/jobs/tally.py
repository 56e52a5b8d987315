"""What a dataset holds so far, in numbers: from the Parquet parts that its job has written.

Parts never change once they are there, so each is read once, and only the columns that are counted. A source whose file
changed between two runs counts twice until the job's last step has merged the parts.
"""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.schema import scores_of
from curation.errors import NOT_APPLICABLE
from curation.fetch.member import file_name
from curation.storage.arrow_memory import arrow_file
from pipelines.catalog.dataset import NEXT, Dataset, is_compacted
from pipelines.catalog.tables.sql import COSTS, LOSSES
from pipelines.inputs.uploads import upload_name

MOST_EXAMPLES = 3
BROKEN = ("truncated", "not_a_video", "undecodable", "no_frames", "no_dimensions", "no_timestamps", "no_video_stream")
"""The reasons that blame the file. After a timeout or a crash, an upload may be the only copy of a good video."""


@dataclass
class Tally:
    """Sums over a dataset. Adding two gives that of both.

    Attributes:
        sources: by status: ok, failed, duplicate.
        reasons: failed sources by reason.
        examples: the reasons and the file names of a few of them.
        score_errors: clips that could not be scored, by score.
        without_clips: sources that were read whole and gave no clip.
        broken_uploads: failed sources that `delete_broken` would delete.
        cpu_s: processor seconds by stage.
        lost_s: seconds of video lost, by the column of `sources` that counts them.
    """

    sources: Counter[str] = field(default_factory=Counter)
    reasons: Counter[str] = field(default_factory=Counter)
    examples: tuple[tuple[str, str], ...] = ()
    score_errors: Counter[str] = field(default_factory=Counter)
    without_clips: int = 0
    broken_uploads: int = 0
    clips: int = 0
    video_s: float = 0.0
    kept_s: float = 0.0
    cpu_s: Counter[str] = field(default_factory=Counter)
    lost_s: Counter[str] = field(default_factory=Counter)

    def __add__(self, other: Tally) -> Tally:
        return Tally(*(getattr(self, name) + getattr(other, name) for name in self.__dataclass_fields__))

    @property
    def sources_done(self) -> int:
        return sum(self.sources.values())


class Tallies:
    """Tallies of datasets, each part of which is read once."""

    def __init__(self) -> None:
        self._parts: dict[str, dict[str, Tally]] = {}

    def of(self, dataset: Dataset) -> Tally:
        """What is there now. Parts that vanish while they are read (the job merges them) are counted as they come."""
        names = [f"{folder}/{part}" for folder in ("sources", "clips") for part in dataset.part_files(folder)]
        known = self._parts.get(str(dataset), {})
        parts: dict[str, Tally] = {}
        for name in names:
            is_rewritten = is_compacted(name.partition("/")[2].removeprefix(NEXT))  # at the end of every job
            kept = None if is_rewritten else known.get(name)
            try:
                parts[name] = kept or (_sources if name.startswith("sources") else _clips)(dataset, name)
            except OSError, pa.ArrowInvalid:
                continue
        self._parts[str(dataset)] = parts
        return sum(parts.values(), Tally())

    def forget(self, dataset: Dataset) -> None:
        """Drop what is kept about a dataset."""
        self._parts.pop(str(dataset), None)


def _sources(dataset: Dataset, name: str) -> Tally:
    table = dataset.read_table(name)
    failed = table.filter((pc.field("status") == "failed") | (pc.field("reason") == "truncated"))
    is_whole = (pc.field("status") == "ok") & ~pc.field("reason").isin(["truncated"])
    broken = failed.filter((pc.field("status") == "failed") & pc.field("reason").isin(BROKEN))
    return Tally(
        without_clips=len(table.filter(is_whole & (pc.field("clips") == 0))),
        broken_uploads=sum(bool(upload_name(dataset.storage, uri)) for uri in broken["source_uri"].to_pylist()),
        sources=_counts(table["status"]),
        reasons=_counts(failed["reason"]),
        examples=_examples(failed),
        clips=int(_sum(table["clips"])),
        video_s=_sum(table["duration_s"]),
        kept_s=_sum(table["kept_s"]),
        cpu_s=Counter({stage: _sum(table[column]) for column, stage in COSTS.items() if column in table.column_names}),
        lost_s=Counter({column: _sum(table[column]) for column in LOSSES}),
    )


def _examples(failed: pa.Table) -> tuple[tuple[str, str], ...]:
    found = []
    for reason in pc.unique(failed["reason"]).drop_null().to_pylist():
        uris = failed.filter(pc.field("reason") == reason)["source_uri"][:MOST_EXAMPLES].to_pylist()
        found += [(reason, file_name(uri)) for uri in uris]
    return tuple(found)


def _clips(dataset: Dataset, name: str) -> Tally:
    file = pq.ParquetFile(arrow_file(dataset.storage.read(name)))
    columns = {f"{score.column}_error": score.name for score in scores_of(file.schema_arrow)}
    there = set(file.schema_arrow.names)
    table = file.read([column for column in columns if column in there])
    errors = {columns[column]: _failures(table[column]) for column in table.column_names}
    return Tally(score_errors=Counter({score: number for score, number in errors.items() if number}))


def _failures(errors: pa.ChunkedArray) -> int:
    return sum(n for error, n in _counts(errors.drop_null()).items() if error.partition(":")[0] not in NOT_APPLICABLE)


def _counts(column: pa.ChunkedArray) -> Counter[str]:
    counted: list[dict[str, Any]] = pc.value_counts(column).to_pylist()
    return Counter({str(each["values"]): each["counts"] for each in counted})


def _sum(column: pa.ChunkedArray) -> float:
    return float(pc.sum(column).as_py() or 0.0)
