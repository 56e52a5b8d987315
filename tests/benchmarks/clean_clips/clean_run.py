"""Runs a checkout of the product on the videos of the clean benchmark, and keeps what it delivered."""

import argparse
import hashlib
import io
import json
import shutil
import subprocess
import tarfile
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

import av
import pyarrow.parquet as pq

from tests.benchmarks.clean_clips import clean_pixels
from tests.benchmarks.clean_clips.clean_labels import Delivered, Labels, labelled_s
from tests.benchmarks.harness import new_parser, of_command, of_decoding, python_of

HD_PX = 720  # short side
_LONGEST_CLIP_S = 21
# Runs in the checkout that is measured.
_CUTS = """
import json, sys
from pathlib import Path
from curation.cuts import detector
from curation.video.probe import probe
finder, found = detector("cascade"), {}
for path in sys.argv[1:]:
    info = probe(Path(path))
    times = [*map(float, info.times_s), info.duration_s]
    found[path] = [(times[cut.start_frame], times[cut.end_frame]) for cut in finder.detect(info)]
print(json.dumps(found))
"""


def options_parser(docstring: str | None) -> argparse.ArgumentParser:
    """Return the parser of a benchmark that runs a checkout's job on a part of a list."""
    parser = new_parser(docstring)
    parser.add_argument("folder", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--part", choices=("tuning", "test"), default="test")
    parser.add_argument("--checkout", type=Path, default=Path(__file__).parents[3], help="of the product to measure")
    return parser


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
    return {"job_s": run_job(checkout, paths, dataset, options), "decode_s": of_decoding(paths).cpu_s}


def run_job(checkout: Path, paths: Sequence[str], dataset: Path, options: Sequence[str]) -> float:
    """Curate the videos into a new dataset, and return the CPU time."""
    shutil.rmtree(dataset, ignore_errors=True)  # a resumed job would cost less
    spec = dataset.with_suffix(".yaml")
    spec.write_text(json.dumps({"input": {"uris": list(paths)}}))
    return of_command("curate", spec, "-o", dataset, *options, checkout=checkout).cpu_s


def detect_cuts(checkout: Path, paths: Sequence[str]) -> Any:
    """The start and end of each transition that the default detector finds, by video."""
    command = [python_of(checkout), "-c", _CUTS, *paths]
    return json.loads(subprocess.check_output(command, cwd=checkout))


def stored_clips(dataset: Path, decision: str = "default") -> list[dict[str, Any]]:
    """All clips, kept or not, with their `camera`, `text_area` and the `reasons` for which they are dropped."""
    columns = ["clip_id", "source_uri", "start_s", "duration_s", "width", "height", "camera", "text_area"]
    parts = sorted(dataset.glob("clips/*.parquet"))
    decided = pq.read_table(dataset / f"decisions/{decision}.parquet", columns=["clip_id", "reasons"]).to_pylist()
    reasons = {row["clip_id"]: row for row in decided}
    return [row | reasons[row["clip_id"]] for part in parts for row in pq.read_table(part, columns=columns).to_pylist()]


def exported_clips(dataset: Path, videos: Mapping[str, Labels]) -> dict[str, list[dict[str, Any]]]:
    """By video, the fields of a `Delivered` for each clip in the shards that reaches into the labelled time."""
    rows = {row["clip_id"]: row for row in stored_clips(dataset) if row["source_uri"] in videos}
    files = defaultdict(list)
    for shard in sorted(dataset.glob("shards/default/*.tar")):
        with tarfile.open(shard) as tar:
            for member in tar:
                row = rows.get(member.name.removesuffix(".mp4"))
                if row and (file := tar.extractfile(member)):
                    from_s, until_s = labelled_s(videos[row["source_uri"]])
                    if from_s - row["duration_s"] < row["start_s"] < until_s:
                        files[row["source_uri"]].append(file.read())
    return located(files, videos)


def located(files: Mapping[str, Sequence[bytes]], videos: Mapping[str, Labels]) -> dict[str, list[dict[str, Any]]]:
    """Finds the files of clips in their videos."""
    found = defaultdict(list)
    for path in sorted(files):
        from_s, until_s = labelled_s(videos[path])
        source = clean_pixels.decode(Path(path), from_s - _LONGEST_CLIP_S, until_s + _LONGEST_CLIP_S)
        for data in files[path]:
            try:
                clip = clean_pixels.locate(clean_pixels.decode(io.BytesIO(data)), source)
            except ValueError as error:
                print(f"a clip of {path} counts as harmed: {error}")
                clip = Delivered(0, 0, 0, recognized=False)
            found[path].append(asdict(clip))
    return found
