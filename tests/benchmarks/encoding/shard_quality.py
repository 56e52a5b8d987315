"""What encoding has cost the clips in a dataset's shards: their PSNR against the sources, and the loader's speed."""

import io
import json
import tarfile
import time
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np
import pyarrow.parquet as pq

from curation.video.decode import decode
from curation.video.probe import probe
from curation.video.raw_frames import stored_planes

_EVERY = 7  # frames: it meets every place in a group of B-frames
_REACH = 4  # frames by which dropping repeats may move one
_LOADED_FRAMES, _LOADED_SIZE, _LOADED_FPS = 14, (320, 576), (6.0, 30.0)
_probed = lru_cache(16)(probe)


def clip_psnrs_db(shards: Path) -> list[float]:
    """Return the luma PSNR of the encoded frames of each clip that has some."""
    psnrs_db = []
    for row, mp4 in _samples(shards):
        if errors := [error for error in _squared_errors(row, mp4) if error]:
            psnrs_db.append(float(10 * np.log10(255**2 / np.mean(errors))))
    return psnrs_db


def samples_a_cpu_second(shards: Path) -> float:
    """Return how fast the trainer's decoder reads one sample of each clip."""
    from model.data.decode import read_clip

    spent_s = []
    for row, mp4 in _samples(shards):
        if row["frames"] >= _LOADED_FRAMES:
            choose, began_s = np.random.default_rng(row["start_frame"]), time.process_time()
            read_clip(mp4, _LOADED_FRAMES, _LOADED_SIZE, rates_fps=_LOADED_FPS, choose=choose, crop=None)
            spent_s.append(time.process_time() - began_s)
    return len(spent_s) / sum(spent_s) if spent_s else 0.0


def _samples(shards: Path) -> Iterator[tuple[dict[str, Any], bytes]]:
    """Yield each JSON, with the source's whole path, `source_start_s` by its own clock, and whether it `is_copied`."""
    columns = ["clip_id", "source_uri", "start_s", "start_pts", "time_base", "copied_s", "media_size"]
    stored = {row["clip_id"]: row for row in pq.read_table(shards.parents[1] / "clips", columns=columns).to_pylist()}
    for path in sorted(shards.glob("*.tar")):
        with tarfile.open(path) as tar:
            members = (file.read() for member in tar if (file := tar.extractfile(member)))
            for mp4, text, _ in zip(members, members, members, strict=True):
                row = json.loads(text)
                clip = stored[row["clip_id"]]
                row["source_uri"] = clip["source_uri"]
                row["source_start_s"] = clip["start_pts"] * clip["time_base"] + row["start_s"] - clip["start_s"]
                row["is_copied"] = len(mp4) == clip["media_size"] and np.isclose(clip["copied_s"], row["duration_s"])
                yield row, mp4


def _squared_errors(row: dict[str, Any], mp4: bytes) -> list[float]:
    """Return those of some frames, each against the most similar source frame near its time; none if not comparable."""
    info = _probed(row["source_uri"])
    is_upright = not (info.rotation or info.flipped) and info.display_size == (info.width, info.height)
    is_plain = is_upright and (info.pixel_format, row["scan"], row["tone_mapping"]) == (
        "yuv420p",
        "progressive",
        "none",
    )
    if not is_plain or row["is_copied"]:
        return []
    delivered = {}
    with av.open(io.BytesIO(mp4), "r") as clip:
        for number, frame in enumerate(clip.decode(video=0)):
            if number % _EVERY == 0:
                place = np.abs(info.times_s - row["start_s"] - frame.time).argmin()
                delivered[int(place)] = _luma(frame).copy()
    left, top, width, height = row["crop_box"]
    errors = dict.fromkeys(delivered, np.inf)
    for number, frame in decode(info, np.arange(min(delivered), min(info.frames, max(delivered) + _REACH))):
        source = _luma(frame)[top : top + height, left : left + width]
        for place in delivered.keys() & range(number - _REACH, number + _REACH + 1):
            errors[place] = min(errors[place], cv2.norm(source, delivered[place], cv2.NORM_L2SQR) / source.size)
    return list(errors.values())


def _luma(frame: av.VideoFrame) -> np.ndarray:
    stored = stored_planes(frame)
    assert stored is not None
    return stored[0][0]
