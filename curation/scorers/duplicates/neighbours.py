"""For each clip, the most similar one that ranks before it, searched within clusters (as SemDeDup, arXiv 2303.09540).

A clip is at home in its nearest cluster, and is compared with those at home in its `PROBES` nearest ones. Either clip
of a pair can find the other.
"""

import math
from collections.abc import Iterator
from operator import itemgetter

import numpy as np
from numpy.typing import NDArray

from curation.scorers.duplicates import signature
from curation.scorers.duplicates.clusters import Vectors, assign, nearest, train

Records = NDArray[np.void]
"""Clips as `records` makes them."""
MATCH = np.dtype([("rank", np.int64), ("other", np.int64), ("cosine", np.float32)])

EXACT_UP_TO = 20_000
"""So many clips are all compared with each other."""
PROBES = 10  # chosen by tests/benchmarks/similarity/duplicates.py
PER_CLUSTER = 24  # training vectors; the clusters only have to be of similar size
_MOST_CLUSTERS = 32_768
_BLOCK = 2048
_CANDIDATES = 3  # signatures that a clip is aligned with, however many takes of its scene there are
_PAIR = np.dtype([("visitor", np.int64), ("home", np.int32), ("cosine", np.float32)])
"""A visitor by its rank, and a home by its row."""


def cluster_count(homes: int) -> int:
    """So that finding a clip's clusters costs about as much as searching them."""
    return max(1, min(_MOST_CLUSTERS, round(math.sqrt(PROBES * homes / 2))))


def centroids_in_groups(sample: Vectors, count: int, groups: int) -> NDArray[np.float32]:
    """Centroids in an order in which similar ones are adjacent, so that a clip's probes fall into few `groups`."""
    centroids = train(sample, count)
    return centroids[np.argsort(assign(centroids, train(centroids, groups)), kind="stable")]


def record_type(dimensions: int) -> np.dtype[np.void]:
    """`home`: others search for it. Clips of one `source` are not compared; -1 for no such limit."""
    facts = [("rank", np.int64), ("source", np.int64), ("home", bool), ("probes", np.int32, (PROBES,))]
    return np.dtype([*facts, ("vector", np.float16, (dimensions,))], align=True)  # type: ignore[list-item]


def records(
    vectors: Vectors, rank: np.ndarray, source: np.ndarray, home: np.ndarray, centroids: Vectors | None
) -> Records:
    """Unit vectors with their clusters. Without centroids there is one cluster.

    Of signatures, only the keys are clustered, which are as long as the centroids.
    """
    found = np.zeros(len(vectors), record_type(vectors.shape[1]))
    found["vector"], found["rank"], found["source"], found["home"] = vectors, rank, source, home
    probes = np.zeros((len(vectors), 1), np.int32)
    if centroids is not None:
        probes = nearest(vectors[:, : centroids.shape[1]], centroids, PROBES)
    found["probes"] = -1
    found["probes"][:, : probes.shape[1]] = probes
    return found


class Homes:
    """The clips at home in some clusters, and the best match of each so far."""

    _key = slice(None)  # of a vector

    def __init__(self, homes: Records, floor: float) -> None:
        """`floor`: a match needs a cosine above it."""
        self._homes, self._floor = homes, floor
        self._members = dict(_by_cluster(homes["probes"][:, :1], homes["rank"]))
        self.best = _unmatched(homes)

    def compare(self, clips: Records) -> np.ndarray:
        """Compare these clips with the homes of their probes. Returns their matches, and updates `best`."""
        best, vectors = _unmatched(clips), clips["vector"][:, self._key].astype(np.float32)  # once for all probes
        for cluster, visitors in _by_cluster(clips["probes"], clips["rank"]):
            for there in _blocks(self._members.get(cluster, visitors[:0])):
                theirs = self._homes["vector"][there, self._key].astype(np.float32)
                for here in _blocks(visitors):
                    cosines = vectors[here] @ theirs.T
                    self._note(cosines, clips, here, there, best)
        return best[best["other"] >= 0]

    def _note(self, cosines: np.ndarray, clips: Records, here: np.ndarray, there: np.ndarray, best: np.ndarray) -> None:
        if not (close := cosines.max(axis=1) > self._floor).all():
            cosines, here = cosines[close], here[close]
        if not len(here):
            return
        if (sources := clips["source"][here])[0] >= 0:
            cosines[sources[:, None] == self._homes["source"][there]] = -1
        self._take(cosines, clips, here, there, best)

    def _take(self, cosines: np.ndarray, clips: Records, here: np.ndarray, there: np.ndarray, best: np.ndarray) -> None:
        ours, theirs = clips["rank"][here], self._homes["rank"][there]
        self._improve(best, here, np.where(theirs < ours[:, None], cosines, -1), theirs)
        self._improve(self.best, there, np.where(ours[:, None] < theirs, cosines, -1).T, ours)

    def _improve(self, best: np.ndarray, rows: np.ndarray, cosines: np.ndarray, ranks: np.ndarray) -> None:
        better = np.flatnonzero(cosines.max(axis=1) > np.maximum(best["cosine"][rows], self._floor))
        places = cosines[better].argmax(axis=1)
        best["other"][rows[better]], best["cosine"][rows[better]] = ranks[places], cosines[better, places]


class SignatureHomes(Homes):
    """The same for signatures: `compare` finds candidates by their keys, and no matches. `align` then decides.

    Among a million clips, each has thousands of keys above the floor by chance. So only its closest are candidates,
    of all clips that visit it. Copies may be more than these, so a clip also gets the earlier ones with the same key.
    """

    _key = slice(signature.KEY_SIZE)

    def __init__(self, homes: Records, floor: float) -> None:
        super().__init__(homes, floor)
        self._closest, self._same = [np.zeros(0, _PAIR)], [np.zeros(0, _PAIR)]

    def compare(self, clips: Records) -> np.ndarray:
        """Note the candidates between these clips and the homes."""
        none = super().compare(clips)
        closest = np.concatenate(self._closest)
        self._closest = [_candidates(closest, closest["home"])]
        same = np.concatenate(self._same)
        same = same[np.unique(self._as_matches(same), return_index=True)[1]]  # two homes find each other
        self._same = [_candidates(same, self._as_matches(same)["rank"])]
        return none

    def candidate_ranks(self) -> np.ndarray:
        """Return the ranks of the visitors that `align` needs."""
        return np.unique(np.concatenate([*self._closest, *self._same])["visitor"])

    def align(self, clips: Records) -> np.ndarray:
        """Return the matches of these clips, of which each may have several. Call it after the last `compare`."""
        pairs = np.concatenate([*self._closest, *self._same])
        pairs = pairs[np.isin(pairs["visitor"], clips["rank"])]
        found, rows = np.unique(self._as_matches(pairs), return_index=True)
        by_rank = np.argsort(clips["rank"])
        visitors = by_rank[np.searchsorted(clips["rank"][by_rank], pairs["visitor"][rows])]
        for match, visitor, home in zip(found, visitors, pairs["home"][rows], strict=True):
            # The result must not depend on which was at home.
            first, second = sorted((clips[visitor], self._homes[home]), key=itemgetter("rank"))
            match["cosine"] = signature.similarity(first["vector"], second["vector"])
        return found[found["cosine"] > 0]

    def _as_matches(self, pairs: np.ndarray) -> np.ndarray:
        found = np.zeros(len(pairs), MATCH)
        found["other"], found["rank"] = np.sort([pairs["visitor"], self._homes["rank"][pairs["home"]]], axis=0)
        return found

    def _take(self, cosines: np.ndarray, clips: Records, here: np.ndarray, there: np.ndarray, best: np.ndarray) -> None:
        ours, theirs = clips["rank"][here], self._homes["rank"][there]

        def pairs(rows: np.ndarray, columns: np.ndarray) -> np.ndarray:
            return np.rec.fromarrays([ours[rows], there[columns], cosines[rows, columns]], _PAIR)

        cosines[ours[:, None] == theirs] = -1
        self._closest.append(pairs(*_highest(cosines.T, self._floor)[::-1]))
        same = cosines.max(axis=1) > signature.SAME_KEY
        cosines, ours = cosines[same], ours[same]
        if same.any():
            is_later = ours[:, None] > theirs
            self._same.append(pairs(*_highest(np.where(is_later, cosines, -1), signature.SAME_KEY)))
            self._same.append(pairs(*_highest(np.where(is_later, -1, cosines).T, signature.SAME_KEY)[::-1]))


def _highest(cosines: np.ndarray, floor: float) -> tuple[np.ndarray, np.ndarray]:
    """Return the rows and columns of each row's `_CANDIDATES` highest cosines above the floor."""
    rows, count = np.flatnonzero(cosines.max(axis=1) > floor), min(_CANDIDATES, cosines.shape[1])
    columns = np.argpartition(cosines[rows], -count)[:, -count:].ravel()
    rows = rows.repeat(count)
    is_close = cosines[rows, columns] > floor
    return rows[is_close], columns[is_close]


def _candidates(pairs: np.ndarray, owners: np.ndarray) -> np.ndarray:
    """Return each owner's `_CANDIDATES` closest pairs."""
    order = np.lexsort((pairs["visitor"], -pairs["cosine"], owners))
    closer_pairs = np.arange(len(order)) - np.searchsorted(owners[order], owners[order])
    return np.asarray(pairs[order[closer_pairs < _CANDIDATES]])


def _unmatched(clips: Records) -> np.ndarray:
    best = np.zeros(len(clips), MATCH)
    best["rank"], best["other"] = clips["rank"], -1
    return best


def _by_cluster(probes: np.ndarray, ranks: np.ndarray) -> Iterator[tuple[int, np.ndarray]]:
    """Each cluster with the rows that name it, by rank: the result must not depend on the order of the files."""
    by_rank = np.argsort(ranks, kind="stable")
    probes = probes[by_rank]
    rows, clusters = by_rank[np.nonzero(probes >= 0)[0]], probes[probes >= 0]
    order = np.argsort(clusters.astype(np.min_scalar_type(_MOST_CLUSTERS)), kind="stable")  # 16 bits: a radix sort
    sizes = np.bincount(clusters)
    numbers = np.flatnonzero(sizes)
    return zip(numbers.tolist(), np.split(rows[order], np.cumsum(sizes[numbers])[:-1]), strict=False)


def _blocks(rows: np.ndarray) -> Iterator[np.ndarray]:
    return (rows[start : start + _BLOCK] for start in range(0, len(rows), _BLOCK))
