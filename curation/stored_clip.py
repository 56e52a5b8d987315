"""The frames of a clip that is stored, taken from its own mp4 as `curation.source` takes them from the film.

They are the same frames at the same sizes, so models that are asked later say what they would have said in the job that
cut the clip. Two things differ by a little: frames that were encoded again when the clip was cut (about 1.5 grey levels
of 255), and 2 fps frames that the search for cuts had decoded without the loop filter. Bars and logos are found
from the clip alone, without the evidence of the source's other shots.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np

from curation.clips.correction import CORRECTION, MANUAL_CROP, WHOLE_FRAME
from curation.clips.delivery import plan_delivery
from curation.clips.join import joined
from curation.clips.render import render
from curation.cuts.continuity import possible_cuts
from curation.errors import CannotDecode
from curation.scoring.finished_clip import FinishedClip
from curation.source import KEY_SHORT_SIDE_PX, MOTION_FPS, SMALL_SHORT_SIDE_PX, SharedFrameScorers, SourceSettings
from curation.video.clip_frames import probed
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo
from curation.video.luma import ClipLuma, collecting
from curation.video.telecine import CYCLE


class StoredClipStage:
    """Gives clips back what the later stages look at, and the scores that need no model."""

    def __init__(self, settings: SourceSettings) -> None:
        """Of the settings count those on scores, gates, frames, the crop and the detector."""
        self.settings = settings
        self._scorers = SharedFrameScorers(settings)

    def take_up(self, clip: FinishedClip, film_frames: int, job_findings: dict[str, Any] | None = None) -> None:
        """Fill in `frames`, `small`, and the columns of motion; all from `clip.data`. A clip that cannot be decoded has
        no frames, and says so in these columns.

        Args:
            film_frames: how many frames the clip's film has.
            job_findings: of a corrected clip, the bars and overlays that its job found.
        """
        chosen = self.settings
        # The 2 fps frames of a crop take their detail from the luma frames.
        is_cropped = chosen.small_frames and plan_delivery(clip.row, chosen.crop_limit).is_cropped
        needs_luma = is_cropped or chosen.rough_key_frames or (chosen.motion and self._scorers.need_frames)
        has_grid = self._scorers.need_frames or chosen.rough_key_frames
        try:
            with probed(clip.data) as info:
                frames = FilmFrames(info, small_short_side_px=SMALL_SHORT_SIDE_PX)
                grid = _film_grid(info, clip.row, film_frames) if has_grid else info.pts[:0]
                keys = _key_pts(info, clip.row) if chosen.key_frames else []
                luma = ClipLuma(info, np.arange(info.frames), grid)
                with collecting(frames, [luma] if needs_luma else []):
                    frames.prefetch(grid, keys, KEY_SHORT_SIDE_PX)
                pictures = dict(frames.full(keys, short_side_px=KEY_SHORT_SIDE_PX)) if keys else {}
                if all(pts in pictures for pts in keys):
                    clip.frames = [pictures[pts] for pts in keys]
                candidates = possible_cuts(info) if self._trims_cuts(clip.row) else None
                self._scorers.add_frames(clip, luma, candidates, job_findings=job_findings)
                self._scorers.score(clip, info, frames, grid, int(info.pts[0]))
        except CannotDecode as error:
            self._scorers.fail(clip, error.reason)
        except Exception as error:  # the boundary of one item, whatever it does to a library
            self._scorers.fail(clip, f"internal_error: {type(error).__name__}: {error}")

    def _trims_cuts(self, row: dict[str, Any]) -> bool:
        """Whether the clip's clean range is found again, and the clip may have a cut to trim off."""
        chosen = self.settings
        finds_range = chosen.motion and chosen.overlays and (chosen.columns is None or "crop_area" in chosen.columns)
        return finds_range and chosen.detector != "off" and row.get("continuity") != 1


def fill_in(clip: FinishedClip, stored: Sequence[bytes]) -> None:
    """Give a clip its file, from those of its `stored_parts`.

    Scorers know nothing of corrections: a corrected clip becomes a file and a row of just its delivered frames.
    """
    row = clip.row
    if not row.get(CORRECTION):
        (clip.data,) = stored
        return
    delivery = plan_delivery(row, None)
    try:
        clip.data = render(joined(stored), delivery)
    except CannotDecode:
        clip.data = b""  # every scorer records that it cannot be decoded
    row[CORRECTION], (row["width"], row["height"]) = None, delivery.size
    if row[MANUAL_CROP[0]] is not None:
        for prefix in ("manual", "crop", "clean"):
            row |= zip((name.replace("manual", prefix) for name in MANUAL_CROP), WHOLE_FRAME, strict=True)


def _key_pts(info: VideoInfo, row: dict[str, Any]) -> list[int]:
    """First, middle and last frame. Of an even number, the film's count decides which of the two is the middle."""
    first, last = row["start_frame"], row["start_frame"] + info.frames - 1
    return [int(info.pts[number]) for number in (0, (first + last) // 2 - first, info.frames - 1)]


def _film_grid(info: VideoInfo, row: dict[str, Any], film_frames: int) -> np.ndarray:
    """Pts of the frames that `FilmFrames.grid` of the film has in this clip: its ticks count from the film's start.

    A tick at the clip's edge may be nearer to the frame beyond. The one before the clip is taken to have been shown for
    as long as the clip's first.
    """
    times = row["start_s"] + info.times_s
    end = times[0] + row["duration_s"]
    step = times[1] - times[0] if len(times) > 1 else row["duration_s"]
    before = times[0] - step if row["start_frame"] > 0 else -np.inf
    spanned = info.frames  # frames of the film
    if row.get("scan") == "detelecined":
        spanned = round(info.frames * CYCLE / (CYCLE - 1)) + 1
    after = end if row["start_frame"] + spanned < film_frames else np.inf
    around = np.concatenate([[before], times, [after]])
    first, last = max(0, int(times[0] * MOTION_FPS) - 1), int(times[-1] * MOTION_FPS + 0.5)
    ticks = np.arange(first, last + 1) / MOTION_FPS
    right = np.clip(np.searchsorted(around, ticks), 1, len(around) - 1)
    nearest = np.unique(right - (ticks - around[right - 1] <= around[right] - ticks))
    return info.pts[nearest[(nearest > 0) & (nearest < len(around) - 1)] - 1]
