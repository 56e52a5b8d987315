"""A release's kept and held versions stay readable, its run resumes on them, and its search index is used."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.stored.answers import approximately, of_shards, run
from tests.stored.make_additions import search_by_index
from tests.stored.stored import unpacked

ARCHIVES = sorted(Path(__file__).with_name("versions").glob("*.tar.xz"))


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.name.partition(".")[0])
def place(request: pytest.FixtureRequest) -> Iterator[Path]:
    """All that the release stored, with the later state of its dataset."""
    with unpacked(Path(__file__).with_name(request.param.name)) as folder:
        shutil.rmtree(folder / "dataset")
        shutil.unpack_archive(request.param, folder)
        yield folder


@pytest.fixture
def answers(place: Path) -> dict[str, Any]:
    return json.loads((place / "answers.json").read_text())


def losses(log: Path) -> list[float]:
    return [json.loads(line)["loss"] for line in log.read_text().splitlines()]


def test_a_kept_version_outlasts_an_export_and_loses_only_a_removed_video(
    place: Path, answers: dict[str, Any], clip_count: int
) -> None:
    dataset, march = place / "dataset", place / "dataset/versions/default/march"
    assert (len(answers["march"]), len(answers["newest"])) == (clip_count, 3)
    holders = run("export", dataset, "--versions")
    assert "march" in holders
    assert str(place / "run") in holders
    run("export", dataset)
    assert of_shards(dataset / "shards/default") == approximately(answers["newest"])
    assert of_shards(march) == approximately(answers["march"])

    run("remove", dataset, "one-shot.mp4", "--yes")
    left = of_shards(march)
    assert len(left) == clip_count - 1
    assert left == approximately({key: answers["march"][key] for key in left})
    run("export", dataset, "--release", "march")
    assert not march.exists()


def test_an_unfinished_run_resumes_on_its_held_version_and_not_on_the_newest(place: Path) -> None:
    run("train", place / "run.yaml")
    expected = losses(place / "run-to-its-end.jsonl")
    assert losses(place / "run/01-squares/metrics.jsonl") == pytest.approx(expected, rel=1e-3)


def test_the_search_index_is_read_as_it_is_and_finds_the_same_clips(place: Path, answers: dict[str, Any]) -> None:
    def index_files() -> dict[Path, int]:
        return {path: path.stat().st_mtime_ns for path in place.glob("dataset/cache/search/*.arrow")}

    before = index_files()
    assert before
    found = search_by_index(place / "dataset", answers["example"])
    assert [clip["clip_id"] for clip in found] == [clip["clip_id"] for clip in answers["found"]]
    expected = [clip["likeness"] for clip in answers["found"]]
    assert [clip["likeness"] for clip in found] == pytest.approx(expected, abs=1e-3)
    assert index_files() == before
