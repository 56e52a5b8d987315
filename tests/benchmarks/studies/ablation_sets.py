"""The three training sets and the held-out clips of `ablation_footage`, as shards of small clips."""

import hashlib
import io
import json
import subprocess
import sys
import tarfile
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from pathlib import Path
from typing import IO

import av
import numpy as np

from curation.video.color import shown_frames, to_rgb
from model.data.decode import turned
from model.evaluation.trial import _STATIC_MOTION
from pipelines.catalog.dataset import Dataset
from tests.benchmarks.harness import find_listed, read_list
from tests.model.training.training_shards import encode, write_shard
from tests.networks.overlays.footage import VIDEOS

CLIPMILL = (sys.executable, "-m", "pipelines.commands.main")
SETS = ("pieces", "shots", "curated")
HELD_OUT = "held-out"
HEIGHT, WIDTH, FRAMES, RATE_FPS = 24, 32, 8, 4
MOTION = 0.4
"""The motion score that every clip is given. With its own, a model would learn to move as it is told on any set."""

_CAPTION = "video"  # image training needs one
_PIECE_FRAMES = 4 * RATE_FPS
_HELD_OUT_ONE_IN = 5  # repositories
_CURATED = {"extends": "clean", "rules": {"motion.coarse": {"min": _STATIC_MOTION}}}


@dataclass(frozen=True)
class Clip:
    """`frames`: (T, HEIGHT, WIDTH, 3) uint8 at RATE_FPS."""

    key: str
    repository: str
    frames: np.ndarray


def find_sources(folders: Sequence[Path], limit: int | None) -> dict[str, str]:
    """Path -> repository of each listed video in the folders, once each, in the order of their hashes."""
    found = find_listed(read_list("clean_videos") + json.loads(VIDEOS.read_text()), *folders)
    paths = sorted(found, key=lambda path: found[path]["sha256"])[:limit]
    return {str(path.resolve()): "/".join(found[path]["source"].lower().split("/")[2:5]) for path in paths}


def curate(sources: dict[str, str], dataset: Path) -> None:
    """One job, and the shards of the decisions `shots` and `curated`."""
    spec = dataset.with_suffix(".yaml")
    spec.write_text(json.dumps({"input": {"uris": list(sources)}, "decision": {"name": "shots", "preset": "none"}}))
    _clipmill("curate", spec, "-o", dataset)
    rules = dataset.with_name("curated.yaml")
    rules.write_text(json.dumps(_CURATED))
    _clipmill("decide", dataset, "--rules", rules, "--name", "curated")
    _clipmill("export", dataset, "--decision", "curated")


def write_set(name: str, sources: dict[str, str], dataset: Path, folder: Path) -> None:
    """Writes NAME.tar from the training repositories; with `curated` also the held-out clips, from the others."""
    found = _pieces(sources) if name == "pieces" else _exported(dataset, name, sources)
    clips = [clip for clip in found if len(clip.frames) >= FRAMES]
    if name == "curated":
        _write(folder / f"{HELD_OUT}.tar", _interleaved([clip for clip in clips if is_held_out(clip.repository)]))
    _write(folder / f"{name}.tar", [clip for clip in clips if not is_held_out(clip.repository)])


def is_held_out(repository: str) -> bool:
    """By the hash of its name, so the split does not depend on which other videos there are."""
    return hashlib.sha256(repository.encode()).digest()[0] % _HELD_OUT_ONE_IN == 0


def read_set(shard: Path) -> list[Clip]:
    """The clips of a shard that `write_set` wrote, in order."""
    facts = dict(_members(shard, ".json"))
    return [
        Clip(key, json.loads(facts[key])["repository"], small_frames(io.BytesIO(data)))
        for key, data in _members(shard, ".mp4")
    ]


def small_frames(video: str | IO[bytes]) -> np.ndarray:
    """The frames shown at RATE_FPS. The whole image is squeezed to the size, because a crop would remove bars."""
    frames: list[np.ndarray] = []
    with av.open(video, "r") as container:
        stream = container.streams.video[0]
        stream.codec_context.thread_count = 1
        start = None
        for frame in shown_frames(container, stream):
            if frame.pts is None:
                continue
            start = frame.pts if start is None else start
            while len(frames) <= (frame.pts - start) * stream.time_base * RATE_FPS:
                size = (HEIGHT, WIDTH) if round(frame.rotation / 90) % 2 else (WIDTH, HEIGHT)
                frames.append(turned(to_rgb(frame, *size, "AREA"), frame))
    return np.array(frames)


def _clipmill(*arguments: object) -> None:
    if code := subprocess.call([*CLIPMILL, *map(str, arguments)]):
        raise SystemExit(f"clipmill {arguments[0]} ended with {code}")


def _pieces(sources: dict[str, str]) -> Iterator[Clip]:
    for number, (path, repository) in enumerate(sources.items()):
        try:
            frames = small_frames(path)
        except av.FFmpegError as error:
            print(f"{path} gives no pieces: {error}")
            continue
        for start in range(0, len(frames), _PIECE_FRAMES):
            yield Clip(f"{number:04d}-{start:05d}", repository, frames[start : start + _PIECE_FRAMES])


def _exported(dataset: Path, decision: str, sources: dict[str, str]) -> Iterator[Clip]:
    repositories = {row["clip_id"]: sources[row["source_uri"]] for row in Dataset(dataset).clips().to_pylist()}
    for shard in sorted(dataset.glob(f"shards/{decision}/*.tar")):
        for key, data in _members(shard, ".mp4"):
            yield Clip(key, repositories[key], small_frames(io.BytesIO(data)))


def _members(shard: Path, suffix: str) -> Iterator[tuple[str, bytes]]:
    with tarfile.open(shard) as tar:
        for member in tar:
            if member.name.endswith(suffix) and (file := tar.extractfile(member)):
                yield member.name.removesuffix(suffix), file.read()


def _interleaved(clips: Sequence[Clip]) -> list[Clip]:
    """One clip of each repository in turn, so that a large repository does not fill the first places."""
    groups = defaultdict(list)
    for clip in clips:
        groups[clip.repository].append(clip)
    return [clip for turn in zip_longest(*groups.values()) for clip in turn if clip is not None]


def _write(shard: Path, clips: Sequence[Clip]) -> None:
    if not clips:
        raise SystemExit(f"{shard.stem} has no clips: give more videos")
    facts = {"rate_fps": RATE_FPS, "width": WIDTH, "height": HEIGHT, "motion_coarse": MOTION}
    samples = []
    for clip in clips:
        own = {"frames": len(clip.frames), "repository": clip.repository}
        samples.append((clip.key, encode(clip.frames, RATE_FPS), facts | own, _CAPTION))
    shard.parent.mkdir(parents=True, exist_ok=True)
    write_shard(shard.with_suffix(".partial"), samples).rename(shard)
