"""Shot boundaries: the learned cascade (default), the paper's, TransNetV2 and PySceneDetect's, behind one interface."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from curation.cuts.cut import CutDetector


DETECTORS = ("cascade", "paper", "transnetv2", "adaptive", "content", "off")
_CASCADE_VERSION = 8  # of the code around its networks


def detector(name: str, min_confidence: float = 0.5, thresholds: Sequence[float] | None = None) -> CutDetector:
    """The detector called `name`. Raises ValueError naming the known ones.

    Its cuts are at least so probable; `paper`, `adaptive` and `content` say only yes or no, and ignore it.
    `thresholds` are those of `paper`'s passes at 1, 2 and 4 fps. `off` finds no cuts.
    """
    # Imported when asked for: the names alone are wanted by commands that should start at once.
    if name == "cascade":
        from curation.cuts.cascade.detector import LearnedDetector

        return LearnedDetector(min_confidence)
    if name == "paper":
        from curation.cuts.paper.detector import PaperDetector

        return PaperDetector(thresholds)
    if name == "transnetv2":
        from curation.cuts.transnetv2 import TransNetV2Detector  # imports torch

        return TransNetV2Detector(min_confidence)
    if name in ("adaptive", "content"):
        from curation.cuts.pyscenedetect import PySceneDetector

        return PySceneDetector(name)
    if name == "off":
        from curation.cuts._off import NoDetector

        return NoDetector()
    raise ValueError(f"no cut detector is called {name!r}; known: {', '.join(DETECTORS)}")


def detector_version(name: str) -> str:
    """The name, with the version and the hashes of the detector's weights if it has any."""
    from curation.cuts.cascade import judge, verify
    from curation.weights.packaged import TRANSNETV2
    from curation.weights.registry import HASH_DIGITS, with_hashes

    if name == "cascade":
        return with_hashes(f"{name}@{_CASCADE_VERSION}", judge.WEIGHTS, verify.WEIGHTS)
    return f"{name}+{TRANSNETV2.sha256[:HASH_DIGITS]}" if name == "transnetv2" else name
