"""How far the work on a video of one range is. A longer one reports its finished ranges instead.

Shot detection is one call that yields nothing, so this goes to a listener and not through the stage's messages.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Literal

from curation.video.info import VideoInfo

_EVERY_S = 2.0
_PASSES = ("cuts", "clips", "inspect")  # on HD video they take about the same time; the last does not report


@dataclass
class _Listener:
    tell: Callable[[dict[str, float]], None]
    told_at: float
    fraction: float = 0.0


_listener: _Listener | None = None


@contextmanager
def reporting_position(tell: Callable[[dict[str, float]], None]) -> Iterator[None]:
    """Call `tell` every few seconds with the `fraction` that is done of the block's video, and its `duration_s`."""
    global _listener
    _listener = _Listener(tell, time.monotonic())
    try:
        yield
    finally:
        _listener = None


def note_position(during: Literal["cuts", "clips"], info: VideoInfo, frame: int) -> None:
    """Note that this pass has reached a frame."""
    fraction = (_PASSES.index(during) + frame / info.frames) / len(_PASSES)
    if _listener is None or fraction <= _listener.fraction or time.monotonic() - _listener.told_at < _EVERY_S:
        return
    _listener.fraction, _listener.told_at = fraction, time.monotonic()
    _listener.tell({"fraction": fraction, "duration_s": info.footage_s})
