"""Fixtures for the samples that releases stored."""

import pytest

from curation.cuts.cascade import detector


@pytest.fixture
def without_jump_cuts(monkeypatch):
    """Cut the samples' unfinished videos where their release did, so that clip ids can be compared.

    Their square jumps back when it reaches the frame's edge. Since 0.10, that is an uncertain jump cut.
    """
    transitions = detector.transitions
    monkeypatch.setattr(detector, "transitions", lambda thumbs, rate, _: (transitions(thumbs, rate, 0.95)[0], []))
