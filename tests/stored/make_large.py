"""The sample of a dataset with the layout of a large one.

videos/        fifteen videos of two shots each
dataset/       twelve of them, curated in two runs, with a table file for each; a split, edits, a removal and shards
stopped/       a copy of it, whose job was interrupted while it added the other three
answers.json   what the release said about both, and about `stopped/` once it had resumed the job
"""

import json
import shutil
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
import yaml

from pipelines.api.whole_job import curate
from pipelines.job.status.live import Progress
from pipelines.spec import read_spec
from tests.model.training.training_shards import encode, moving_square
from tests.stored.answers import of_dataset, of_shards, run

RULES = {"rules": {"motion.coarse": {"drop_lowest": "25%"}, "validation_split": {"fraction": "25%"}}}


def make(place: Path) -> Path:
    with mock.patch("pipelines.store.commit.ROWS_PER_FILE", 1):
        dataset, stopped = place / "dataset", place / "stopped"
        make_dataset(place)
        answers = {"dataset": of_dataset(dataset), "shards": of_shards(dataset / "shards/moving")}

        shutil.copytree(dataset, stopped)
        draw_videos(place / "videos", range(12, 15))
        job = write_job(place, "stopped")
        with pytest.raises(KeyboardInterrupt):
            curate(read_spec(str(job)), show=interrupt)
        untouched = shutil.copytree(stopped, place / "untouched")
        answers["stopped"] = of_dataset(stopped)
        run("curate", job)
        answers["resumed"] = of_dataset(stopped)
        shutil.rmtree(stopped)
        untouched.rename(stopped)

        (place / "answers.json").write_text(json.dumps(answers))
    return place


def make_dataset(place: Path) -> None:
    """The second run adds files to a dataset that is already large, so the files' ranges overlap."""
    dataset = place / "dataset"
    draw_videos(place / "videos", range(10))
    run("curate", write_job(place, "dataset"))
    draw_videos(place / "videos", range(10, 12))
    run("curate", place / "dataset.yaml")
    (place / "rules.yaml").write_text(yaml.safe_dump(RULES))
    run("decide", dataset, "--rules", place / "rules.yaml", "--name", "moving")
    run("edit", "replace", dataset, "square", "box", "--source", "03.mp4")
    run("edit", "tag", dataset, "good", "--source", "04.mp4")
    run("edit", "drop", dataset, "--source", "07.mp4", "--decision", "moving")
    run("export", dataset, "--decision", "moving", "--layout", "append")
    run("remove", dataset, "05.mp4", "--yes")


def draw_videos(folder: Path, numbers: range) -> None:
    """Each has a caption beside it, and moves faster than the one before."""
    folder.mkdir(exist_ok=True)
    for number in numbers:
        shots = [moving_square(2 * number + shot, 30, 72, 128, dx=0.5 + number / 8) for shot in range(2)]
        (folder / f"{number:02}.mp4").write_bytes(encode(np.concatenate(shots), rate=24))
        (folder / f"{number:02}.txt").write_text(f"square {number}")


def write_job(place: Path, name: str) -> Path:
    """The spec of a job that curates the videos into the dataset `name`."""
    spec = {
        "input": {"uris": [str(place / "videos")]},
        "output": str(place / name),
        "clips": {"min": "1 s"},
        "scores": {"text": "off"},
        "decision": {"preset": "none"},
    }
    path = place / f"{name}.yaml"
    path.write_text(yaml.safe_dump(spec))
    return path


def interrupt(progress: Progress) -> None:
    """Stop the job after its first new video."""
    if progress.sources_done > progress.earlier:
        raise KeyboardInterrupt
