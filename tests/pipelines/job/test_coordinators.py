"""A job on several coordinators gives the dataset of one driver, also when coordinators die."""

import os
import sys
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import ray
from hypothesis import given
from hypothesis import strategies as st

from curation.dataset.schema import SOURCES
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.errors import JobFailed, Refused
from pipelines.inputs.removed import Removed, add_removed
from pipelines.job import _coordinators
from pipelines.job.execution.division import divided, narrowest
from pipelines.job.execution.work import on_sources
from pipelines.job.execution.workplace import Workplace
from pipelines.job.resources.demands import asked_pools
from pipelines.spec import SpecError
from pipelines.store.commit import Committer
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import content, job, write_short_films

ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])


def stages_of(text_actors: Any = "auto") -> list[Any]:
    spec = job("videos", "out", scores={"text": {"actors": text_actors}})
    return on_sources(spec, spec.scoring_tasks(), "out").stages(spec, asked_pools(spec, spec.scoring_tasks()))


@given(cpus=st.integers(64, 5000), number=st.integers(2, 12), text_actors=st.sampled_from(["auto", 12, 13, [1, 20]]))
def test_the_shares_fit_the_cluster_together_and_keep_the_numbers_of_the_spec(
    cpus: int, number: int, text_actors: Any
) -> None:
    shares = divided(stages_of(text_actors), cpus, number)
    assert sum(budget for _, budget in shares) == pytest.approx(cpus)
    for stages, budget in shares:
        assert min(each.pool.actors for each in stages) >= 1
        assert abs(budget - cpus / number) < 1
    text = [stages[1].pool for stages, _ in shares]
    if isinstance(text_actors, int):
        assert sum(pool.actors for pool in text) == text_actors
    if isinstance(text_actors, list):
        assert sum(pool.between[1] for pool in text) == text_actors[1]


def test_a_stage_with_few_actors_limits_the_coordinators() -> None:
    assert narrowest(stages_of(text_actors=3)) == ("text", 3)
    assert narrowest(stages_of())[0] == "source"
    with pytest.raises(SpecError, match="takes auto, or a number from 1 up"):
        job("videos", "out", resources={"coordinators": 0})


def test_copies_and_removed_videos_are_recognised_across_coordinators(tmp_path: Path) -> None:
    def rows(**ids: str) -> pa.Table:
        return pa.Table.from_pylist(
            [{"source_uri": uri, "source_id": ids[uri], "status": "ok"} for uri in ids], SOURCES
        )

    dataset = Dataset(tmp_path)
    add_removed(dataset.storage, [Removed("old name", "gone")])
    committer = Committer(dataset)
    committer.add_all(rows(a="x", b="gone"))
    assert committer.add_all(rows(c="x", d="y"))["status"].to_pylist() == ["ok", "duplicate"]
    committer.flush()
    stored = dataset.sources().select(["source_uri", "duplicate_of"]).to_pydict()
    assert stored == {"source_uri": ["a", "c", "d"], "duplicate_of": [None, "a", None]}


@pytest.mark.long
@pytest.mark.xdist_group("ray")
@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.timeout(900)
def test_a_killed_coordinator_changes_nothing_in_the_dataset(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    videos = write_short_films(tmp_path / "videos", 9)
    (videos / "text.mp4").write_text("This is no video.\n" * 100)
    spec, take = job(videos, tmp_path / "out", resources={"coordinators": 2}), _coordinators.Coordinators._take
    killed, seen = [], []

    def take_and_kill(self: Any, share: Any, *arguments: Any) -> None:
        take(self, share, *arguments)
        if not killed and len(share.held) > 2:
            killed.append(share.handle.__ray_call__.remote(lambda _: os._exit(1)))

    monkeypatch.setattr(_coordinators.Coordinators, "_take", take_and_kill)
    dataset = curate(spec, show=seen.append)
    last = seen[-1]
    assert (last.sources_done, last.failed, last.clips, last.later, last.waiting) == (10, 1, 9, 0, {})
    assert "a coordinator died and was restarted; its unfinished videos start again" in last.warnings
    with in_process():
        assert content(dataset) == content(curate(job(videos, tmp_path / "one")))


def refuses(_: object) -> None:
    raise Refused("no such model")


@pytest.mark.xdist_group("ray")
@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("start", "error", "message"),
    [(refuses, Refused, "no such model"), (lambda _: os._exit(1), JobFailed, "a coordinator died 3 times")],
)
def test_a_coordinator_that_cannot_work_ends_the_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, start: Any, error: type[Exception], message: str
) -> None:
    def one_share(place: Workplace, *_: object) -> list[Any]:
        place._connect()
        return [start]

    monkeypatch.setattr(Workplace, "shares", one_share)
    with pytest.raises(error, match=message):
        curate(job(write_short_films(tmp_path / "videos", 1), tmp_path / "out"))
