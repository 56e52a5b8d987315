"""Only its owner and admins change a job or its dataset, by any route that the service has."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from curation.fetch.input_policy import InputPolicy
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.store import JobError
from tests.pipelines.fake_ray import FakeRay

FOR_EVERYBODY = {"POST /login", "POST /logout", "POST /d/{name}/browse/image"}
NEW_JOB = {
    "POST /api/uploads/match",
    "POST /api/jobs",
    "POST /api/runs",
    "POST /api/runs/check",
    "POST /api/runs/recipe",
    "POST /api/samples",
}
FOR_ADMINS = {"POST /api/queue/pause", "POST /api/queue/resume", "PUT /new"}


@pytest.fixture(scope="module")
def answers(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    command = [sys.executable, "-m", "tests.pipelines.service.ownership_probe", tmp_path_factory.mktemp("ownership")]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_every_route_that_writes_refuses_all_but_the_owner_and_admins(answers: dict[str, Any]) -> None:
    refused = {
        route: {user for user, status in statuses.items() if status == 403}
        for route, statuses in answers["writes"].items()
    }
    assert {"POST /d/{name}/browse/edit", "DELETE /api/jobs/{job}", "PUT /d/{name}/new"} <= refused.keys()
    expected = {route: {"reader", "stranger"} for route in refused} | {route: set() for route in FOR_EVERYBODY}
    expected |= {route: {"reader"} for route in NEW_JOB}
    expected |= {route: {"reader", "stranger", "owner"} for route in FOR_ADMINS}
    assert refused == expected


def test_the_buttons_of_a_page_may_write_only_for_the_owner_and_admins(answers: dict[str, Any]) -> None:
    assert answers["page_may_change"] == {"reader": False, "stranger": False, "owner": True, "admin": True}
    assert "token is read-only" in answers["why_read_only"]["reader"]
    assert answers["why_read_only"]["stranger"] == "job is owner's; only they or an admin may do that"


def test_the_owner_writes_the_export_that_the_page_previews(answers: dict[str, Any]) -> None:
    export = answers["export"]
    assert "--max-sizes 1" in export["command"]
    assert not export["failed"]
    assert export["written"] == export["files"] > 0


def test_a_job_gets_only_the_passwords_that_were_given_for_it(tmp_path: Path) -> None:
    ray, url = FakeRay(), "http://127.0.0.1:9/a.mp4?password={}".format  # nothing is fetched
    jobs = Jobs(str(tmp_path), ray, InputPolicy.of(["http://127.0.0.1:9"]), limit=2)

    def submit(owner: str, password: str) -> None:
        jobs.submit({"input": {"uris": [url(password)]}, "output": owner, "scores": {"text": "off"}}, owner)

    submit("bob", "guess")
    submit("ann", "right")
    with pytest.raises(JobError, match="in place of its password"):
        submit("eve", "***")
    jobs.tick()
    assert {Path(spec.output).name: spec.input.uris for spec in ray.specs} == {
        "bob": [url("guess")],
        "ann": [url("right")],
    }
    ray.set("bob", "FAILED", 2)
    jobs.tick()
    with pytest.raises(JobError, match="in place of its password"):
        jobs.add("bob", [url("***")])
    jobs.add("bob", [url("changed")])
    assert [set(jobs.spec(job).input.uris) for job in ("bob", "ann")] == [{url("changed")}, {url("right")}]
