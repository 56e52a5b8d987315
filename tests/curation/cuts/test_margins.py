"""What a job leaves out beside transitions."""

from dataclasses import replace

import pytest

from curation.cuts.cut import Cut
from curation.cuts.margins import with_margins

pytestmark = pytest.mark.quick


def cut(start, end, confidence=1.0):
    return Cut(end, end / 25, "hard" if start == end else "gradual", start, end, confidence, 25, confidence)


@pytest.mark.parametrize(
    ("cuts", "candidates", "left_out"),
    [
        ([cut(100, 100)], [], [(100, 100)]),
        ([cut(0, 20), cut(100, 140)], [], [(0, 25), (90, 150)]),
        ([cut(100, 100)], [cut(110, 110, 0.3), cut(290, 296, 0.2)], [(100, 100), (110, 110), (290, 296)]),
        ([], [cut(150, 150, 0.15), cut(10, 10, 0.15)], []),  # too weak, also near an end
        ([], [cut(150, 150, 0.4), cut(200, 200, 0.3)], [(150, 150), (200, 200)]),  # a part is split again
        ([cut(250, 250)], [cut(240, 260, 0.3)], [(240, 250), (250, 250)]),  # the next shot would be too short
        ([cut(90, 90)], [cut(45, 45, 0.4)], [(90, 90)]),  # neither part would be long enough
        ([cut(55, 55)], [cut(10, 10, 0.4)], [(55, 55)]),  # the rest would be too short
    ],
)
def test_margins(cuts, candidates, left_out):
    found = with_margins(cuts, candidates, 300, 25, 2.0)
    assert sorted((each.start_frame, each.end_frame) for each in found) == left_out


def test_an_end_that_was_measured_gets_no_margin():
    (found,) = with_margins([replace(cut(100, 140), exact_start=True)], [], 300, 25, 2.0)
    assert (found.start_frame, found.end_frame) == (100, 150)


def test_a_higher_confidence_for_cuts_splits_less():
    assert with_margins([], [cut(150, 150, 0.3)], 300, 25, 2.0, min_confidence=0.9) == []


@pytest.mark.parametrize(
    ("start", "left_out"),
    [(170, [(50, 110), (160, 220)]), (164, [(50, 106), (158, 214)]), (158, [(50, 110), (148, 208)])],
    ids=["long enough", "only with narrow margins", "too short anyway"],
)
def test_margins_narrow_to_save_a_short_shot(start, left_out):
    found = with_margins([cut(60, 100), cut(start, start + 40)], [], 300, 25, 2.0)
    assert [(each.start_frame, each.end_frame) for each in found] == left_out
