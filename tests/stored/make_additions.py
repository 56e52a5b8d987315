"""Samples that add to that of `make_stored`. Each maker finds that sample unpacked in its folder."""

import json
import re
import shutil
from pathlib import Path
from typing import Any
from unittest import mock

import yaml
from safetensors.torch import load_file, save_file
from torch import Tensor

from curation.fetch.input_policy import InputPolicy
from pipelines.service.jobs.manager import Jobs
from pipelines.service.training.orders import submit_run
from pipelines.service.training.runs import RunOrder
from tests.pipelines.fake_ray import FakeRay
from tests.stored.answers import of_dataset, of_shards, run
from tests.stored.make_stored import TRAINED


def make_versions(place: Path) -> Path:
    """Make a dataset with kept and held versions and a search index.

    dataset/       that of `make_stored`, whose unfinished run holds its first export. That export is also kept as
                   `march`. Then one video was dropped, and the dataset exported again and indexed.
    answers.json   what the release said about the versions, and what its index found
    """
    dataset = place / "dataset"
    run("export", dataset, "--keep", "march")
    run("edit", "drop", dataset, "--source", "three-shots.mp4")
    run("export", dataset)
    answers = {
        "march": of_shards(dataset / "versions/default/march"),
        "newest": of_shards(dataset / "shards/default"),
    }
    answers["example"] = min(answers["march"]).partition("/")[2]
    answers["found"] = search_by_index(dataset, answers["example"])

    packed = place / "packed"
    packed.mkdir()
    shutil.move(dataset, packed)
    (packed / "answers.json").write_text(json.dumps(answers))
    return packed


def search_by_index(dataset: Path, example: str) -> list[dict[str, Any]]:
    """Return the clips that resemble one. All but the first have the index's estimate as their similarity."""
    from pipelines.search.index import EmbeddingFile  # its module differs between releases

    with (
        mock.patch(f"{EmbeddingFile.__module__}.LARGE_FILE", 1),
        mock.patch("pipelines.search.index.EXACT_UP_TO", 1),
        mock.patch("pipelines.search.vectors.RERANKED", 1),
    ):
        printed = run("find", dataset, "--like", example, "-n", 4, "--json")
    return [json.loads(line) for line in printed.splitlines() if line.startswith("{")]


def make_unfinished(place: Path) -> Path:
    """Make work that an upgrade interrupts.

    answers.json           the clips of `edited/` as the release delivered them: smart-cut, and cropped in its shards
    averages.safetensors   the averaged weights that the release exported when it resumed `run/` to its end
    service/               a paused queue, and in it the run `queued` on the shards of the job `finished`
    """
    packed = place / "packed"
    (packed / "service/data").mkdir(parents=True)
    answers = {"dataset": of_dataset(place / "edited"), "shards": of_shards(place / "edited/shards/cropped")}
    (packed / "answers.json").write_text(json.dumps(answers))

    run("train", place / "run.yaml")
    save_file(trained_weights(place / "run/01-squares/model"), packed / "averages.safetensors")

    jobs = Jobs(str(place / "service/data"), FakeRay(), InputPolicy.of([str(place / "model")]))
    jobs.pause("ann")
    run_file = yaml.safe_load((place / "run.yaml").read_text())
    run_file["data"]["shards"] = ["finished/shards/default"]
    run_file["stages"][0]["steps"] = 2
    submit_run(jobs, RunOrder(yaml.safe_dump(run_file), "queued", workers="1:2"), "ann")
    for name in ("service/data/queued", "service/data/.paused"):
        shutil.move(place / name, packed / name)
    return packed


def trained_weights(model: Path) -> dict[str, Tensor]:
    """Return those weights of a model that the stored run trains."""
    weights = load_file(model / "unet/diffusion_pytorch_model.safetensors")
    return {name: weights[name] for name in sorted(weights) if re.fullmatch(TRAINED, name)}
