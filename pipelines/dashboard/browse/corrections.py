"""What Browse's editor shows of a clip's footage, and the corrections that it sends."""

import base64
import io
from collections.abc import Sequence
from typing import Any

import av
import numpy as np

from curation.clips.clip import Stretch
from curation.clips.correction import MANUAL_CROP, WHOLE_FRAME, correction_of
from curation.clips.delivery import plan_delivery
from curation.clips.render import render_frames
from curation.errors import CannotDecode
from curation.video.frames import jpeg
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.rows.corrected_values import sides_of
from pipelines.catalog.tables.media import clip_media, frame_times
from pipelines.catalog.verdicts.bounds import crop_limit, has_masks
from pipelines.catalog.words import display
from pipelines.catalog.words.display import part_of
from pipelines.choices import corrections
from pipelines.dashboard.browse.browser import Browser
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.files import check_parts

CORRECTIONS = ("trim", "split", "join", "crop")


def footage_of(browser: Browser, clip_id: str) -> dict[str, Any]:
    """The clip's stored frames, which of them are exported, its rectangle, and the clips that it can be joined with."""
    data = browser.data
    (row,) = data.rows(browser.places([clip_id]).tolist())
    check_parts(data, row)
    try:
        times = frame_times(data.dataset, row)
    except CannotDecode as error:
        raise DatasetError(str(error)) from None
    correction = correction_of(row)
    footage = correction.footage if correction else None
    delivery = plan_delivery(row, crop_limit(browser.bounds), masks=has_masks(browser.bounds))
    span = delivery.span or Stretch(0, len(times) - 1)
    manual = [row[side] for side in MANUAL_CROP]
    previous, following = corrections.neighbours(data.snapshot, clip_id)
    return {
        "times": times,
        "origin_s": row["start_s"] - times[footage.start if footage else 0],
        "start": span.start,
        "end": span.start + span.frames,
        "trimmed_for": delivery.trim and (row["clean_reason"] or "a flaw"),
        "size": (row["width"], row["height"]),
        "box": delivery.box,
        "mask": [
            {"box": rectangle, "start_s": box.start_s, "end_s": box.end_s}
            for rectangle, box in zip(display.mask_rectangles(delivery), delivery.mask, strict=True)
        ],
        "crop": "auto" if manual[0] is None else "none" if manual == WHOLE_FRAME else "manual",
        "overlays": [sides_of(box) for box in row["overlay_boxes"] or ()],
        "stored": display.stored_media(row),
        "previous": previous,
        "next": following,
    }


def correct(
    browser: Browser,
    action: str,
    clip_ids: Sequence[str],
    *,
    start_s: float | None,
    end_s: float | None,
    rectangle: corrections.Rectangle,
    whole_videos: bool,
) -> corrections.Corrected:
    """One of `CORRECTIONS`. A split's second part begins at `start_s`."""
    catalog, limit = browser.data.catalog, crop_limit(browser.bounds)
    needed = 2 if action == "join" else 1
    if len(clip_ids) != needed:
        raise DatasetError(f"{action} takes {needed} of the clips, not {len(clip_ids)}")
    if action == "join":
        return corrections.join(catalog, *clip_ids)
    if action == "crop" and whole_videos:
        return corrections.crop_videos(catalog, clip_ids, rectangle, limit)
    if action == "crop":
        return corrections.crop(catalog, clip_ids[0], rectangle, limit)
    if action == "split" and start_s is not None:
        return corrections.split(catalog, clip_ids[0], start_s)
    if action == "split":
        raise DatasetError("say where to split the clip")
    return corrections.trim(catalog, clip_ids[0], start_s, end_s, limit)


# ----------------------------------------------------------------------------------------------------------------------
# The filmstrip and the waveform under Browse's editor, from all stored frames of a clip.

MOST_IMAGES = 48
_IMAGE_PX = 88  # shorter side: twice the strip's height, for dense screens
_PEAKS = 400


def filmstrip(data: OpenDataset, clip_id: str, images: int) -> dict[str, Any]:
    """About so many `images` at even intervals, as data URLs, and the audio's `peaks`. Raises DatasetError."""
    row = data.clip(clip_id, data.tiles.get(clip_id, {}).get("place"))
    if row is None:
        raise DatasetError(f"no clip has the id {clip_id!r}")
    check_parts(data, row)
    try:
        mp4, duration_s = clip_media(data.dataset, row), frame_times(data.dataset, row)[-1]
        stored = part_of(plan_delivery(row, None), "stored")
        frames = render_frames(mp4, stored, images / duration_s, _IMAGE_PX)[:images]
        peaks = _audio_peaks(mp4, duration_s)
    except (CannotDecode, av.FFmpegError) as error:
        raise DatasetError(str(error)) from None
    urls = [f"data:image/jpeg;base64,{base64.b64encode(jpeg(frame)).decode()}" for frame in frames]
    return {"images": urls, "peaks": peaks}


def _audio_peaks(mp4: bytes, duration_s: float) -> list[float]:
    """The largest amplitude of any channel in each of `_PEAKS` equal intervals, from 0 to 1; none without audio."""
    peaks = np.zeros(_PEAKS)
    with av.open(io.BytesIO(mp4), "r") as container:
        if not container.streams.audio:
            return []
        as_floats = av.AudioResampler("fltp")
        for decoded in container.decode(audio=0):
            for frame in as_floats.resample(decoded):
                times_s = (frame.time or 0.0) + np.arange(frame.samples) / frame.sample_rate
                inside = (times_s >= 0) & (times_s < duration_s)
                intervals = (times_s[inside] / duration_s * _PEAKS).astype(int).clip(max=_PEAKS - 1)
                np.maximum.at(peaks, intervals, np.abs(frame.to_ndarray()).max(axis=0)[inside])
    return [round(min(float(peak), 1.0), 4) for peak in peaks]
