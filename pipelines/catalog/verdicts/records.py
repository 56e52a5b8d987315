"""What a saved decision records: a row for each clip, and a summary with the counts of its rules and repairs."""

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset import schema
from curation.rules.rules import AMONG
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, lasting
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.trims import trims
from pipelines.catalog.verdicts import balance as _balance
from pipelines.catalog.verdicts import split as _split
from pipelines.catalog.verdicts.bounds import Bound, masked_clips
from pipelines.catalog.verdicts.holders import Reason, columns_read, masks
from pipelines.catalog.verdicts.outcome import judge
from pipelines.catalog.verdicts.reasons import reasons

TABLE: pa.Schema = pa.schema(
    [
        pa.field("clip_id", pa.string(), metadata={"doc": "as in clips/"}),
        pa.field("keep", pa.bool_(), metadata={"doc": "the clip goes into the shards"}),
        pa.field("reasons", pa.list_(pa.string()), metadata={"doc": "every rule that drops it; empty when kept"}),
    ],
    metadata={"clipmill_schema": str(schema.VERSION)},
)


def reason_columns(found: Sequence[Reason], made: np.ndarray) -> list[pa.Array]:
    """The columns `keep` and `reasons` of TABLE for these masks."""
    occurring, which = np.unique(made, return_inverse=True)  # each list is made once, and taken as often as needed
    names = [[r.text for r in found if r.drops and mask >> r.bit & 1] for mask in occurring.tolist()]
    given = pa.array(names, pa.list_(pa.string())).take(which)
    return [pc.equal(pc.list_value_length(given), 0), given]


def decided(
    scores: Snapshot,
    bounds: Sequence[Bound],
    *,
    split: _split.Split | None = None,
    extra: Sequence[str] = (),
    batch_rows: int = 65536,
) -> Iterator[pa.RecordBatch]:
    """The rows of decisions/NAME.parquet (schema TABLE), in order of clip_id.

    The side in a `split` follows, and then the `extra` columns of clips/.
    """
    found = reasons(scores, bounds)
    sides = [_split.COLUMN] if split else []
    types = pa.schema([*TABLE, *sides, *[scores.clip_schema.field(name) for name in extra]], TABLE.metadata)
    with scores.gathered("decided", decided_part, found, split, extra, step="deciding", columns=columns_read(found)):
        for batch in scores.con.sql("SELECT * FROM decided ORDER BY clip_id").to_arrow_reader(batch_rows):
            cast = [column.cast(field.type) for column, field in zip(batch.columns, types, strict=True)]
            yield pa.RecordBatch.from_arrays(cast, schema=types)


def decided_part(
    part: PartScores, found: Sequence[Reason], split: _split.Split | None = None, extra: Sequence[str] = ()
) -> pa.Table:
    """Return the rows that `decided` has for a part's clips, in their order."""
    stored = part.stored(["clip_id", *extra])
    rows = pa.table([stored["clip_id"], *reason_columns(found, masks(part, found))], TABLE)
    if split:
        sides = pa.array(_split.SPLITS).take(_split.held_out(part, split).view(np.int8))
        rows = rows.append_column(_split.COLUMN, sides)
    for name in extra:
        rows = rows.append_column(stored.field(name), stored[name])
    return rows


def summary(scores: Snapshot, bounds: Sequence[Bound]) -> dict[str, Any]:
    """decisions/NAME.yaml without its name: the rules as given, their resolved values, and counts."""
    judged = judge(scores, bounds)
    result = judged.outcome
    kept, everything = result.kept, result.all
    rules: dict[str, Any] = {}
    for bound in bounds:
        name = bound.rule.score
        of = [r for r in result.reasons if r.filter == name and not r.unscored]
        alone = result.total(result.has([r for r in of if r.drops]))
        rules[name] = {
            "rule": bound.rule.as_data(),
            "resolved": bound.resolved(),
            "clips": {"scored": bound.scored, "unscored": bound.unscored, "dropped_alone": alone[0]},
            "seconds": {"dropped_alone": alone[1]},
        }
        if bound.ranked is not None:
            rules[name]["clips"]["ranked"] = bound.ranked
        if bound.rule.balance:
            rules[name]["resolved"] = _balance.resolved(scores, bound.rule.balance)
        if bound.rule.balance and bound.rule.balance.by and kept[0]:
            rules[name]["drawn"] = _balance.drawn_fractions(scores, bound.rule.balance, judged.kept)
        if bound.rule.split_by:
            rules[name]["clips"]["without_value"] = len(_split.without_value(scores, bound.rule.split_by) & judged.kept)
        if split := _split.split_of([bound.rule]):
            rules[name]["splits"] = _split.counts(scores, split, judged.kept, bound.crop)
            rules[name]["duplicates"] = "all" if bound.rule.all_duplicates else "passing"
        if name == schema.BY_HAND.name:
            stays, chosen = result.total(result.has([r for r in of if not r.drops])), bound.rule.keep + bound.rule.drop
            rules[name]["clips"] |= {"kept": stays[0], "missing": len(chosen) - stays[0] - alone[0]}
            rules[name]["seconds"] |= {"kept": stays[1]}
    record = {
        "schema": schema.VERSION,
        "clips": {"candidates": everything[0], "kept": kept[0], "dropped": everything[0] - kept[0]},
        "seconds": {
            "candidates": everything[1],
            "kept": kept[1],
            "dropped": round(everything[1] - kept[1], 6),
        },
        "digest": judged.digest,
        "gates": {
            name: result.total(result.has([r for r in result.reasons if r.text == f"gate:{name}"]))[0]
            for name in scores.gates
        },
        "rules": rules,
    }
    if any(bound.crop for bound in bounds):
        kinds = repaired(scores, judged.kept, bounds)
        record |= {"crop": "auto", "repaired": {kind: len(of) for kind, of in kinds.items()}}
        if trimmed := kinds["trimmed"]:
            lost_ms = scores.map(_trimmed_ms, trimmed, step="counting repairs", only=trimmed)
            record["trimmed_s"] = sum(lost_ms) / 1000
    if bounds and bounds[0].among:
        record[AMONG] = bounds[0].among.as_short_data()
    return record


def repairs(scores: PartScores) -> dict[str, np.ndarray]:
    """Which clips `crop: auto` crops, which it trims, and which lose repeated frames: bool (clips,)."""

    def shrinks(name: str) -> np.ndarray:
        after, before = (scores.column(scores.score(each).name) for each in (f"{name}.cropped", name))
        return after < before

    cropped = shrinks("width") | shrinks("height")
    return {"cropped": cropped, "trimmed": shrinks("frames"), "retimed": shrinks("rate_fps")}


def repaired(scores: Snapshot, kept: ClipSet, bounds: Sequence[Bound] = ()) -> dict[str, ClipSet]:
    """`repairs` of the kept clips, and if the bounds say `overlays: mask`, those that are `masked` instead."""
    kinds = {kind: clips & kept for kind, clips in scores.once("repairs", lambda: _repairs(scores)).items()}
    if masked := masked_clips(scores, bounds):
        kinds |= {"cropped": kinds["cropped"] - masked.uncropped, "masked": masked.clips & kept}
    return kinds


def _repairs(scores: Snapshot) -> dict[str, ClipSet]:
    found = list(scores.map(_repair_bits, step="counting repairs"))
    return {kind: ClipSet.joined(scores.part_starts, (some[kind] for some in found)) for kind in found[0]}


@lasting
def _repair_bits(part: PartScores) -> dict[str, np.ndarray]:
    return {kind: np.packbits(where) for kind, where in repairs(part).items()}


def _trimmed_ms(part: PartScores, clips: ClipSet) -> int:
    """What these clips lose by `crop: auto`."""
    rows, lost_ms = trims(part)
    return int(lost_ms[clips.has(rows)].sum())
