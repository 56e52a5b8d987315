"""Models that take seconds to load, once per session."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np
import pytest

if TYPE_CHECKING:
    from curation.scorers.embedding.clip_embeddings import ClipSimilarity


@pytest.fixture(scope="session")
def similarity() -> ClipSimilarity:
    """The image-text model of the profile `offline`, on one thread."""
    import torch  # here, so that one test of another thing starts seconds earlier

    from curation.weights.registry import choose, load

    torch.set_num_threads(1)
    return load(choose("offline")["similarity"])


@pytest.fixture(scope="module")
def each_frame_once() -> Iterator[None]:
    """PP-OCR's network runs once on a frame that several tests of a file show it."""
    from curation.scorers.text.text_area import PPOCRTextArea

    maps, compute = {}, PPOCRTextArea._map

    def remembered(detector: PPOCRTextArea, frame: np.ndarray) -> np.ndarray:
        key = detector._canvas_px, frame.shape, frame.tobytes()
        if key not in maps:
            maps[key] = compute(detector, frame)
        return maps[key].copy()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PPOCRTextArea, "_map", remembered)
        yield
