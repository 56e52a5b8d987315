"""A whole job with three coordinators on three Ray nodes, from and to SeaweedFS, with a kill and a Ctrl-C."""

import os
import signal
from pathlib import Path
from typing import Any

import fsspec
import pytest
import ray

import clipmill
from curation.cluster.health_record import Fault, HealthRecord, Scope
from pipelines.api.whole_job import curate
from pipelines.job import _coordinators
from pipelines.job.cluster import membership
from pipelines.job.status.live import Progress
from tests.benchmarks.clusters.cluster import nodes
from tests.pipelines.changes.test_merge import outcome
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_short_films

NODES, VIDEOS = 3, 24
RESTARTED = "a coordinator died and was restarted; its unfinished videos start again"


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_the_dataset_is_that_of_one_process(s3_bucket: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    videos, store = write_short_films(tmp_path / "videos", VIDEOS), fsspec.filesystem("s3")
    store.put(f"{videos}/", f"{s3_bucket}/videos", recursive=True)
    keys = {"decision": {"rules": {"motion.coarse": {"drop_lowest": "30%"}}}, "shards": {"clips": 5}}
    spec = job(f"{s3_bucket}/videos", f"{s3_bucket}/many", resources={"coordinators": NODES, "cpus": NODES}, **keys)
    take, places, seen = _coordinators.Coordinators._take, list[tuple[str, int]](), list[Progress]()
    killed: list[int] = []
    records: list[HealthRecord] = []

    def set_aside(coordinator: Any, node: str) -> None:
        coordinator._health.set_aside(Scope(node, "writer"), Fault.UNRELIABLE, "fails")

    def place(_: Any) -> tuple[str, int]:
        return ray.get_runtime_context().get_node_id(), os.getpid()

    def take_and_kill(self: Any, share: Any, *arguments: Any) -> None:
        if not places:  # asked early, since a coordinator can finish all its videos before it answers
            places.extend(ray.get([each.handle.__ray_call__.remote(place) for each in self._shares]))
            records.append(self._membership.health)
            self._shares[0].handle.__ray_call__.remote(set_aside, places[0][0])
        take(self, share, *arguments)
        if not killed and seen and seen[-1].sources_done >= 3 and share.held:
            _, pid = places[self._shares.index(share)]
            os.kill(pid, signal.SIGKILL)
            killed.append(pid)

    def show(progress: Progress) -> None:
        seen.append(progress)
        if RESTARTED in progress.warnings and progress.sources_done > VIDEOS // 2:
            raise KeyboardInterrupt

    monkeypatch.setattr(_coordinators.Coordinators, "_take", take_and_kill)
    # A node that answers its check late gets no coordinator, and on a busy machine any node may be late.
    monkeypatch.setattr(membership, "_USUAL_CHECK_S", membership.ANSWER_S)
    with nodes(NODES, 2):
        assert {node["NodeManagerAddress"] for node in ray.nodes()} == {"127.0.0.1"}
        with pytest.raises(KeyboardInterrupt):
            curate(spec, show=show)
        stopped = seen[-1]
        assert records[0]._times(Scope(places[0][0], "writer")), "the driver hears of a coordinator's verdict"
        assert len({node for node, _ in places}) == NODES
        curate(
            job(f"{s3_bucket}/videos", spec.output, resources={"coordinators": 2, "cpus": 2}, **keys), show=seen.append
        )
        assert (seen[-1].earlier, seen[-1].sources_done) == (stopped.sources_done, VIDEOS)
    with in_process():
        curate(job(f"{s3_bucket}/videos", f"{s3_bucket}/one", **keys))
    assert outcome(spec.output) == outcome(f"{s3_bucket}/one")
    assert len(clipmill.open(spec.output)) == VIDEOS
    assert outcome(spec.output)["shards"]
