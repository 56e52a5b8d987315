"""A change of light hides no cut, and no rule overrules the networks where they are sure."""

from itertools import islice

import av
import numpy as np
import pytest

from curation.cuts.cascade import _transitions, judge, verify
from curation.cuts.cascade._passes import Content
from curation.cuts.cascade._transitions import transitions, without_bars
from curation.cuts.pairs import HEIGHT, WIDTH, luma, thumb
from tests.media import film

LUMA = WIDTH * HEIGHT


def thumbs_of(name, count=60):
    with av.open(str(film(name))) as video:
        return np.stack([thumb(frame) for frame in islice(video.decode(video=0), count)])


def before_still_scenery(subject, rows, columns):
    """The scenery is gray, and has a little noise, so that it is no bar."""
    thumbs = np.full_like(subject, 128)
    noise = np.random.default_rng(0).integers(8, size=luma(thumbs).shape)
    luma(thumbs)[:] = luma(thumbs_of("bigbuckbunny.mp4")[45]) + noise
    luma(thumbs)[:, rows, columns] = luma(subject)[:, rows, columns][..., ::-1]
    return thumbs


def dark_thumbs(name):
    thumbs = thumbs_of(name)
    thumbs[:, :LUMA] = 16 + thumbs[:, :LUMA] // 4
    return thumbs


def in_yellow_light(thumbs):
    rows, columns = np.mgrid[:HEIGHT, :WIDTH]
    glare = 100 * np.exp(-np.hypot(columns - 18, rows - 6) / 15)
    lit = thumbs.copy()
    lit[:, :LUMA] = 1.5 * lit[:, :LUMA] + glare.ravel()
    lit[:, LUMA:] = lit[:, LUMA:] + np.repeat([-50, 20], LUMA // 4)
    return lit


def test_a_lamp_that_blinks_is_no_cut():
    thumbs = dark_thumbs("carphone_pristine.mp4")
    thumbs[20:30] = in_yellow_light(thumbs[20:30])
    accepted, rejected = transitions(thumbs, 30, 0.5)
    assert accepted == []
    assert all(each.probability < 0.2 for each in rejected)


def test_a_cut_into_that_light_is_found():
    thumbs = np.concatenate([dark_thumbs("carphone_pristine.mp4"), in_yellow_light(dark_thumbs("bigbuckbunny.mp4"))])
    accepted, _ = transitions(thumbs, 30, 0.5)
    assert [(each.start, each.end) for each in accepted] == [(60, 60)]


@pytest.mark.parametrize("gain", [1, 0.8, 0.55])
def test_a_jump_cut_under_a_fixed_camera_is_found_although_the_second_take_is_darker(gain):
    subjects = np.concatenate([thumbs_of("carphone_pristine.mp4"), thumbs_of("bigbuckbunny.mp4")])
    thumbs = before_still_scenery(subjects, slice(6, 36), slice(20, 42))
    thumbs[60:, :LUMA] = gain * thumbs[60:, :LUMA]
    accepted, _ = transitions(thumbs, 30, 0.5)
    assert [(each.start, each.end) for each in accepted] == [(60, 60)]


@pytest.mark.parametrize("min_confidence", [0.5, 0.99])
def test_no_rule_erases_a_candidate_of_which_the_networks_are_sure(monkeypatch, min_confidence):
    sure = judge.Transition("gradual", 20, 30, 0.8)
    monkeypatch.setattr(verify.Verifier, "scored", lambda *_: [sure])
    monkeypatch.setattr(_transitions, "_slow", lambda *_: [])
    monkeypatch.setattr(Content, "_log_odds", lambda *_: -10.0)
    accepted, rejected = transitions(thumbs_of("carphone_pristine.mp4"), 30, min_confidence)
    assert max(each.probability for each in accepted + rejected) >= judge.SURE


def test_still_scenery_around_a_small_subject_is_no_bar():
    subject = thumbs_of("bikes.mp4")
    thumbs = subject[[45] * len(subject)]
    luma(thumbs)[:, 13:23, 24:40] = luma(subject)[:, 13:23, 24:40]
    assert np.array_equal(without_bars(thumbs), thumbs)


@pytest.mark.parametrize("gain", [1, 0.8, 0.55])
def test_missing_time_splits_a_shot_in_any_exposure_and_the_exposure_alone_does_not(gain):
    thumbs = thumbs_of("carphone_pristine.mp4", 110)
    luma(thumbs)[50:] = gain * luma(thumbs)[50:]
    split_from = 0.2
    assert transitions(thumbs, 30, split_from)[0] == []
    accepted, _ = transitions(np.concatenate([thumbs[:40], thumbs[70:]]), 30, split_from)
    assert [(each.start, each.end) for each in accepted] == [(40, 40)]
