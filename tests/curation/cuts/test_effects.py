"""Graphics hide no cut from the default detector, and no clip keeps a part of a fade, a wipe or a collage's dissolve.

The effects are laid over the thumbs of real videos, so nothing is encoded.
"""

import functools

import numpy as np
import pytest

from curation.cuts.cascade import _tracking, _transitions, judge
from curation.cuts.cascade._blends import blends
from curation.cuts.cascade._transitions import transitions, without_bars
from curation.cuts.cascade.evidence import evidence
from curation.cuts.pairs import luma, thumb
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.benchmarks.shot_detection.hidden_cuts import banner, blurred_bars, inset, under
from tests.media import BIKES_CUTS, film

pytestmark = pytest.mark.quick
BLACK = (16, 128, 128)


@functools.cache
def thumbs_of(name):
    return np.stack([thumb(frame) for _, frame in FilmFrames(probe(film(name))).every()])


def man():
    return thumbs_of("carphone_pristine.mp4")


def street():
    """A shot of 50 frames, forwards and backwards for as long as `man`."""
    shot = thumbs_of("bikes.mp4")[137:187]
    return np.concatenate([shot, shot[::-1], shot[:20]])


def ramp(start, end):
    return np.clip((np.arange(120) - start + 1) / (end - start + 1), 0, 1)


def mixed(a, b, weights):
    return (a + weights[:, None] * (b - a.astype(float))).round().astype(np.uint8)


def black():
    return under(lambda plane, number: np.full_like(plane, BLACK[number]), man())


def dim(thumbs):
    """Graphics are much brighter than this."""
    return mixed(thumbs, black()[0], np.full(len(thumbs), 0.6))


def cuts(thumbs):
    return [(each.start, each.end) for each in transitions(thumbs, 25, 0.5)[0]]


def left_out(thumbs):
    """The frames of the transitions, and of the candidates at which a job splits a shot."""
    accepted, rejected = transitions(thumbs, 25, 0.5)
    return {k for each in accepted + rejected if each.probability >= 0.2 for k in range(each.start, each.end)}


@pytest.mark.parametrize("graphics", [banner, inset])
def test_graphics_hide_no_cut_and_make_none(graphics):
    assert cuts(under(graphics, dim(thumbs_of("bikes.mp4")))) == [(at, at) for at in BIKES_CUTS]
    assert cuts(under(graphics, man())) == []


def test_blurred_bars_hide_no_cut():
    assert (187, 187) in cuts(under(blurred_bars, thumbs_of("bikes.mp4")))
    assert np.array_equal(without_bars(man()), man())


def test_a_banner_hides_no_dissolve():
    (cut,) = cuts(under(banner, dim(mixed(man(), street(), ramp(50, 70)))))
    assert cut == pytest.approx((50, 70), abs=4)


def test_a_banner_that_comes_and_goes_hides_no_cut():
    thumbs = dim(thumbs_of("bikes.mp4"))
    thumbs[160:215] = under(banner, thumbs[160:215])
    assert (187, 187) in cuts(thumbs)


def test_a_fade_that_a_hard_cut_interrupts_is_left_out():
    thumbs = np.concatenate([mixed(man(), black(), ramp(60, 110))[:90], street()[:50]])
    assert set(range(63, 90)) <= left_out(thumbs) <= set(range(55, 91))


def test_the_ends_of_a_fade_are_measured():
    thumbs = np.concatenate([mixed(man(), black(), ramp(60, 85))[:90], street()[:50]])
    (fade,), _ = transitions(thumbs, 25, 0.5)
    assert 57 <= fade.start <= 61  # the network's guess holds where it is earlier
    assert fade.end == pytest.approx(90, abs=2)
    assert fade.exact_start
    assert fade.exact_end


def test_a_slow_push_between_moving_shots_is_left_out():
    def push(plane, number):
        width = plane.shape[2]
        both = np.concatenate([plane[:120], plane[120:]], 2)
        moved = [each[:, at : at + width] for each, at in zip(both, (ramp(45, 75) * width).astype(int), strict=True)]
        return np.concatenate([moved, moved])

    fast = np.concatenate([man()[::3], man()[::-3], man()[::3]])
    assert set(range(48, 72)) <= left_out(under(push, np.concatenate([fast, street()]))[:120])


def test_a_dissolve_in_one_panel_of_a_collage_is_left_out():
    def collage(plane, number):
        panel = plane.shape[2] * 3 // 8
        plane[:120, :, panel:] = plane[120:, :, panel:]
        return plane

    thumbs = under(collage, np.concatenate([mixed(man(), street(), ramp(50, 66)), man()[::-1]]))[:120]
    assert set(range(53, 63)) <= left_out(thumbs) <= set(range(35, 80))


def test_a_slow_dissolve_between_views_of_the_same_colours_is_left_out():
    first, second = thumbs_of("bigbuckbunny.mp4")[[0] * 120], thumbs_of("bigbuckbunny.mp4")[[0] * 120].copy()
    luma(second)[:] = luma(second)[:, ::-1, ::-1]
    faint = mixed(np.full_like(first, 128), mixed(first, second, ramp(30, 90)), np.full(120, 0.6))
    assert any(each.start < 50 and each.end > 70 for each in blends(faint, 25.0))
    assert set(range(45, 75)) <= left_out(faint)


@pytest.mark.parametrize(("frames", "has_banner"), [(2, True), (12, True), (30, False)])
def test_unrelated_content_lowers_continuity_although_nothing_proposes_a_transition(monkeypatch, frames, has_banner):
    monkeypatch.setattr(judge, "transitions", lambda *_: [])
    monkeypatch.setattr(_transitions, "blends", lambda *_: [])
    monkeypatch.setattr(_transitions, "jump_cuts", lambda *_: [])
    thumbs = mixed(man(), thumbs_of("bigbuckbunny.mp4")[:120], ramp(50, 50 + frames))
    accepted, rejected = transitions(under(banner, thumbs) if has_banner else thumbs, 25, 0.5)
    strongest = max(accepted + rejected, key=lambda each: each.probability)
    assert strongest.probability > 0.3
    assert strongest.start <= 50 + frames // 2 <= strongest.end


def test_a_coloured_lamp_changes_all_colours_and_is_no_transition():
    lit = under(lambda plane, number: plane + (0, -25, 25)[number], man())
    assert left_out(mixed(dim(man()), lit, ramp(50, 58))) == set()


def test_detail_is_followed_across_the_batches_of_a_long_video(monkeypatch):
    whole = evidence(street())
    monkeypatch.setattr(_tracking, "_BATCH_FRAMES", 50)
    np.testing.assert_allclose(evidence(street()), whole, atol=0.02)
