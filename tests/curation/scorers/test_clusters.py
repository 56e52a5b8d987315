import sys

import numpy as np
import pytest

from curation.scorers.duplicates.clusters import assign, nearest, train

pytestmark = pytest.mark.quick


def blobs(groups: int, each: int) -> np.ndarray:
    """Unit vectors; row k belongs to group k % groups."""
    vectors = np.tile(np.eye(groups, 32), (each, 1)) + np.random.default_rng(0).normal(0, 0.03, (groups * each, 32))
    return (vectors / np.linalg.norm(vectors, axis=1, keepdims=True)).astype(np.float16)


def test_no_cluster_mixes_groups_and_a_second_run_gives_the_same() -> None:
    vectors = blobs(4, 2500)
    centroids = train(vectors, 16)
    assert np.array_equal(centroids, train(vectors, 16))
    assert np.linalg.norm(centroids, axis=1) == pytest.approx(1, abs=1e-3)
    cluster = assign(vectors, centroids)
    assert all(len(set(np.flatnonzero(cluster == k) % 4)) == 1 for k in set(cluster))


def test_few_vectors_are_their_own_clusters() -> None:
    vectors = blobs(3, 1)
    centroids = train(vectors, 10)
    assert assign(vectors, centroids).tolist() == [0, 1, 2]
    assert nearest(vectors, centroids, 8).shape == (3, 3)
    assert assign(vectors[:0], centroids).shape == (0,)


@pytest.mark.parametrize("vectors", [np.zeros((0, 8)), np.full((4, 8), np.nan)])
def test_unusable_vectors_are_refused(vectors: np.ndarray) -> None:
    with pytest.raises(ValueError, match="cannot"):
        train(vectors, 2)


def test_on_macos_faiss_is_never_loaded_beside_torch(monkeypatch: pytest.MonkeyPatch) -> None:
    vectors = blobs(4, 100)
    centroids = train(vectors, 8)
    expected = nearest(vectors, centroids, 2)
    monkeypatch.setattr("sys.platform", "darwin")
    monkeypatch.setitem(sys.modules, "faiss", None)
    assert np.array_equal(train(vectors, 8), centroids)
    assert np.array_equal(nearest(vectors, centroids, 2), expected)
