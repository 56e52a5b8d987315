"""Balance: of the clips that pass all other rules, at most so many per source, and a budget of them, the best first.

With `content`, each clip has the weight 1/sqrt(size of its cluster), so a cluster's part of the budget grows with the
square root of its size. Nothing is random: the i-th best clip of a cluster has the turn (i + 1/2) / sqrt(size), and
clips are taken in turn until the next one would exceed the budget. A larger budget therefore only adds clips.
With `by`, the turn is the clips (or the time) of its value up to a clip, divided by that value's fraction. Without a
budget, the draw ends when the first value runs out.
Clips that are kept manually come first, and count towards both limits.

Parts give a few numbers for each passing clip, and DuckDB sorts these, on disk where they are many.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.advice import Advised
from curation.rules.rules import RulesError
from curation.rules.sampling_rules import BALANCE, Balance
from curation.scorers.duplicates import clusters as _clusters
from curation.scorers.duplicates.groups import clip_vectors
from pipelines.catalog.scores.clip_ids import clip_numbers
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.large_integers import rounding_errors
from pipelines.catalog.scores.part_scores import PartScores, reusable
from pipelines.catalog.scores.score_columns import low_column, most_first, value_counts
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.videos import run_videos, runs_of
from pipelines.catalog.tables.sql import text

QUALITY = ("aesthetic", "niqe", "sharpness")
"""What `best` is by default: the first of these that the dataset has."""
NO_EMBEDDING = -1
_DEFAULT_MOST = 256
_SHOWN_VALUES = 20
_MANUAL, _PRUNED = -1, 1  # of `tier`
_BEST_FIRST = "tier, value, rest, number, place"
_TURN = f"""CASE WHEN tier = {_MANUAL} THEN 0 ELSE
    (row_number() OVER (PARTITION BY cluster ORDER BY {_BEST_FIRST}) - 0.5::DOUBLE) / sqrt(size) END"""
_BY_CLUSTER = f"""drawn JOIN (SELECT cluster, count(*) AS size FROM drawn GROUP BY 1) USING (cluster)
    ORDER BY {_TURN}, {_BEST_FIRST}"""


def resolved(scores: Snapshot, balance: Balance) -> dict[str, Any]:
    """What the rule leaves to the dataset. Raises RulesError for what the dataset lacks."""
    found: dict[str, Any] = {"best": _best(scores, balance.best) or "clip_id"}
    if balance.by and scores.ungated:
        _check_values(scores, balance.by, balance)
    if balance.content and scores.ungated:
        if not (embedded := _embedded(scores)[1]):
            advice = "; add them with `clipmill score DATASET --set models.profile=offline`"
            raise RulesError(Advised(f"rules.{BALANCE}.content: no clip has an embedding", advice, "embed"))
        found["clusters"] = min(embedded, balance.clusters or min(_DEFAULT_MOST, math.ceil(math.sqrt(embedded / 2))))
    return found


def _check_values(scores: Snapshot, by: str, balance: Balance) -> None:
    labelled = {each.name: each for each in scores.filterable if each.kind == "label"}
    if by not in labelled:
        named = ", ".join(name for name, each in labelled.items() if each.labels and not name.endswith("_error"))
        raise RulesError(f"rules.{BALANCE}.by: this dataset has no column of labels called {by!r}; it has {named}")
    there = scores.once(("values", by), lambda: _summed(scores.map(_count_values, by, step="counting values")))
    if not there:
        raise RulesError(f"rules.{BALANCE}.by: no clip has a value of {by}")
    if unknown := [value for value in balance.weights if value not in there and value not in labelled[by].labels]:
        known = ", ".join(list(there)[:_SHOWN_VALUES])
        raise RulesError(f"rules.{BALANCE}.fractions: {by} has no value {unknown[0]!r}; it has {known}")


def _summed(counted: Iterable[Mapping[str, int]]) -> dict[str, int]:
    counts = Counter[str]()
    for some in counted:
        counts.update(some)
    return most_first(counts)


def labels_of(part: PartScores, by: str) -> pa.ChunkedArray:
    """The value of every clip as text, or null."""
    return part.stored([part.by_name[by].column]).column(0).cast(pa.string())


def _count_values(part: PartScores, by: str) -> dict[str, int]:
    return value_counts(labels_of(part, by))


def drawn_fractions(scores: Snapshot, balance: Balance, kept: ClipSet) -> dict[str, float]:
    """The fraction of the kept clips, or of their time, that each of the most frequent values of `by` has."""
    amounts = _summed(scores.map(_amounts, kept, balance.by, balance.is_timed, step="counting values"))
    total = sum(amounts.values())
    return {value: round(amount / total, 4) for value, amount in list(amounts.items())[:_SHOWN_VALUES]}


def _amounts(part: PartScores, kept: ClipSet, by: str, is_timed: bool) -> dict[str, int]:
    amounts = part.durations_us if is_timed else np.ones(part.clips, np.int64)
    table = pa.table({"label": labels_of(part, by), "amount": amounts}).filter(kept.where).drop_null()
    sums = table.group_by("label").aggregate([("amount", "sum")])
    return dict(zip(sums["label"].to_pylist(), sums["amount_sum"].to_pylist(), strict=True))


def _best(scores: Snapshot, asked: str | None) -> str | None:
    """`NAME:high` or `NAME:low`."""
    for name, _, end in (each.partition(":") for each in ([asked] if asked else QUALITY)):
        known = any(each.name == name and each.kind != "label" for each in scores.filterable)
        if known and scores.measured[scores.score(name).name].scored:
            if not (end := end or scores.score(name).better or ""):
                raise RulesError(
                    f"rules.{BALANCE}.best: say whether high or low values are better: write {name}:high or {name}:low"
                )
            return f"{name}:{end}"
        if asked and scores.ungated:
            raise RulesError(f"rules.{BALANCE}.best: no clip of this dataset has a number called {name!r}")
    return None


def _best_column(scores: Snapshot, balance: Balance) -> tuple[str | None, int]:
    """The value column that says which clips are best, and the sign that makes those the lowest."""
    name, _, end = (_best(scores, balance.best) or "").partition(":")
    return low_column(scores.score(name), "mean") if name else None, -1 if end == "high" else 1


def _values(part: PartScores, column: str | None, sign: int) -> np.ndarray:
    return np.zeros(part.clips, np.float32) if column is None else sign * part.column(column) + 0.0


def _embedded(scores: Snapshot) -> tuple[str, int]:
    """The model of most embeddings, and how many clips have one of it: those of two models cannot be compared."""

    def find() -> tuple[str, int]:
        return next(iter(_summed(scores.map(_count_models, step="counting embeddings")).items()), ("", 0))

    found: tuple[str, int] = scores.once("embedded", find)
    return found


@reusable
def _count_models(part: PartScores) -> dict[str, int]:
    return value_counts(_models(part))


def _models(part: PartScores) -> pa.ChunkedArray:
    clips = part.stored(["embedding_model", "embedding_error"])
    return pc.if_else(clips["embedding_error"].is_null(), clips["embedding_model"], None)


def _has_model(part: PartScores, model: str) -> np.ndarray:
    return np.asarray(pc.equal(_models(part), model).fill_null(False), bool)


def _vectors(scores: PartScores, wanted: np.ndarray) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Places and unit vectors of the wanted clips, a few thousand at a time."""
    embeddings = scores.read(["embedding"])["embedding"]
    places = np.flatnonzero(wanted & np.asarray(embeddings.is_valid(), bool))
    for some in (places[start : start + 8192] for start in range(0, len(places), 8192)):
        values = pc.list_flatten(embeddings.take(some)).to_numpy()
        yield some, np.nan_to_num(clip_vectors(values.reshape(len(some), 3, -1)))


Fitted = tuple[str, np.ndarray]
"""A model of embeddings, and the centroids of its clusters."""


def _fitted(scores: Snapshot, balance: Balance) -> Fitted | None:
    """The clusters are fitted to a sample of all clips, so no filter moves them."""
    count = resolved(scores, balance).get("clusters", 0)

    def fit() -> Fitted:
        model, size, smallest = _embedded(scores)[0], _clusters.sample_size(count), np.empty(0, np.uint64)
        for some in scores.map(_smallest_numbers, model, size, step="sampling embeddings"):
            smallest = np.sort(np.concatenate([smallest, some]))[:size]
        sample = [each for some in scores.map(_sample, model, smallest[-1], step="reading embeddings") for each in some]
        numbers, vectors = map(np.concatenate, zip(*sample, strict=True))
        return model, _clusters.train(vectors[np.argsort(numbers)], count)

    found: Fitted | None = scores.once(("centroids", count), fit) if count else None
    return found


def _smallest_numbers(part: PartScores, model: str, size: int) -> np.ndarray:
    return np.sort(clip_numbers(part)[_has_model(part, model)])[:size]


def _sample(part: PartScores, model: str, last: np.uint64) -> list[tuple[np.ndarray, np.ndarray]]:
    numbers = clip_numbers(part)
    wanted = _has_model(part, model) & (numbers <= last)
    return [(numbers[places], vectors) for places, vectors in _vectors(part, wanted)]


def _clusters_in(part: PartScores, fitted: Fitted | None) -> np.ndarray:
    def assign() -> np.ndarray:
        found = np.full(part.clips, NO_EMBEDDING, np.int32)
        if fitted is not None:
            for places, vectors in _vectors(part, _has_model(part, fitted[0])):
                found[places] = _clusters.assign(vectors, fitted[1])
        return found

    return np.asarray(part.once(("clusters", fitted and fitted[1].tobytes()), assign))


def dropped(
    scores: Snapshot, balance: Balance, passing: ClipSet, manual: ClipSet, pruned: ClipSet
) -> dict[str, ClipSet]:
    """By key of the rule, which of the passing clips it drops. `manual` ones stay.

    `pruned` ones are never drawn, but count in percentages and cluster sizes: pruning must not shrink its own decision.
    """

    def draw() -> dict[str, np.ndarray]:
        return {key: clips.bits for key, clips in _dropped(scores, balance, passing, manual, pruned).items()}

    drawn = scores.results.reused((BALANCE, balance, passing, manual, pruned), draw)
    return {key: ClipSet(scores.clips, bits) for key, bits in drawn.items()}


def _dropped(
    scores: Snapshot, balance: Balance, passing: ClipSet, manual: ClipSet, pruned: ClipSet
) -> dict[str, ClipSet]:
    column, sign = _best_column(scores, balance)
    columns = [] if column is None else [column]
    clips, us = balance.limit(len(passing))
    found: dict[str, ClipSet] = {}
    if balance.per_source is not None:
        given = (passing, manual, pruned, column, sign)
        with scores.gathered("drawn", _with_source, *given, step="limiting each video", columns=columns):
            found["per_source"] = ClipSet.at(scores.clips, _over_limit(scores, balance.per_source)) - manual
        passing -= found["per_source"]
    if balance.by and len(passing):
        given = (passing, manual, pruned, column, sign)
        with scores.gathered("drawn", _with_label, balance.by, *given, step="drawing by value", columns=columns):
            turns = _turns_by_value(balance)
            unused = scores.con.sql(f"SELECT place FROM ({turns}) WHERE turn IS NULL").to_arrow_reader()
            found["by"] = ClipSet.at(scores.clips, (batch["place"].to_numpy() for batch in unused))
            if balance.budget is not None:
                order = f"({turns}) WHERE turn IS NOT NULL ORDER BY turn, {_BEST_FIRST}"
                found["budget"] = ClipSet.at(scores.clips, _over_budget(scores, order, clips, us)) - manual
    elif clips is not None or us is not None:
        fitted = _fitted(scores, balance) if balance.content else None
        given = (passing, manual, pruned, column, sign)
        with scores.gathered("drawn", _with_cluster, fitted, *given, step="drawing the budget", columns=columns):
            order = _BY_CLUSTER if balance.content else f"drawn ORDER BY {_BEST_FIRST}"
            found["budget"] = ClipSet.at(scores.clips, _over_budget(scores, order, clips, us)) - manual
    return found


def _drawn(
    part: PartScores, passing: ClipSet, manual: ClipSet, pruned: ClipSet, column: str | None, sign: int
) -> dict[str, np.ndarray]:
    """The columns of `_BEST_FIRST`, and `us`, for the passing clips. DuckDB sorts NaN last."""
    rows = np.flatnonzero(passing.where)
    return {
        "tier": pruned.where[rows].view(np.int8) - manual.where[rows].view(np.int8),
        "value": _values(part, column, sign)[rows],
        "rest": sign * rounding_errors(part, column)[rows],
        "number": clip_numbers(part)[rows],
        "place": part.start + rows,
        "us": part.durations_us[rows].astype(np.int64),
    }


def _with_source(part: PartScores, passing: ClipSet, *others: Any) -> pa.Table:
    ids, edges = runs_of(part)
    videos = run_videos(part).take(np.repeat(np.arange(len(ids)), np.diff(edges))[passing.where])
    return pa.table(_drawn(part, passing, *others) | {"video": videos})


def _with_cluster(part: PartScores, fitted: Fitted | None, passing: ClipSet, *others: Any) -> pa.Table:
    return pa.table(_drawn(part, passing, *others) | {"cluster": _clusters_in(part, fitted)[passing.where]})


def _over_limit(scores: Snapshot, most: int) -> Iterator[np.ndarray]:
    rank = f"row_number() OVER (PARTITION BY hash(video) ORDER BY {_BEST_FIRST})"
    for batch in scores.con.sql(f"SELECT place FROM drawn QUALIFY {rank} > {most}").to_arrow_reader():
        yield batch["place"].to_numpy()


def _with_label(part: PartScores, by: str, passing: ClipSet, *others: Any) -> pa.Table:
    return pa.table(_drawn(part, passing, *others) | {"label": labels_of(part, by).filter(passing.where)})


def _turns_by_value(balance: Balance) -> str:
    """SQL for the clips with their `turn`, which is null for those that are not drawn whatever the budget."""
    cost, rest = "us" if balance.is_timed else "1", float(1 - sum(balance.weights.values()))
    cases = " ".join(
        f"WHEN label = {text(value)} THEN {float(part)}::DOUBLE" for value, part in balance.weights.items()
    )
    given = f"CASE {cases} END" if cases else "NULL::DOUBLE"
    last = "'inf'::DOUBLE" if balance.budget else "(SELECT min(total / weight) FROM weights)"
    return f"""WITH totals AS (
            SELECT label, sum({cost}) AS total, {given} AS given FROM drawn WHERE label IS NOT NULL GROUP BY label
        ), weights AS (
            SELECT label, total, nullif(coalesce(given, {rest} / count_if(given IS NULL) OVER ()), 0) AS weight
            FROM totals
        ), placed AS (
            SELECT *, (sum({cost}) OVER (PARTITION BY label ORDER BY {_BEST_FIRST}) - {cost} / 2) / weight AS due
            FROM drawn LEFT JOIN weights USING (label)
        )
        SELECT *, CASE WHEN tier = {_MANUAL} THEN 0 WHEN due <= {last} THEN due END AS turn FROM placed"""


def _over_budget(scores: Snapshot, order: str, clips: int | None, us: int | None) -> Iterator[np.ndarray]:
    """`order`: SQL for the clips in the order in which they are drawn."""
    sql = f"SELECT place, tier, us FROM {order}"
    budget, spent = us if clips is None else clips, 0
    for batch in scores.con.sql(sql).to_arrow_reader():
        usable = batch["tier"].to_numpy() != _PRUNED
        costs = usable * (batch["us"].to_numpy() if clips is None else 1)
        yield batch["place"].to_numpy()[~usable | (spent + np.cumsum(costs) > budget)]
        spent += int(costs.sum())


# ----------------------------------------------------------------------------------------------------------------------
# What `balance` does to each cluster, or to each value of its column, with examples from the best to the worst.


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


def balance_groups(scores: Snapshot, balance: Balance, before: ClipSet, after: ClipSet, examples: int) -> list[Group]:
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
