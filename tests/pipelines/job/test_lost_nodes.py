"""A node that is lost in the middle of a job: its raylet dies alone, or the network between it and the head breaks.

The job ends with the bytes of an undisturbed run.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pipelines.catalog.dataset import Dataset
from tests.pipelines.hosts import Command, Hosts, wait_until
from tests.pipelines.job.jobs import content
from tests.pipelines.service.service_films import write_films

pytestmark = [pytest.mark.long, pytest.mark.timeout(1500)]  # wall seconds on a busy machine

_SETTINGS = ("clips.min=1 s", "clips.max=4 s", "scores.text=off", "resources.attempts=9")


class TwoNodes:
    def __init__(self, hosts: Hosts) -> None:
        self.shared, self.head, self.worker = hosts.shared, hosts.add("head"), hosts.add("worker")
        self.videos = write_films(hosts.shared / "videos", 48)
        self.head.start_head(cpus=2)
        self.joined = self.worker.join(self.head, cpus=2)

    def curate(self, out: Path) -> Command:
        """Start a job on the head. It runs in rounds, so both nodes still work when the first clips are stored."""
        changes = [f"--set={each}" for each in _SETTINGS]
        return self.head.start(
            "clipmill", "curate", self.videos, "-o", out, "--address", "auto", "--preset=none", *changes
        )

    def wait_for_work(self, out: Path, job: Command) -> None:
        """Wait until the worker has an actor, and something is in the dataset."""

        def is_working() -> bool:
            assert job.poll() is None, job.output
            return bool(list(out.glob("clips/part-*.parquet")) and self.worker.processes("ray::Worker"))

        wait_until(is_working, 300, lambda: job.output)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoNodes]:
    with Hosts(tmp_path_factory.mktemp("nodes")) as hosts:
        yield TwoNodes(hosts)


@pytest.fixture(scope="module")
def undisturbed(nodes: TwoNodes) -> dict[str, Any]:
    job = nodes.curate(nodes.shared / "undisturbed")
    assert job.wait() == 0, job.output
    return content(Dataset(nodes.shared / "undisturbed"))


def test_a_job_survives_the_death_of_a_raylet_alone(nodes: TwoNodes, undisturbed: dict[str, Any]) -> None:
    job = nodes.curate(out := nodes.shared / "killed")
    nodes.wait_for_work(out, job)
    [raylet] = nodes.worker.processes("raylet/raylet ")
    raylet.kill()
    assert job.wait(900) == 0, job.output
    assert content(Dataset(out)) == undisturbed
    nodes.joined.wait_for("Joined", times=2)


def test_a_job_survives_a_cut_cable(nodes: TwoNodes, undisturbed: dict[str, Any]) -> None:
    """The node behind it goes on by itself for a while: it may even store segments, which are those of the others."""
    job = nodes.curate(out := nodes.shared / "cut")
    nodes.wait_for_work(out, job)
    nodes.worker.link(up=False)
    assert job.wait(900) == 0, job.output
    assert content(Dataset(out)) == undisturbed
