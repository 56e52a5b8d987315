"""Jobs of the service from start to end, whatever happens to their driver, the cluster or the service."""

import json
import socket
from pathlib import Path
from typing import Any

import pytest
import yaml
from starlette.testclient import TestClient

from curation.fetch.input_policy import InputPolicy
from pipelines.job.cluster.ray_jobs import RayJobs, RayUnreachable
from pipelines.job.lowered_minimum import read_lowered
from pipelines.service.app import create_app
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.record import read_record
from pipelines.spec.changes import Scoring, resolve
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.stepped_service import LOCAL, Service, refused

pytestmark = pytest.mark.quick


def test_a_job_from_its_submission_to_its_end(service: Service) -> None:
    answer = service.submit("films-1")
    assert answer.status_code == 201
    assert answer.headers["location"] == "/api/jobs/films-1"
    assert (answer.json()["state"], answer.json()["place"], answer.json()["cpus"]) == ("queued", 1, 1.0)
    assert (service.folder / "data" / "films-1" / "job.yaml").exists()
    service.jobs.tick()
    assert service.state("films-1") == "starting"
    service.jobs.tick()
    service.ray.set("films-1", "RUNNING")
    service.jobs.tick()
    assert service.state("films-1") == "running"
    assert "log of" in service.http.get("/api/jobs/films-1/logs").text
    service.ray.set("films-1", "SUCCEEDED", 0)
    service.jobs.tick()
    assert service.state("films-1") == "succeeded"
    followed = service.http.get("/api/jobs/films-1/logs?follow=true").text
    assert followed == service.http.get("/api/jobs/films-1/logs").text
    assert "log of" in followed, "the log is kept when the job has ended"
    spec = service.http.get("/api/jobs/films-1").json()["spec"]
    assert spec["resources"]["cpus"] is None, "its share is not written into the spec"
    assert spec["clips"]["min"] == "2 s"
    assert service.http.get("/api/jobs?state=succeeded").json()[0]["id"] == "films-1"
    assert service.http.get("/api/jobs?owner=nobody").json() == []
    assert service.http.delete("/api/jobs/films-1").status_code == 204
    assert not (service.folder / "data" / "films-1").exists()
    refused(service.http.get("/api/jobs/films-1"), 404, "no job is called 'films-1'")


def test_the_limit_holds_and_a_cancelled_job_can_be_resumed(service: Service) -> None:
    for name in ("a", "b", "c"):
        assert service.submit(name).status_code == 201
    service.jobs.tick()
    assert [service.state(name) for name in "abc"] == ["starting", "starting", "queued"]
    assert service.http.get("/api/jobs/c").json()["place"] == 1
    assert service.http.post("/api/jobs/a/cancel").json()["state"] == "stopping"
    service.jobs.tick()
    service.jobs.tick()
    assert [service.state(name) for name in "abc"] == ["cancelled", "starting", "starting"]
    assert service.http.post("/api/jobs/a/resume").json()["state"] == "queued"
    assert service.http.post("/api/jobs/a/cancel").json()["state"] == "cancelled"
    refused(service.http.post("/api/jobs/a/cancel"), 409, "a has ended already (cancelled)")
    refused(service.http.post("/api/jobs/b/resume"), 409, "b has not ended")
    refused(service.http.delete("/api/jobs/b"), 409, "cancel it first")


def test_a_driver_that_died_is_started_again_and_one_that_ended_is_not(service: Service) -> None:
    service.submit("killed")
    service.submit("ended")
    service.jobs.tick()
    service.ray.set("ended", "FAILED", 1, "Job entrypoint command failed with exit code 1")
    for attempt in (1, 2):
        assert service.http.get("/api/jobs/killed").json()["attempt"] == attempt
        service.ray.set("killed", "FAILED", -9, "Job entrypoint command failed with exit code -9, last available logs")
        service.jobs.tick()
        assert service.state("killed") == "starting"
        assert "exit code -9); started again" in service.http.get("/api/jobs/killed").json()["message"]
    service.ray.set("killed", "FAILED", None, "the node is gone")
    service.jobs.tick()
    assert service.state("killed") == "failed"
    assert "3 times without finishing a source" in service.http.get("/api/jobs/killed").json()["message"]
    ended = service.http.get("/api/jobs/ended").json()
    assert (ended["state"], ended["attempt"]) == ("failed", 1)
    assert ended["message"] == "the disk is full; what is finished is kept. Continue with: clipmill curate job.yaml"


@pytest.mark.parametrize(
    ("exit_code", "last_words", "said"),
    [
        (1, "", "the driver died (exit)"),  # its raylet was killed, and Ray's code ended it without a word
        (1, "clipmill: models: nsfw is off", "the driver died (exit): models: nsfw is off"),
        (1, "clipmill: models: nsfw is off\ncurating, 1/2 videos, 0:09 so far", "the driver died (exit)"),
        (69, "clipmill: Ray at auto cannot be reached", "the driver died (exit): Ray at auto cannot be reached"),
    ],
)
def test_a_driver_that_lost_its_ray_is_started_again(
    service: Service, exit_code: int, last_words: str, said: str
) -> None:
    service.ray.last_words = last_words
    service.submit("lost")
    for _ in range(2):
        service.jobs.tick()
        service.ray.set("lost", "FAILED", exit_code, "exit")
        service.jobs.tick()
        assert service.state("lost") == "starting"
        assert service.http.get("/api/jobs/lost").json()["message"] == f"{said}; started again"
    service.ray.set("lost", "FAILED", exit_code, "exit")
    service.jobs.tick()
    lost = service.http.get("/api/jobs/lost").json()
    assert (lost["state"], lost["message"]) == ("failed", f"{said}, 3 times without finishing a source")


def test_a_job_that_no_node_takes_waits_for_one(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    """So it is for the half minute that Ray takes to end: nothing of the job has run, so nothing of it has died."""
    said = "Job supervisor actor could not be scheduled: The actor is not schedulable: The node doesn't exist any more"
    service.submit("a")
    service.jobs.tick()
    service.ray.set("a", "FAILED", None, said)
    service.jobs.tick()
    service.jobs.tick()
    found = service.http.get("/api/jobs/a").json()
    assert (found["state"], found["attempt"]) == ("queued", 1), "not again at once"
    assert "no node of the cluster took the job" in found["message"]
    monkeypatch.setattr("pipelines.service.jobs.scheduler._PAUSE_S", 0.0)
    service.jobs._scheduler.not_before.clear()
    for attempt in range(2, 9):
        service.jobs.tick()
        assert service.http.get("/api/jobs/a").json()["attempt"] == attempt
        service.ray.set("a", "FAILED", None, said)
    service.jobs.tick()
    assert service.state("a") == "starting"


def test_a_cluster_that_was_lost_costs_no_job(service: Service) -> None:
    service.submit("a")
    service.jobs.tick()
    service.jobs.tick()
    service.ray.jobs.clear()
    service.jobs.tick()
    assert service.state("a") == "starting"
    assert service.http.get("/api/jobs/a").json()["attempt"] == 2
    assert len(service.ray.jobs) == 1


def test_a_job_that_ray_does_not_take_yet_is_not_given_up(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    def busy(*_: Any, **__: Any) -> None:
        raise RayUnreachable("No available agent to submit job")

    service.submit("a")
    with monkeypatch.context() as patch:
        patch.setattr(FakeRay, "submit", busy)
        for _ in range(8):
            service.jobs.tick()
    service.jobs.tick()
    found = service.http.get("/api/jobs/a").json()
    assert (found["state"], found["attempt"]) == ("starting", 1)


def test_a_service_that_is_started_again_shows_the_same_jobs(service: Service) -> None:
    for name in ("a", "b", "c", "d"):
        service.submit(name)
    service.jobs.tick()
    service.ray.set("a", "SUCCEEDED", 0)
    service.http.post("/api/jobs/d/cancel")
    before = service.http.get("/api/jobs").json()
    again = Service(service.folder, service.ray)
    again.ray.set("b", "RUNNING")
    before[1]["waits_for"] = "waits for Ray to answer"
    assert again.http.get("/api/jobs").json() == before
    again.jobs.tick()
    assert [again.state(name) for name in "abcd"] == ["succeeded", "running", "starting", "cancelled"]
    third = Service(service.folder, service.ray)
    third.jobs.tick()
    assert third.http.get("/api/jobs").json() == again.http.get("/api/jobs").json()


def test_a_service_killed_while_it_deletes_or_submits_goes_on(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    service.submit("a")
    service.submit("b")
    service.http.post("/api/jobs/a/cancel")

    def killed(*_: Any, **__: Any) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("pipelines.service.jobs.store.JobStore.delete", killed)
        with pytest.raises(KeyboardInterrupt):
            service.jobs.delete("a")
        patch.setattr(FakeRay, "submit", killed)
        with pytest.raises(KeyboardInterrupt):
            service.jobs.tick()
    again = Service(service.folder, service.ray)
    assert not (service.folder / "data" / "a").exists()
    assert [job["id"] for job in again.http.get("/api/jobs").json()] == ["b"]
    again.jobs.tick()
    assert again.state("b") == "starting"
    assert len(service.ray.jobs) == 1


def test_a_cluster_that_is_down_is_said_and_jobs_are_still_shown(service: Service) -> None:
    service.submit("a")
    service.jobs.tick()
    service.ray.up = False
    service.jobs.tick()
    refused(service.submit("b"), 503, "the cluster is down, the job was not taken")
    assert service.http.get("/api/health").json()["ray"] == "down"
    assert service.state("a") == "starting"
    refused(service.http.get("/api/jobs/a/logs"), 503, "connection refused")
    assert service.http.post("/api/jobs/a/cancel").json()["state"] == "stopping"
    service.ray.up = True
    service.jobs.tick()
    service.jobs.tick()
    assert service.state("a") == "cancelled"


def test_a_job_says_why_ray_does_not_take_it(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    def submit(*_: Any, **__: Any) -> str:
        raise RayUnreachable("the package is too large")

    monkeypatch.setattr(service.ray, "submit", submit)
    service.submit("a")
    service.jobs.tick()
    service.jobs.tick()
    assert "(the package is too large); trying again" in service.http.get("/api/jobs/a").json()["message"]


def test_a_dashboard_that_hangs_is_said_in_time(
    service: Service, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")
    monkeypatch.setattr("pipelines.service.jobs.cluster.PATIENCE_S", 0.5)
    monkeypatch.setattr("pipelines.job.cluster.ray_jobs._SILENT_S", 3.0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"http://127.0.0.1:{silent.getsockname()[1]}"
        jobs = Jobs(str(tmp_path), RayJobs(address), InputPolicy(()))
        http = TestClient(create_app(jobs, None, dashboard=False), base_url=LOCAL)
        for _ in range(3):
            said = http.get("/api/health").json()
            assert said["ray"] == "down"
            assert said["message"] == f"Ray at {address}: its dashboard has not answered for 0.5 s"
        silent.settimeout(60.0)  # Ray is imported before it is asked
        silent.accept()
        silent.settimeout(0.2)
        with pytest.raises(TimeoutError):
            silent.accept()  # there was one question only
        with pytest.raises(RayUnreachable, match=f"{address}: .*timed out"):
            jobs.ray.list()


def test_a_record_that_cannot_be_read_leaves_the_others(service: Service) -> None:
    service.submit("a")
    service.submit("b")
    (service.folder / "data" / "a" / "service.json").write_text("{")
    again = Service(service.folder, service.ray)
    assert [job["id"] for job in again.http.get("/api/jobs").json()] == ["b"]
    assert read_record(again.jobs.storage("nobody"), "nobody") is None


def stopped(service: Service, name: str, **more: Any) -> Path:
    """Submit and cancel a job. Returns its stored spec."""
    assert service.submit(name, **more).status_code == 201
    assert service.http.post(f"/api/jobs/{name}/cancel").json()["state"] == "cancelled"
    return service.folder / "data" / name / "job.yaml"


@pytest.mark.parametrize("cpus", [3, None])
def test_resources_can_change_when_a_job_is_resumed(service: Service, cpus: int | None) -> None:
    before = yaml.safe_load(stopped(service, "a", resources={"cpus": 2}).read_text())
    changes = [f"resources.cpus={json.dumps(cpus)}", "resources.attempts=7"]
    assert service.http.post("/api/jobs/a/resume", json={"changes": changes}).json()["state"] == "queued"
    after = yaml.safe_load(service.jobs.spec("a").as_yaml())
    assert after == before | {"resources": before["resources"] | {"cpus": cpus, "attempts": 7}}


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ("clips.min=1 s", "only keys of resources can change"),
        ("resources.cpu=4", "resources.cpu"),
        ("resources.cpus=0", "resources.cpus"),
        ("resources.cpus", "write KEY=VALUE"),
        ("resources.source_cpus=100", "CPUs"),
    ],
)
def test_a_job_with_a_change_that_is_refused_stays_as_it_was(service: Service, change: str, words: str) -> None:
    spec = stopped(service, "a")
    before = spec.read_text()
    refused(service.http.post("/api/jobs/a/resume", json={"changes": ["resources.attempts=7", change]}), 422, words)
    assert (service.state("a"), spec.read_text()) == ("cancelled", before)


def test_new_resources_win_over_those_of_an_unfinished_scoring(service: Service) -> None:
    stopped(service, "a")
    scoring = service.http.post(
        "/api/jobs/a/score", json={"changes": ["resources.attempts=5", "resources.timeout=9 s"]}
    )
    assert scoring.json().get("state") == "queued", scoring.text
    service.http.post("/api/jobs/a/cancel")
    service.http.post("/api/jobs/a/resume", json={"changes": ["resources.attempts=7"]})
    found = resolve(service.jobs.get("a").output, service.jobs.get("a").record.changes).resources
    assert (found.attempts, found.timeout) == (7, 9)


def test_short_shots_and_chosen_clips_are_queued(service: Service) -> None:
    service.submit("job", clips={"min": "2 s"})
    service.jobs.cancel("job")
    service.jobs.lower_minimum("job", 1.0)
    service.jobs.tick()
    assert (service.ray.specs[0].clips.min, service.ray.scorings[0]) == (1.0, None)
    assert read_lowered(service.jobs.storage("job")) == (2.0, 1.0)
    service.ray.set("job", "SUCCEEDED", 0)
    service.jobs.tick()
    service.jobs.score("job", Scoring(only="corrected"))
    service.jobs.tick()
    assert service.ray.scorings[1].arguments() == ["--only=corrected"]
