"""Balance: of the clips that pass all other rules, at most so many per source, and a budget of them, the best first.

With `content`, each clip has the weight 1/sqrt(size of its cluster), so a cluster's part of the budget grows with the
square root of its size. Nothing is random: the i-th best clip of a cluster has the turn (i + 1/2) / sqrt(size), and
clips are taken in turn until the next one would exceed the budget. A larger budget therefore only adds clips.
Clips that are kept manually come first, and count towards both limits.
"""

import math
from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.decisions.rules import RulesError
from curation.decisions.sampling_rules import BALANCE, Balance
from curation.decisions.score_table import ScoreTable, low_column
from curation.scorers.duplicates import clusters as _clusters
from curation.scorers.duplicates.groups import clip_vectors

QUALITY = ("aesthetic", "niqe", "sharpness")
"""What `best` is by default: the first of these that the dataset has."""
NO_EMBEDDING = -1
_DEFAULT_MOST = 256
ODD = np.uint64(0x9E3779B97F4A7C15)  # 2^64 over the golden ratio: spreads the bits of what it multiplies


def clip_numbers(scores: ScoreTable) -> np.ndarray:
    """Half of each clip's id as a number: (clips,) uint64."""

    def read() -> np.ndarray:
        numbers = np.empty(scores.clips, np.uint64)
        for rows, table in scores.stream(["clip_id"]):
            halves = pc.binary_slice(pc.ascii_rpad(table["clip_id"], 16).cast(pa.binary()), 0, 16)
            halves = halves.combine_chunks().cast(pa.binary(16))
            words = np.frombuffer(halves.buffers()[1], np.uint64).reshape(-1, 2)[halves.offset :][: len(halves)]
            numbers[rows] = words[:, 0] ^ words[:, 1] * ODD
        return numbers

    return np.asarray(scores.once("clip numbers", read))


def resolved(scores: ScoreTable, balance: Balance) -> dict[str, Any]:
    """What the rule leaves to the dataset. Raises RulesError for what the dataset lacks."""
    found: dict[str, Any] = {"best": _best(scores, balance.best) or "clip_id"}
    if balance.content and scores.ungated:
        if not (embedded := int(_embedded(scores)[1].sum())):
            raise RulesError(
                f"rules.{BALANCE}.content: no clip has an embedding; add them with "
                "`clipmill score DATASET --set models.profile=offline`"
            )
        found["clusters"] = min(embedded, balance.clusters or min(_DEFAULT_MOST, math.ceil(math.sqrt(embedded / 2))))
    return found


def _best(scores: ScoreTable, asked: str | None) -> str | None:
    """`NAME:high` or `NAME:low`."""
    for name, _, end in (each.partition(":") for each in ([asked] if asked else QUALITY)):
        known = any(each.name == name and each.kind != "label" for each in scores.filterable)
        if known and scores.measured[scores.score(name).name].scored:
            if not (end := end or scores.score(name).better or ""):
                raise RulesError(f"rules.{BALANCE}.best: say which end is better: write {name}:high or {name}:low")
            return f"{name}:{end}"
        if asked and scores.ungated:
            raise RulesError(f"rules.{BALANCE}.best: no clip of this dataset has a number called {name!r}")
    return None


def best_first(scores: ScoreTable, balance: Balance) -> np.ndarray:
    """All places, the best clip first; clips without the score come last. Ids break ties, as a shuffle would."""
    best = _best(scores, balance.best)

    def order() -> np.ndarray:
        if best is None:
            return np.argsort(clip_numbers(scores))
        name, _, end = best.partition(":")
        values = scores.column(low_column(scores.score(name), "mean"))
        return np.lexsort((clip_numbers(scores), -values if end == "high" else values))

    return np.asarray(scores.once(("best first", best), order))


def _embedded(scores: ScoreTable) -> tuple[str, np.ndarray]:
    """The model of most embeddings, and which clips have one of it: those of two models cannot be compared."""

    def find() -> tuple[str, np.ndarray]:
        models = pa.concat_tables(table for _, table in scores.stream(["embedding_model", "embedding_error"]))
        names = pc.if_else(models["embedding_error"].is_null(), models["embedding_model"].cast(pa.string()), None)
        counts = {each["values"]: each["counts"] for each in pc.value_counts(names.drop_null()).to_pylist()}
        model = min(counts, key=lambda name: (-counts[name], name), default="")
        return model, np.asarray(pc.equal(names, model).fill_null(False), bool)

    found: tuple[str, np.ndarray] = scores.once("embedded", find)
    return found


def _vectors(scores: ScoreTable, wanted: np.ndarray) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Places and unit vectors of the wanted clips, a few thousand at a time."""
    for rows, table in scores.stream(["embedding"]):
        places = np.flatnonzero(wanted[rows] & np.asarray(table["embedding"].is_valid(), bool))
        for some in (places[start : start + 8192] for start in range(0, len(places), 8192)):
            values = pc.list_flatten(table["embedding"].take(some)).to_numpy()
            yield some + rows.start, np.nan_to_num(clip_vectors(values.reshape(len(some), 3, -1)))


def clusters_of(scores: ScoreTable, balance: Balance) -> np.ndarray:
    """The cluster of every clip, or NO_EMBEDDING: (clips,). They are fitted to all clips, so no filter moves them."""
    count = resolved(scores, balance).get("clusters", 0)

    def cluster() -> np.ndarray:
        found, embedded, numbers = (
            np.full(scores.clips, NO_EMBEDDING, np.int32),
            _embedded(scores)[1],
            clip_numbers(scores),
        )
        if not count:
            return found
        last = np.sort(numbers[embedded])[: _clusters.sample_size(count)][-1]
        places, vectors = map(np.concatenate, zip(*_vectors(scores, embedded & (numbers <= last)), strict=True))
        centroids = _clusters.train(vectors[np.argsort(numbers[places])], count)
        for places, vectors in _vectors(scores, embedded):
            found[places] = _clusters.assign(vectors, centroids)
        return found

    return np.asarray(scores.once(("clusters", count), cluster))


def _ranks(groups: np.ndarray) -> np.ndarray:
    """For each element, how many of its group come before it."""
    order = np.argsort(groups, kind="stable")
    ordered, ranks = groups[order], np.empty(len(groups), np.int64)
    starts = np.flatnonzero(np.concatenate([[True], ordered[1:] != ordered[:-1]]))
    ranks[order] = np.arange(len(groups)) - np.repeat(starts, np.diff(np.append(starts, len(groups))))
    return ranks


def dropped(
    scores: ScoreTable, balance: Balance, passing: np.ndarray, manual: np.ndarray, pruned: np.ndarray
) -> dict[str, np.ndarray]:
    """By key of the rule, which of the passing clips it drops: bool (clips,). `manual` ones stay.

    `pruned` ones are never drawn, but count in percentages and cluster sizes: pruning must not shrink its own decision.
    """
    order = best_first(scores, balance)
    order = order[passing[order]]
    order = order[np.argsort(pruned[order].view(np.int8) - manual[order].view(np.int8), kind="stable")]
    clips, us = balance.limit(len(order))
    found: dict[str, np.ndarray] = {}

    def keep(key: str, stays: np.ndarray) -> np.ndarray:
        stays |= manual[order]
        found[key] = np.zeros(scores.clips, bool)
        found[key][order[~stays]] = True
        return np.asarray(order[stays])

    if balance.per_source is not None:
        order = keep("per_source", _ranks(scores.source[order]) < balance.per_source)
    if balance.content:
        cluster = clusters_of(scores, balance)[order] - NO_EMBEDDING
        turns = (_ranks(cluster) + 0.5) / np.sqrt(np.bincount(cluster)[cluster])
        order = order[np.argsort(np.where(manual[order], 0, turns), kind="stable")]
    usable = ~pruned[order]
    if clips is not None:
        keep("budget", usable & (np.cumsum(usable) <= clips))
    elif us is not None:
        keep("budget", usable & (np.cumsum(scores.columns.us[order] * usable) <= us))
    return found
