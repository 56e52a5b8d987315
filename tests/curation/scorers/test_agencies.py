"""A stock agency's mark is found on a scene that stands still, at any size, and other text is not taken for one."""

import cv2
import numpy as np
import pytest

from curation.scorers.overlays.agencies import TEMPLATES, agency_mark, best_match, lasting_detail
from curation.scorers.overlays.bars import Rect
from tests.curation.scorers.test_overlays import FRAME, findings, is_kept, write
from tests.curation.scorers.test_quality import SHOTS, luma

pytestmark = pytest.mark.quick
STILL = luma(*SHOTS[1])[[0] * 4]


def marked(number, width, top):
    """The agencies' videos are not ours, so a template stands in for its mark, a few levels strong."""
    with np.load(TEMPLATES) as stored:
        template = stored["templates"][number].astype(np.float32)
    mark = cv2.resize(template, None, fx=width / 128, fy=width / 128, interpolation=cv2.INTER_CUBIC)
    box = Rect(256 - width // 2, top, 256 + width // 2, top + len(mark))
    frames = STILL.astype(np.float32)
    box.of(frames)[:] += 12 * mark
    return frames.clip(0, 255).astype(np.uint8), box


@pytest.mark.parametrize(("number", "width", "top"), [(0, 256, 110), (3, 200, 120), (4, 226, 112), (6, 290, 146)])
def test_a_faint_mark_is_found_where_it_is(number, width, top):
    frames, box = marked(number, width, top)
    found = agency_mark(frames, FRAME)
    assert found.within(box.grown(4, 4)) == found
    assert found.area > 0.4 * box.area


def test_a_mark_is_found_between_bars_and_drops_the_clip():
    frames, _ = marked(6, 256, 140)
    assert not is_kept(findings(frames))
    padded = np.pad(frames, ((0, 0), (40, 0), (64, 0)))
    assert agency_mark(padded, FRAME.moved(64, 40)) == agency_mark(frames, FRAME).moved(64, 40)


@pytest.mark.parametrize("text", ["", "shutters and stocks", "THE END"])
def test_a_centred_title_is_no_agency(text):
    frames = STILL.copy()
    write(frames, text, 256 - 8 * len(text), 170, size=1.0)
    assert agency_mark(frames, FRAME) is None
    assert agency_mark(frames[:, :20, :20], Rect(0, 0, 20, 20)) is None


def test_a_mark_on_a_detailed_scene_stands_out_although_its_correlation_is_low():
    frames, _ = marked(6, 290, 146)
    detail = np.random.default_rng(0).normal(0, 27, frames.shape[1:])
    crowded = (frames + detail).clip(0, 255).astype(np.uint8)
    assert best_match(lasting_detail(crowded[:, 86:230])).correlation < 0.22
    assert agency_mark(crowded, FRAME) == pytest.approx(agency_mark(frames, FRAME), abs=4)
    assert agency_mark((STILL + detail).clip(0, 255).astype(np.uint8), FRAME) is None


def test_a_mark_is_found_among_the_upright_edges_of_a_street():
    frames, _ = marked(6, 290, 146)
    edges = cv2.resize(np.random.default_rng(0).normal(0, 20, (12, 512)), (512, 288))
    street = (frames + edges).clip(0, 255).astype(np.uint8)
    assert agency_mark(street, FRAME) == pytest.approx(agency_mark(frames, FRAME), abs=4)
    assert agency_mark((STILL + edges).clip(0, 255).astype(np.uint8), FRAME) is None
