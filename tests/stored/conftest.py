"""Fixtures for the samples that releases stored."""

import pytest

from curation.cuts import margins
from curation.cuts.cascade import detector
from tests.stored.stored import finds_jump_cuts


@pytest.fixture
def clip_count(request):
    """Return how many clips the test's release made of the three videos."""
    return 7 if finds_jump_cuts(request) else 6


@pytest.fixture
def without_jump_cuts(request, monkeypatch):
    """Cut the samples' unfinished videos where their release did, so that clip ids can be compared.

    Their square jumps back when it reaches the frame's edge. Since 0.10, that is an uncertain jump cut.
    """
    if finds_jump_cuts(request):
        if "a3424b7" in request.node.name:
            monkeypatch.setattr(margins, "_LIKELY", 0.2)  # 0.10 also trimmed a shot at a confidence of 0.1
        return
    transitions = detector.transitions
    monkeypatch.setattr(detector, "transitions", lambda thumbs, rate, _: (transitions(thumbs, rate, 0.95)[0], []))
