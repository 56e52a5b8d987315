"""Phrases' directions."""

import numpy as np
import pytest

from curation.scorers.concepts.calibration import Phrases

pytestmark = pytest.mark.quick


def test_only_a_phrase_that_is_close_to_the_everyday_ones_gets_a_longer_direction():
    distances = {"a photo of a thing": 0.1, "a photo of a being": 0.95, "a photo of a puffin": 2.0}

    def embed_texts(texts):
        if len(texts) > 1:  # the everyday phrases, on a circle
            angles = np.linspace(0, 2 * np.pi, len(texts), endpoint=False)
            return np.column_stack([np.cos(angles), np.sin(angles)])
        return np.array([[distances[texts[0]], 0]])

    phrases = Phrases("mine", embed_texts)
    lengths = [np.linalg.norm(phrases.direction(phrase)) for phrase in ("a thing", "a being", "a puffin")]
    assert lengths == pytest.approx([1.2, 1 / 0.95**2, 1])
