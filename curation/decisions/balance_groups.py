"""What `balance` does to each cluster, or to each value of its column, with examples from the best to the worst."""

from collections import Counter, defaultdict
from typing import NamedTuple

import numpy as np
import pyarrow.compute as pc

from curation.decisions.balance import Fitted, _best_column, _clusters_in, _fitted, _values, labels_of
from curation.decisions.by_part import Scores
from curation.decisions.clip_ids import clip_numbers
from curation.decisions.clip_set import ClipSet
from curation.decisions.part_scores import PartScores
from curation.decisions.sampling_rules import Balance


class Group(NamedTuple):
    """A cluster or a value: its clips before and after the rule, and the places of some."""

    name: str
    before: int
    after: int
    examples: list[int]


class _Example(NamedTuple):
    """They are in order from the best to the worst. A clip without the score is the worst."""

    value: float
    number: int
    place: int


def balance_groups(scores: Scores, balance: Balance, before: ClipSet, after: ClipSet, examples: int) -> list[Group]:
    """Return the groups of the clips `before`, the largest first. Raises RulesError if there are no clusters."""
    fitted = None if balance.by else _fitted(scores, Balance(content=True, clusters=balance.clusters))
    column, sign = _best_column(scores, balance)
    sizes, kept, found = Counter[str](), Counter[str](), defaultdict[str, list[_Example]](list)
    asked = (balance.by, fitted, column, sign, before, after, examples)
    for groups in scores.map(_groups_in, *asked, step="counting groups", columns=[column] if column else []):
        for name, size, staying, some in groups:
            sizes[name] += size
            kept[name] += staying
            found[name] += some
    result = []
    for name, size in sizes.most_common():
        best_first = sorted(found[name])
        places = [best_first[at].place for at in _spread(len(best_first), examples)]
        result.append(Group(name, size, kept[name], places))
    return result


def _groups_in(
    part: PartScores,
    by: str | None,
    fitted: Fitted | None,
    column: str | None,
    sign: int,
    before: ClipSet,
    after: ClipSet,
    examples: int,
) -> list[tuple[str, int, int, list[_Example]]]:
    group, names = _group_numbers(part, by, fitted)
    values, numbers = np.nan_to_num(_values(part, column, sign), nan=np.inf), clip_numbers(part)
    rows = before.places()
    rows = rows[np.lexsort((numbers[rows], values[rows], group[rows]))]
    found = []
    for members in np.split(rows, np.flatnonzero(np.diff(group[rows])) + 1) if len(rows) else ():
        shown = members[_spread(len(members), examples)].tolist()
        some = [_Example(float(values[row]), int(numbers[row]), part.start + row) for row in shown]
        found.append((names[group[members[0]]], len(members), int(after.where[members].sum()), some))
    return found


def _group_numbers(part: PartScores, by: str | None, fitted: Fitted | None) -> tuple[np.ndarray, list[str]]:
    """Return each clip's cluster or value as a number, and the name of each number."""
    if by is None:
        clusters = range(1, 1 + (0 if fitted is None else len(fitted[1])))
        return _clusters_in(part, fitted) + 1, ["No embedding", *(f"Cluster {number}" for number in clusters)]
    labels = labels_of(part, by)
    values = labels.drop_null().unique()
    return np.asarray(pc.index_in(labels, values).fill_null(-1)) + 1, ["No value", *values.to_pylist()]


def _spread(count: int, most: int) -> np.ndarray:
    """Return up to `most` evenly spaced positions, with the first and the last."""
    return np.linspace(0, count - 1, min(most, count)).astype(int)
