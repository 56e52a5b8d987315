"""What a version of Clipmill says about a dataset or an export, as JSON data that later versions must match."""

import io
import json
import tarfile
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image

import clipmill
from pipelines.commands.main import main

COLUMNS = ("source_uri", "start_s", "duration_s", "frames", "stars")
COLOUR_TOLERANCE = 0.5
"""Of 255, as processors round differently. Neighbouring frames of the sample's videos differ by 2."""


def run(*arguments: object) -> str:
    """What a command prints; it must succeed."""
    done = CliRunner().invoke(main, [str(each) for each in arguments], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.output


def of_dataset(folder: Path) -> dict[str, Any]:
    """Every clip as it is delivered, and the clips of every decision, side of a split, and set."""
    clips = clipmill.open(folder)
    tags = {row["clip_id"]: row["manual_tags"] for row in clips.to_arrow(["clip_id", "manual_tags"]).to_pylist()}
    sets = sorted(path.stem for path in folder.glob("sets/*.parquet"))
    return {
        "clips": {clip.clip_id: _of_clip(clip) | {"tags": sorted(tags[clip.clip_id] or ())} for clip in clips},
        "decisions": {name: _of_decision(clips.decision(name)) for name in clips.decisions},
        "sets": {name: _ids(clips.filter({"found": {"in": [name]}})) for name in sets},
    }


def of_shards(folder: Path) -> dict[str, Any]:
    """Every sample in the shards below a folder, by the folder of its shard and its key."""
    found = {}
    for shard in folder.rglob("*.tar"):
        with tarfile.open(shard) as tar:
            members = {member.name: tar.extractfile(member).read() for member in tar}
        for key in {name.partition(".")[0] for name in members}:
            row = json.loads(members[f"{key}.json"])
            sample = {"caption": members[f"{key}.txt"].decode(), "stars": row.get("stars")}
            found[f"{shard.parent.name}/{key}"] = sample | _of_video(members[f"{key}.mp4"])
    return found


def of_trainer_folder(folder: Path) -> dict[str, Any]:
    """Every video below a folder with its caption, by its path there."""
    return {
        str(path.relative_to(folder)): {"caption": path.with_suffix(".txt").read_text()} | _of_video(path.read_bytes())
        for path in folder.rglob("*.mp4")
    }


def of_frames(folder: Path) -> np.ndarray:
    """The frames that `clipmill sample` wrote as images."""
    return np.stack([np.array(Image.open(path), int) for path in sorted(folder.iterdir())])


def approximately(answer: Any, key: str = "") -> Any:
    """The answer, to be compared with another by `==`."""
    if key == "brightness":
        return pytest.approx(answer, abs=COLOUR_TOLERANCE)
    if isinstance(answer, dict):
        return {key: approximately(value, key) for key, value in answer.items()}
    return pytest.approx(answer) if isinstance(answer, float) else answer


def _of_clip(clip: clipmill.Clip) -> dict[str, Any]:
    texts = {"caption": clip.caption, "transcript": clip.transcript}
    return {name: clip.get(name) for name in COLUMNS} | texts | _of_video(clip.read_bytes())


def _of_decision(kept: clipmill.Clips) -> dict[str, list[str]]:
    sides = ("train", "validation") if "validation_split" in kept.record["rules"] else ()
    return {"kept": _ids(kept)} | {side: _ids(kept.split(side)) for side in sides}


def _of_video(data: bytes) -> dict[str, Any]:
    """The shape is as a player shows it. The brightness of its ends says which frames of the source these are."""
    with av.open(io.BytesIO(data)) as container:
        pixel_aspect = container.streams.video[0].sample_aspect_ratio or 1
        frames = list(container.decode(video=0))
    size = [frames[0].height, round(frames[0].width * pixel_aspect)]
    if frames[0].rotation % 180:
        size.reverse()
    brightness = [round(float(frames[k].to_ndarray(format="gray").mean()), 2) for k in (0, -1)]
    return {"shape": [len(frames), *size], "brightness": brightness}


def _ids(clips: clipmill.Clips) -> list[str]:
    return sorted(clips.to_arrow(["clip_id"])["clip_id"].to_pylist())
