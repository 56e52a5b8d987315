"""schemathesis sends what the interface's own description allows, and what it forbids, to every operation.

It is imported where it is used: every process that runs tests imports this module, and it takes a second.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, given
from hypothesis.errors import Unsatisfiable

from curation.fetch.input_policy import InputPolicy
from pipelines.service.app import create_app
from pipelines.service.auth import gate
from pipelines.service.auth.tokens import TokenStore
from pipelines.service.jobs.manager import Jobs
from tests.examples import examples
from tests.pipelines.fake_ray import FakeRay

if TYPE_CHECKING:
    import schemathesis

EXAMPLES = int(os.environ.get("CLIPMILL_FUZZ", "10"))


@pytest.fixture(scope="module")
def interface(tmp_path_factory: pytest.TempPathFactory) -> Iterator[schemathesis.BaseSchema]:
    import schemathesis

    folder = tmp_path_factory.mktemp("fuzz")
    jobs = Jobs(str(folder / "data"), FakeRay(fate="SUCCEEDED"), InputPolicy.of([str(folder)]))
    for name in ("0", "a"):
        jobs.submit({"input": {"uris": [str(folder)]}, "output": name, "scores": {"text": "off"}}, "local")
    tokens = TokenStore(folder / "tokens.json")
    headers = {"Authorization": f"Bearer {tokens.make('fuzz', 'admin')}"}
    gate._FAILURES, kept = 10**9, gate._FAILURES  # wrong tokens are part of what is sent
    app = create_app(jobs, tokens, dashboard=False)
    found = schemathesis.openapi.from_asgi("/api/openapi.json", app, headers=headers)
    found.config.update(headers=headers)
    rejection = found.config.checks.negative_data_rejection
    rejection.expected_statuses = [*rejection.expected_statuses, "413"]  # a body over the limit is not parsed
    yield found
    gate._FAILURES = kept


OPERATIONS = [
    ("GET", "/api/health"), ("GET", "/api/spec/schema"), ("GET", "/api/jobs"), ("POST", "/api/jobs"),
    ("GET", "/api/jobs/{job}"), ("DELETE", "/api/jobs/{job}"), ("GET", "/api/jobs/{job}/progress"),
    ("GET", "/api/jobs/{job}/logs"), ("POST", "/api/jobs/{job}/cancel"), ("POST", "/api/jobs/{job}/resume"),
    ("GET", "/api/jobs/{job}/exports"), ("POST", "/api/jobs/{job}/exports"),
    ("POST", "/api/jobs/{job}/score"), ("POST", "/api/jobs/{job}/inputs"), ("GET", "/api/jobs/{job}/holders"),
    ("GET", "/api/cluster"), ("GET", "/api/queue"), ("POST", "/api/queue/pause"), ("POST", "/api/queue/resume"),
    ("POST", "/api/runs"), ("POST", "/api/runs/check"), ("GET", "/api/jobs/{job}/recipe"),
    ("POST", "/api/jobs/{job}/uploads/check"), ("PUT", "/api/jobs/{job}/uploads"),
    ("DELETE", "/api/jobs/{job}/uploads/broken"),
    ("POST", "/api/samples"), ("GET", "/api/samples"), ("POST", "/api/runs/recipe"),
    ("GET", "/api/jobs/{job}/photos"), ("PUT", "/api/jobs/{job}/photos"), ("DELETE", "/api/jobs/{job}/photos"),
]  # fmt: skip


def is_upload_without_inputs(case: schemathesis.Case) -> bool:
    """Such a job is valid, but OpenAPI cannot say that a query parameter makes a key of the body optional."""
    if case.query.get("upload") not in (True, "true") or not isinstance(case.body, dict):
        return False
    given_input = case.body.get("input", {})
    return isinstance(given_input, dict) and not given_input.get("uris")


@pytest.mark.hypothesis
@pytest.mark.usefixtures("trainer_in_process")
@pytest.mark.parametrize(
    ("method", "path", "mode"),
    [
        pytest.param(method, path, mode, marks=pytest.mark.long if (path, mode) == ("/api/health", "positive") else ())
        for method, path in OPERATIONS
        for mode in ("positive", "negative")
    ],
)
def test_the_interface_keeps_to_its_description(
    interface: schemathesis.BaseSchema, method: str, path: str, mode: str
) -> None:
    from schemathesis import GenerationMode
    from schemathesis.specs.openapi.checks import negative_data_rejection, positive_data_acceptance

    operation = interface[path][method]

    # schemathesis' own pytest plugin does not run under pytest 9.
    @given(operation.as_strategy(generation_mode=GenerationMode(mode)))
    @examples(EXAMPLES, suppress_health_check=list(HealthCheck))
    def fuzz(case: schemathesis.Case) -> None:
        # A spec may be of the right form and still name what is not there or not allowed: 403 and 422 are right then.
        excluded = [positive_data_acceptance]
        if is_upload_without_inputs(case):
            excluded.append(negative_data_rejection)
        case.call_and_validate(excluded_checks=excluded)

    try:
        fuzz()
    except Unsatisfiable:
        assert mode == "negative", "nothing can be wrong with a request that has no parameters"


def test_the_description_has_every_operation(interface: schemathesis.BaseSchema) -> None:
    found = {(operation.ok().method.upper(), operation.ok().path) for operation in interface.get_all_operations()}
    assert found == set(OPERATIONS)
