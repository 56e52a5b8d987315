"""The filmstrip and the waveform under Browse's editor, from all stored frames of a clip."""

import base64
import io
from typing import Any

import av
import numpy as np

from curation.clips.delivery import plan_delivery
from curation.clips.render import render_frames
from curation.errors import CannotDecode
from curation.video.frames import jpeg
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.tables.media import clip_media, frame_times
from pipelines.catalog.words.display import part_of
from pipelines.dashboard.datasets import OpenDataset
from pipelines.dashboard.files import check_parts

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
