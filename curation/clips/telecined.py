"""The pictures of film that was telecined, at their own even rate: which frames give one, and when a clip shows it.

Video holds each picture in two fields and in three in turn. Or its frames are the pictures, and only their times say
that players should show them so ("soft" telecine, as on DVDs): then nothing but the times is changed.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from fractions import Fraction

import numpy as np

from curation.clips.clip import ClipSpan
from curation.video.fields import cadence, fields
from curation.video.info import VideoInfo
from curation.video.telecine import CYCLE, Field

_FILM_FPS = Fraction(24000, 1001), Fraction(24)
_TICK_S = Fraction(1, 24000)  # a whole number of which lasts a picture at either rate
_EDITS = 2  # in a span, where two frames one after the other may be shown for as long
_MOST_SHIFTED_S = 0.07  # by which a clip may be longer or shorter than its span: two frames of video
_FIELDS_OFF = 0.15  # by which a clock in milliseconds may miss the time of a field


@dataclass(frozen=True, eq=False)
class Pictures:
    """The pictures of a film's spans. Arrays with one entry a frame of the film.

    Attributes:
        info: of the film, with the pictures' times. A frame that gives none has the time of the picture before it.
        spans: the same spans in these times; None for one that was not telecined from beginning to end.
        first: the field that comes first; None where all frames are pictures.
        given: bool, the frame gives a picture to one of these spans.
        split: bool, the second field of that picture is in the frame before.
    """

    info: VideoInfo
    spans: list[ClipSpan | None]
    first: Field | None
    given: np.ndarray
    split: np.ndarray


def telecined_pictures(info: VideoInfo, spans: Sequence[ClipSpan]) -> Pictures | None:
    """The pictures of spans that were telecined; None where none was."""
    found = cadence(info)
    rate = min(_FILM_FPS, key=lambda fps: abs(fps * CYCLE - info.nominal_rate * (CYCLE - 1)))
    lasts = int(1 / rate / _TICK_S)
    times, given, split = np.zeros(info.frames, np.int64), np.zeros(info.frames, bool), np.zeros(info.frames, bool)
    timed: list[ClipSpan | None] = []
    for span in spans:
        part = slice(span.start_frame, span.end_frame)
        if _shown_in_turn(info, span, rate):
            given[part] = True
        elif found is not None and found.holds(span.start_frame, span.end_frame):
            given[part] = found.new[part]
            split[part] = found.new[part] & found.split[part]
        count = int(given[part].sum())
        if not count or abs(count / rate - (span.end_pts - span.start_pts) * info.time_base) > _MOST_SHIFTED_S:
            given[part] = split[part] = False
            timed.append(None)
            continue
        start = round(span.start_pts * info.time_base / _TICK_S)
        times[part] = start + lasts * np.maximum(0, np.cumsum(given[part]) - 1)
        timed.append(replace(span, start_pts=start, end_pts=start + lasts * count))
    if not any(timed):
        return None
    as_film = replace(info.exact, pts=times, time_base=_TICK_S, nominal_rate=rate, interlaced=False, combed=())
    return Pictures(as_film, timed, fields(info).telecined, given, split)


def _shown_in_turn(info: VideoInfo, span: ClipSpan, rate: Fraction) -> bool:
    """Whether the frames are shown for two fields and for three in turn, but for a few."""
    steps = np.diff(info.pts[span.start_frame : span.end_frame]) * float(info.time_base * rate * CYCLE / 2)
    held = np.rint(steps)
    in_turn = np.abs(np.diff(held)) == 1
    return bool(
        len(in_turn)
        and np.abs(steps - held).max() <= _FIELDS_OFF
        and np.isin(held, (2, 3)).all()
        and (~in_turn).sum() <= min(_EDITS, len(in_turn) // 2)
    )
