"""A release's merged dataset keeps both tiers, each with its own split."""

import json
import shutil

import pytest

from tests.pipelines.job.in_process import in_process
from tests.stored.answers import approximately, of_dataset, of_shards, run
from tests.stored.stored import HERE, unpacked


@pytest.fixture
def place():
    with unpacked(HERE / "tiers/8a85009.tar.xz") as folder, in_process():
        yield folder


@pytest.fixture
def answers(place):
    return json.loads((place / "answers.json").read_text())


def test_merging_again_changes_no_side_and_frees_the_parts(place, answers):
    merged, before = place / "merged", answers["dataset"]["decisions"]
    assert set(before["finetune"]["train"]) & set(before["default"]["validation"]), "the sample's splits must differ"
    assert of_dataset(merged) == approximately(answers["dataset"])

    run("merge", place / "parts/0", place / "parts/1", "-o", merged)
    shutil.rmtree(place / "parts")
    shutil.rmtree(merged / "shards")
    for name in before:
        run("export", merged, "--decision", name)
    assert of_dataset(merged) == approximately(answers["dataset"])
    assert of_shards(merged / "shards") == approximately(answers["shards"])


def test_a_new_decision_has_the_split_of_the_jobs(place, answers):
    run("decide", place / "merged", "--per-source", 1, "--name", "new")
    before, now = answers["dataset"]["decisions"], of_dataset(place / "merged")["decisions"]
    assert now == before | {"new": before["default"]}
