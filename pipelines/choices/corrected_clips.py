"""Saved decisions after a correction: the corrected clips and their copies are judged again, and no others."""

from collections.abc import Collection, Mapping
from tempfile import TemporaryDirectory
from typing import Any

import pyarrow as pa

from curation.decisions.by_part import Scores
from curation.decisions.copies import copies_of
from curation.decisions.decide import TABLE
from curation.decisions.part_scores import PartScores
from curation.decisions.rules import RulesError
from curation.decisions.sampling_rules import COPIES
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import bounds_of, decision_parts, names, parts_in_sql, read_decision, save
from pipelines.catalog.decisions.row_updates import change_choices, current_rows, is_current, replace_rows, saved_rows


def judge_again(
    dataset: Dataset, scores: Scores, clip_ids: Collection[str], choices: Mapping[str, Mapping[str, str | None]]
) -> None:
    """The caller holds `locked`. `choices` are the manual choices that change, by decision and clip id."""
    for name in names(dataset):
        try:
            record = read_decision(dataset, name)
        except DatasetError:  # it cannot be read
            continue
        change_choices(record, choices.get(name, {}))
        try:
            _judge(dataset, scores, record, pa.array(clip_ids, pa.string()))
        except RulesError:  # its set or column is gone, but its choices count again once it is saved anew
            replace_rows(dataset, record, pa.array([], pa.string()))


def _judge(dataset: Dataset, scores: Scores, record: dict[str, Any], affected: pa.Array) -> None:
    """With the thresholds that the decision has recorded: a percentage is not resolved again."""
    name, bounds = record["name"], bounds_of(scores, record)
    if COPIES in record["rules"]:
        copies = saved_rows(dataset, name, pa.array(copies_of(scores, affected.to_pylist()), pa.string()))
        affected = pa.concat_arrays([affected, *copies["clip_id"].chunks])
    if is_current(dataset, name, scores, bounds, affected):
        save(dataset, scores, bounds, name)
    else:  # it is outdated for other clips, and stays so
        added = current_rows(scores, bounds, affected)
        replace_rows(dataset, record | _totals(dataset, scores, name, affected, added), affected, added)


def _totals(
    dataset: Dataset, scores: Scores, name: str, affected: pa.Array, added: list[pa.Table]
) -> dict[str, dict[str, float]]:
    """Of the saved rows, with the added ones in place of the affected."""
    con, columns = scores.con, ["clip_id", "keep"]
    con.register("affected", pa.table({"clip_id": affected}))
    con.register("added", pa.concat_tables(each.select(columns) for each in (TABLE.empty_table(), *added)))
    with TemporaryDirectory(prefix="clipmill-") as folder, scores.gathered("durations", _durations, step="counting"):
        saved = parts_in_sql(decision_parts(dataset, name), folder)
        others = f"SELECT clip_id, keep FROM {saved} ANTI JOIN affected USING (clip_id)"
        rows = f"({others} UNION ALL FROM added) LEFT JOIN durations USING (clip_id)"
        found = con.execute(f"SELECT keep, count(*), coalesce(sum(duration_s), 0) FROM {rows} GROUP BY 1").fetchall()
    groups = {"candidates": (True, False), "kept": (True,), "dropped": (False,)}
    return {
        "clips": {key: sum(clips for keep, clips, _ in found if keep in of) for key, of in groups.items()},
        "seconds": {key: round(sum((s for keep, _, s in found if keep in of), 0.0), 6) for key, of in groups.items()},
    }


def _durations(part: PartScores) -> pa.Table:
    return part.stored(["clip_id", "duration_s"])
