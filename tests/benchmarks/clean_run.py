"""Runs a checkout of the product on the videos of the clean benchmark, and keeps what it delivered."""

import hashlib
import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np
import pyarrow.parquet as pq

from tests.benchmarks import clean_pixels
from tests.benchmarks.clean_labels import Delivered
from tests.benchmarks.harness import of_command, of_decoding

HD_PX = 720  # short side
_CELL = (208, 156)
_SHEET_ROWS = 6
# Only released names, so that it runs in any checkout.
_CUTS = """
import json, sys
from pathlib import Path
from curation.cuts import detector
from curation.film.probe import probe
finder, found = detector("cascade"), {}
for path in sys.argv[1:]:
    info = probe(Path(path))
    times = [*map(float, info.times_s), info.duration_s]
    found[path] = [(times[cut.start_frame], times[cut.end_frame]) for cut in finder.detect(info)]
print(json.dumps(found))
"""


def code_version(checkout: Path) -> str:
    """A hash of the product's files, committed or not."""
    listing = [
        "git",
        "ls-files",
        "-z",
        "--cached",
        "--others",
        "--exclude-standard",
        "--",
        ":!tests",
        ":!docs",
        ":!*.md",
    ]
    names = subprocess.run(listing, cwd=checkout, check=True, capture_output=True, text=True).stdout.split("\0")
    digest = hashlib.sha256()
    for name in sorted(names):
        if (checkout / name).is_file():
            digest.update(name.encode() + hashlib.sha256((checkout / name).read_bytes()).digest())
    return digest.hexdigest()[:12]


def is_hd(path: str) -> bool:
    """Whether the short side has at least 720 pixels."""
    with av.open(path) as container:
        return min(container.streams.video[0].width, container.streams.video[0].height) >= HD_PX


def curate(checkout: Path, paths: Sequence[str], dataset: Path, options: Sequence[str]) -> dict[str, float]:
    """Runs `curate`. Returns its CPU time, and that of one single-threaded decode without audio."""
    shutil.rmtree(dataset, ignore_errors=True)  # a resumed job would cost less
    spec = dataset.with_suffix(".yaml")
    spec.write_text(json.dumps({"input": {"uris": list(paths)}}))
    job = of_command("curate", spec, "-o", dataset, *options, environment=_environment(checkout))
    return {"job_s": job.cpu_s, "decode_s": of_decoding(paths).cpu_s}


def detect_cuts(checkout: Path, paths: Sequence[str]) -> Any:
    """The start and end of each transition that the default detector finds, by video."""
    command = [sys.executable, "-c", _CUTS, *paths]
    return json.loads(subprocess.check_output(command, cwd=checkout, env=_environment(checkout)))


def stored_clips(dataset: Path) -> list[dict[str, Any]]:
    """All clips, kept or not, with their `camera`."""
    columns = ["clip_id", "source_uri", "start_s", "duration_s", "camera"]
    parts = sorted(dataset.glob("clips/*.parquet"))
    return [row for part in parts for row in pq.read_table(part, columns=columns).to_pylist()]


def exported_clips(dataset: Path) -> dict[str, list[dict[str, Any]]]:
    """By video, the fields of a `Delivered` for each clip in the shards. Writes contact sheets beside the dataset."""
    rows = {row["clip_id"]: row for row in stored_clips(dataset)}
    files = defaultdict(list)
    for shard in sorted(dataset.glob("shards/default/*.tar")):
        with tarfile.open(shard) as tar:
            for member in tar:
                if member.name.endswith(".mp4") and (file := tar.extractfile(member)):
                    row = rows[member.name.removesuffix(".mp4")]
                    files[row["source_uri"]].append(file.read())
    return located(files, dataset)


def located(files: Mapping[str, Sequence[bytes]], sheets: Path) -> dict[str, list[dict[str, Any]]]:
    """Finds the files of clips in their videos. Writes contact sheets whose names begin with `sheets`."""
    found, strips = defaultdict(list), []
    for path in sorted(files):
        source = clean_pixels.decode(Path(path))
        for data in files[path]:
            try:
                clip = clean_pixels.locate(clean_pixels.decode(io.BytesIO(data)), source)
            except ValueError as error:
                print(f"a clip of {path} counts as harmed: {error}")
                clip = Delivered(0, 0, 0, recognized=False)
            found[path].append(asdict(clip))
            title = f"{Path(path).name} at {clip.start_s:.1f} s, box {[round(side) for side in clip.box]}"
            strips.append(_strip(data, title))
    _write_sheets(strips, sheets)
    return found


def _environment(checkout: Path) -> dict[str, str]:
    return os.environ | {"PYTHONPATH": str(checkout)}


def _strip(data: bytes, title: str) -> np.ndarray:
    """The first, middle and last frame of a clip under a title."""
    with av.open(io.BytesIO(data), "r") as container:
        frames = list(container.decode(video=0))
    width, height = _CELL
    strip = np.full((height + 14, 3 * width + 6, 3), 70, np.uint8)
    for k, frame in enumerate((frames[0], frames[len(frames) // 2], frames[-1])):
        image = np.rot90(frame.to_ndarray(format="bgr24"), round(frame.rotation / 90))
        scale = min((width - 2) / image.shape[1], height / image.shape[0])
        image = cv2.resize(image, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA)
        strip[14 : 14 + len(image), k * width : k * width + image.shape[1]] = image
    return cv2.putText(strip, title, (0, 11), cv2.FONT_HERSHEY_SIMPLEX, 0.42, (255, 255, 255))


def _write_sheets(strips: list[np.ndarray], dataset: Path) -> None:
    per_sheet = 2 * _SHEET_ROWS
    for number, first in enumerate(range(0, len(strips), per_sheet)):
        cells = strips[first : first + per_sheet]
        cells += [np.zeros_like(cells[0])] * (per_sheet - len(cells))
        sheet = np.hstack([np.vstack(cells[:_SHEET_ROWS]), np.vstack(cells[_SHEET_ROWS:])])
        cv2.imwrite(f"{dataset}-sheet-{number}.png", sheet)
