"""Asks every route of a service with its dashboard, as each kind of user, and prints the answers as JSON.

It is a process of its own, since NiceGUI keeps one set of pages for each process.
"""

import json
import re
import sys
import time
from pathlib import Path

from fastapi import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.testclient import TestClient

from curation.fetch.input_policy import InputPolicy
from pipelines.dashboard.common.proxy import why_read_only
from pipelines.service.app import create_app
from pipelines.service.auth.tokens import TokenStore
from pipelines.service.jobs.manager import Jobs
from tests.pipelines.export.long_clips import long_dataset
from tests.pipelines.fake_ray import FakeRay
from tests.stored.documented import routes_of

USERS = {"reader": "read", "stranger": "submit", "owner": "submit", "admin": "admin"}


def main(folder: Path) -> None:
    from nicegui import Client

    (folder / "videos").mkdir()
    jobs = Jobs(str(folder / "data"), FakeRay(), InputPolicy.of([str(folder / "videos")]))
    jobs.submit({"input": {"uris": [str(folder / "videos")]}, "output": "job", "scores": {"text": "off"}}, "owner")
    store = TokenStore(folder / "tokens.json")
    tokens = {name: {"Authorization": f"Bearer {store.make(name, role)}"} for name, role in USERS.items()}
    app = create_app(jobs, store)
    app.router.routes[:0] = [Route(path, unchecked, methods=["PUT"]) for path in ("/d/{name}/new", "/new")]
    found = {"writes": {}, "page_may_change": {}, "why_read_only": {}}
    with TestClient(app, follow_redirects=False) as http:
        for user, headers in tokens.items():
            before = set(Client.instances)
            http.get("/d/job/live", headers=headers)
            (page,) = set(Client.instances) - before
            found["page_may_change"][user] = Client.instances[page].request.scope["may_change"]
            found["why_read_only"][user] = why_read_only(Client.instances[page].request)
        found["export"] = export_on_the_page(http, tokens, long_dataset(folder / "data/job"))
        writing = [route for route in routes_of(app) if not route.startswith(("GET ", "OPTIONS "))]
        for route in sorted(writing, key=lambda route: route == "DELETE /api/jobs/{job}"):
            method, path = re.sub(r"\{[^}]*\}", "job", route).split()
            found["writes"][route] = {
                user: http.request(method, path, headers=headers, json={}).status_code
                for user, headers in tokens.items()
            }
    print(json.dumps(found))


def export_on_the_page(http: TestClient, tokens: dict[str, dict[str, str]], dataset: Path) -> dict[str, object]:
    """A reader previews an export with one size, and the owner writes it."""
    form = {"model": "wan", "sizes": "1", "frames": "33"}
    plan = http.get("/d/job/export/plan", params=form, headers=tokens["reader"]).json()
    status = http.post("/d/job/export/write", params=form, json={"key": plan["key"]}, headers=tokens["owner"]).json()
    while status.get("running"):
        time.sleep(0.05)
        status = http.get("/d/job/export/write", headers=tokens["reader"]).json()
    return plan | status | {"written": len(list(dataset.glob("exports/default/musubi-tuner-wan/*/*.mp4")))}


def unchecked(request: Request) -> Response:
    """A route whose author has not thought of ownership."""
    return Response(status_code=204)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
