"""The last check before a clip is committed: whatever its source did, it must be what its row will say."""

from curation.clips.clip import ClipFailure, EncodedClip
from curation.plural import plural
from curation.video.frames import FilmFrames
from curation.video.timeline import usual_step

_SLACK_S = 1e-3  # bounds are rounded to the source's time base
_RATE_FACTOR = 3  # phones halve their frame rate in the dark


def failure_of(clip: EncodedClip, frames: FilmFrames, min_s: float, max_s: float) -> ClipFailure | None:
    """Why the clip is unfit, if it is. `frames`: of its source; only those decoded so far tell their size."""
    span, info, sizes = clip.span, frames.info, frames.decoded_sizes
    seconds = span.seconds(info)
    where = f"{info.path}: the clip at {info.times_s[span.start_frame]:.1f} s"
    if not min_s - _SLACK_S <= seconds <= max_s + _SLACK_S:
        return ClipFailure(span, "bad_duration", f"{where} lasts {seconds:.2f} s, outside {min_s:g} to {max_s:g} s")
    seen = sorted({sizes[number] for number in range(span.start_frame, span.end_frame) if number in sizes})
    if len(seen) > 1:
        listed = " and ".join(f"{width}x{height}" for width, height in seen)
        return ClipFailure(span, "mixed_sizes", f"{where} has frames of {listed}")
    rates = [float(info.nominal_rate)]
    if span.frames > 1:  # a part of the video may have a steady rate of its own
        rates.append(float(1 / (usual_step(info.pts[span.start_frame : span.end_frame]) * info.time_base)))
    if not any(1 / _RATE_FACTOR <= clip.frames / (seconds * rate) <= _RATE_FACTOR for rate in rates):
        found = f"{plural(clip.frames, 'frame')} in {seconds:.2f} s, though the video has {rates[0]:.4g} fps"
        return ClipFailure(span, "bad_frame_count", f"{where} has {found}")
    return None
