"""A service over HTTP whose Ray is a stand-in that obeys the test."""

import shutil
from pathlib import Path
from typing import Any

from starlette.responses import PlainTextResponse
from starlette.testclient import TestClient

from curation.dataset.versions import Hold, Versions
from curation.fetch.input_policy import InputPolicy
from curation.storage.storage import Storage
from pipelines.export.shards.write import export
from pipelines.service.app import create_app
from pipelines.service.jobs.manager import Jobs
from tests.pipelines.decisions import decide
from tests.pipelines.fake_ray import FakeRay
from tests.synthetic import make_dataset

LOCAL = "http://127.0.0.1:8080"


class Service:
    """A service whose jobs go on when the test says so."""

    def __init__(self, folder: Path, ray: FakeRay) -> None:
        self.folder, self.ray = folder, ray
        (folder / "films").mkdir(exist_ok=True)
        self.jobs = Jobs(str(folder / "data"), ray, InputPolicy.of([str(folder / "films")]), limit=2)
        app = create_app(self.jobs, None, dashboard=False)
        app.mount("", PlainTextResponse("a page"))  # like the dashboard, it answers every path that is left
        self.http = TestClient(app, base_url=LOCAL)

    def spec(self, output: str, **more: Any) -> dict[str, Any]:
        return {"input": {"uris": [str(self.folder / "films")]}, "output": output, "scores": {"text": "off"}} | more

    def submit(self, output: str, **more: Any) -> Any:
        return self.http.post("/api/jobs", json=self.spec(output, **more))

    def state(self, job: str) -> str:
        return str(self.http.get(f"/api/jobs/{job}").json()["state"])


def exported_job(service: Service) -> Path:
    """The dataset of the ended job `corpus`, with its shards."""
    service.submit("corpus")
    service.jobs.cancel("corpus")
    root = service.folder / "data/corpus"
    made = make_dataset(service.folder / "made", clips=3)
    shutil.copytree(made, root, dirs_exist_ok=True, ignore=shutil.ignore_patterns("job.yaml"))
    decide(str(root), {}, "default")
    export(str(root), "default")
    return root


def held_job(service: Service) -> Path:
    """The same, and a training run holds the shards."""
    root = exported_job(service)
    versions = Versions(Storage(str(root)), "default")
    versions.take(Hold("run-1", versions.newest(), "run", "/runs/first"))
    return root


def refused(answer: Any, status: int, words: str) -> None:
    """The answer has this status and one sentence with these words."""
    assert answer.status_code == status, answer.text
    assert answer.json().keys() <= {"detail", "faults"}
    detail = answer.json()["detail"]
    assert words in detail
    assert "\n" not in detail
    assert "Traceback" not in detail
