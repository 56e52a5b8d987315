"""A release's dataset of many table files gives the answers that the release gave, and its unfinished job resumes."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.pipelines.job.in_process import in_process
from tests.stored.answers import approximately, of_dataset, of_shards, run
from tests.stored.stored import unpacked

ARCHIVES = sorted(Path(__file__).with_name("large").glob("*.tar.xz"))


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.name.partition(".")[0])
def place(request: pytest.FixtureRequest) -> Iterator[Path]:
    with unpacked(request.param) as folder, in_process():
        for spec in (folder / "dataset.yaml", folder / "stopped.yaml"):  # the upgrade step for `spec template`'s files
            spec.write_text(re.sub(r"(?m)^ +round: .*\n", "", spec.read_text()))
        yield folder


@pytest.fixture
def answers(place: Path) -> dict[str, Any]:
    return approximately(json.loads((place / "answers.json").read_text()))


@pytest.mark.long
def test_it_opens_whole_and_a_rerun_changes_no_verdict(place: Path, answers: dict[str, Any]) -> None:
    dataset = place / "dataset"
    assert len(list(dataset.glob("clips/part-*.parquet"))) > 8
    assert list(dataset.glob("decisions/parts/*.parquet"))
    assert of_dataset(dataset) == answers["dataset"]
    for added_later in place.glob("videos/1[234].*"):
        added_later.unlink()
    run("curate", place / "dataset.yaml")
    assert of_dataset(dataset) == answers["dataset"]
    run("verify", dataset)


def test_its_shards_are_valid_and_a_new_export_has_the_same_samples(place: Path, answers: dict[str, Any]) -> None:
    dataset = place / "dataset"
    run("export", dataset, "--decision", "moving", "--verify")
    run("export", dataset, "--decision", "moving")
    assert of_shards(dataset / "shards/moving") == answers["shards"]


@pytest.mark.usefixtures("without_jump_cuts")
def test_its_unfinished_job_ends_as_it_did_in_the_release(place: Path, answers: dict[str, Any]) -> None:
    stopped = place / "stopped"
    assert len(answers["dataset"]["clips"]) < len(answers["stopped"]["clips"]) < len(answers["resumed"]["clips"])
    assert of_dataset(stopped) == answers["stopped"]
    run("curate", place / "stopped.yaml")
    now = of_dataset(stopped)
    assert now["decisions"] == answers["resumed"]["decisions"]
    assert now["clips"] == answers["resumed"]["clips"]
    run("verify", stopped)
