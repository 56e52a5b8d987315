"""What a scorer gets of a clip: frames from the shared decode where they do, all else decoded from the clip's file."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.clips.clean_range import CleanRange
from curation.errors import NO_AUDIO, CannotDecode
from curation.scoring.finished_clip import Cropped, FinishedClip
from curation.scoring.scorer import KEY_FRAMES, SMALL_FRAMES, Audio, ClipInput, Frames, LumaFrames, covers
from curation.video.audio import clip_audio
from curation.video.clip_frames import reduced, sample_luma

TimedFrames = tuple[NDArray[np.uint8], NDArray[np.float64]]


def clip_input(clip: FinishedClip, wanted: Frames | None, *, needs_luma: bool = False, threads: int = 1) -> ClipInput:
    """Raises CannotDecode."""
    luma = (clip.luma or LumaFrames(*sample_luma(clip.data))) if needs_luma else None
    given = ClipInput(np.zeros((0, 0, 0, 3), np.uint8), np.zeros(0), clip.data, dict(clip.row), luma, clip.source)
    if wanted is None:
        return given
    cropped = None if wanted.whole else clip.cropped
    if cropped:
        given = replace(given, crop=cropped.box, trim=cropped.trim)
    frames, times = _shared_frames(cropped or clip, clip.row, wanted) or given.sample(wanted, threads)
    return replace(given, frames=frames, times=times)


def with_audio(given: ClipInput, wanted: Audio | None) -> ClipInput:
    """Raises CannotDecode."""
    if wanted is None:
        return given
    if given.row.get("has_audio") is False:
        raise CannotDecode(NO_AUDIO, "the clip has no audio track")
    samples = clip_audio(given.data, wanted.sample_rate, wanted.mono)
    return replace(given, audio=samples.values, sample_rate=samples.rate, channel_layout=samples.layout)


def _shared_frames(view: FinishedClip | Cropped, row: Mapping[str, Any], wanted: Frames) -> TimedFrames | None:
    """None if the frames that travel with the clip are not the wanted ones."""
    if covers(KEY_FRAMES, wanted):
        # Rough frames come first also where exact ones are at hand, or a score would depend on the other scorers.
        rough = view.rough if isinstance(view, FinishedClip) and not wanted.exact else []
        if key_frames := rough or view.frames:
            whole = CleanRange(0, row.get("frames") or 1, 0.0, row.get("duration_s", 0.0))
            shown = (view.trim if isinstance(view, Cropped) else None) or whole
            last_s = shown.end_s - shown.duration_s / shown.span.frames
            return _reduced(key_frames, wanted.short_side), np.linspace(shown.start_s, last_s, len(key_frames))
        if isinstance(view, FinishedClip):
            raise CannotDecode("no_frames", "no frame was decoded")
    if covers(SMALL_FRAMES, wanted) and view.small is not None:
        frames, times = view.small
        if not len(frames):
            return frames, times
        sides = view.box.size if isinstance(view, Cropped) else (row.get("width"), row.get("height"))
        expected = min(wanted.short_side, *(side or wanted.short_side for side in sides))
        if min(frames.shape[1:3]) >= expected - 1:  # sizes are even
            return _reduced(frames, wanted.short_side), times
    return None


def _reduced(frames: Iterable[NDArray[np.uint8]], short_side: int) -> NDArray[np.uint8]:
    return np.stack([reduced(frame, short_side) for frame in frames])
