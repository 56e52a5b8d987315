"""Which clips have a reason: its test is run part by part, and gives a bit of each clip's mask."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa

from curation.dataset.schema import BY_HAND
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, digest_of, score_of
from pipelines.catalog.scores.snapshot import Snapshot, at_places


@dataclass(frozen=True)
class Reason:
    """One way in which a clip can fail, and the bit of the mask that says whether it did."""

    text: str  # as stored in decisions/NAME.parquet
    filter: str  # the score or gate that it belongs to
    unscored: bool
    drops: bool
    bit: int
    column: str  # what `test` looks at: a value column, `gate` or `place`
    test: Callable[[np.ndarray], np.ndarray]  # which values of a piece of that column fail
    masked: ClipSet | None = None  # the clips for which `test` looks at `masked_column`, if they have a value there
    masked_column: str = ""

    def holds(self, scores: PartScores, rows: slice | np.ndarray) -> np.ndarray:
        """Which of these clips have this reason."""
        if isinstance(self.test, ClipSet):
            return np.asarray(self.test.where[rows])
        values = scores.column(self.column)[rows]
        if self.masked is not None:
            outside = scores.column(self.masked_column)[rows]
            values = np.where(self.masked.where[rows] & ~np.isnan(outside), outside, values)
        return self.test(values)

    def of_part(self, rows: slice) -> Reason:
        """The same reason for the part with these rows."""
        if self.masked is not None:
            return replace(self, masked=self.masked.of_part(rows))
        return replace(self, test=self.test.of_part(rows)) if isinstance(self.test, ClipSet) else self


def columns_read(found: Sequence[Reason]) -> list[str]:
    """The value columns that `masks` reads."""
    columns = (column for reason in found for column in (reason.column, reason.masked_column))
    return [column for column in columns if column not in ("gate", "place", "")]


def passing_clips(scores: Snapshot, found: Sequence[Reason]) -> ClipSet:
    bits = scores.map(_passing_in, list(found), step="filtering", columns=columns_read(found))
    return ClipSet.joined(scores.part_starts, bits)


def _passing_in(part: PartScores, found: Sequence[Reason]) -> np.ndarray:
    return part.reused(_kept_bits, occurring(found))


def _kept_bits(part: PartScores, found: Sequence[Reason]) -> np.ndarray:
    dropping = (clips for reason, clips in zip(found, holders(part, found), strict=True) if reason.drops)
    return (~ClipSet.any_of(part.clips, dropping)).bits


def occurring(found: Sequence[Reason]) -> list[Reason]:
    """Return a part's reasons without those that list none of its clips, and with their bits numbered anew.

    A result that is kept for these stays valid when somebody drops a clip of another part.
    """
    there = [reason for reason in found if not isinstance(reason.test, ClipSet) or reason.test]
    return [replace(reason, bit=bit) for bit, reason in enumerate(there)]


def keeps_of(found: Sequence[Reason], made: np.ndarray) -> np.ndarray:
    """Which of these masks have no reason that drops a clip."""
    return np.asarray((made & made.dtype.type(sum(1 << reason.bit for reason in found if reason.drops))) == 0)


def _rank(reason: Reason) -> int:
    """Of the reasons that hold for a clip only those of the lowest rank count: a person's choice, then gates."""
    return 0 if reason.filter == BY_HAND.name else 1 if reason.filter.startswith("gate:") else 2


def held(part: PartScores, found: Sequence[Reason]) -> list[ClipSet]:
    """Return for each reason the clips that fail its test, also where a manual choice or a gate overrides that.

    The bits of each comparison are kept. So after one threshold has moved, only that one's column is read.
    """
    compared = [reason for reason in found if not isinstance(reason.test, ClipSet)]

    def compare(missing: list[int]) -> list[np.ndarray]:
        new = [compared[number] for number in missing]
        part.read_ahead(score_of(part.by_name, column) for column in columns_read(new))
        return [np.packbits(reason.holds(part, slice(None))) for reason in new]

    keys = [_test_key(part, reason) for reason in compared]
    bits = iter(part.results.each(("comparisons",), keys, compare))
    return [reason.test if isinstance(reason.test, ClipSet) else ClipSet(part.clips, next(bits)) for reason in found]


def _test_key(part: PartScores, reason: Reason) -> str:
    codes = part.gates if reason.column == "gate" else part.labels.get(reason.column)
    return digest_of(reason.column, reason.test, reason.masked, reason.masked_column, codes)


def holders(part: PartScores, found: Sequence[Reason]) -> list[ClipSet]:
    """Return for each reason the clips that have it.

    A clip that a person has chosen has only that choice, and of the others one that a gate stopped only the gate.
    """
    failing = list(zip(found, held(part, found), strict=True))
    chosen = ClipSet.any_of(part.clips, (clips for reason, clips in failing if _rank(reason) == 0))
    stopped = ClipSet.any_of(part.clips, (clips for reason, clips in failing if _rank(reason) == 1))
    overridden_by_rank = (ClipSet(part.clips), chosen, chosen | stopped)
    return [clips - overridden_by_rank[_rank(reason)] for reason, clips in failing]


def masks(scores: PartScores, found: Sequence[Reason]) -> np.ndarray:
    """Per clip a whole number whose bits are those of the reasons that it has (see `holders`): unsigned (clips,).

    Beyond 64 reasons the numbers are Python's own, which is much slower.
    """
    planes: dict[int, np.ndarray] = {}  # eight bits at a time, in bytes: most of the work is done on those
    for reason, clips in zip(found, holders(scores, found), strict=True):
        if clips:
            byte, bit = divmod(reason.bit, 8)
            plane = planes.setdefault(byte, np.zeros(scores.clips, np.uint8))
            plane |= clips.where.view(np.uint8) * np.uint8(1 << bit)  # NumPy vectorises this, but not a shift of bytes
    kind = np.min_scalar_type((1 << max((reason.bit for reason in found), default=0) + 1) - 1)
    made = np.zeros(scores.clips, kind)
    for byte, plane in planes.items():
        if kind.hasobject:
            made |= plane.astype(object) << 8 * byte
        else:
            made.view(np.uint8).reshape(-1, kind.itemsize)[:, byte] = plane
    return made


def clips_with(scores: Snapshot, found: Sequence[Reason], any_of: Sequence[Reason]) -> ClipSet:
    """Return the clips that have one of the reasons `any_of`, which are some of `found`."""
    asked = (list(found), {reason.bit for reason in any_of})
    bits = scores.map(_with_any, *asked, step="filtering by verdict", columns=columns_read(found))
    return ClipSet.joined(scores.part_starts, bits)


def _with_any(part: PartScores, found: Sequence[Reason], bits: set[int]) -> np.ndarray:
    return holders_of_any(part, found, bits).bits


def holders_of_any(part: PartScores, found: Sequence[Reason], bits: set[int]) -> ClipSet:
    """Return the clips of a part that have a reason with one of these bits."""
    wanted = (clips for reason, clips in zip(found, holders(part, found), strict=True) if reason.bit in bits)
    return ClipSet.any_of(part.clips, wanted)


def overridden(scores: Snapshot, found: Sequence[Reason], places: Sequence[int]) -> list[list[str]]:
    """Return the filters and gates that would drop each of these clips without its manual choice."""
    return why(scores, [reason for reason in found if reason.filter != BY_HAND.name], places)


def why(scores: Snapshot, found: Sequence[Reason], places: Sequence[int]) -> list[list[str]]:
    """The reasons that drop each of these clips, by their places in `scores`; an empty list for one that is kept."""
    if not len(places):
        return []
    wanted = np.asarray(places, np.int64)
    table = at_places(scores, wanted, _why, list(found), step="reading verdicts", columns=columns_read(found))
    return list(table["reasons"].to_pylist())


def _why(part: PartScores, rows: np.ndarray, found: Sequence[Reason]) -> pa.Table:
    texts: list[list[str]] = [[] for _ in rows]
    for reason, clips in zip(found, holders(part, found), strict=True):
        if reason.drops:
            for number in np.flatnonzero(clips.has(rows)):
                texts[number].append(reason.text)
    return pa.table({"reasons": pa.array(texts, pa.list_(pa.string()))})
