"""A lamp that blinks is no transition, but a cut to a brighter shot is."""

from itertools import islice

import av
import numpy as np

from curation.cuts.cascade._transitions import transitions
from curation.cuts.pairs import HEIGHT, WIDTH, thumb
from tests.media import film

LUMA = WIDTH * HEIGHT


def dark_thumbs(name):
    with av.open(str(film(name))) as video:
        thumbs = np.stack([thumb(frame) for frame in islice(video.decode(video=0), 60)])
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
