"""One Ray and one S3 server for all tests of this folder: each costs seconds to start."""

import logging
import os
import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partialmethod
from pathlib import Path
from typing import Any

import pytest

from tests.pipelines.service.service_rig import free_port


@dataclass(frozen=True)
class Cluster:
    """A Ray with two CPUs, and its dashboard."""

    dashboard: str
    address: str


@pytest.fixture(scope="session")
def s3_port() -> int:
    """Where this process, and those that it starts from now on, look for S3."""
    port = free_port()
    os.environ |= {
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
    }
    return port


@contextmanager
def _any_agent_port() -> Iterator[None]:
    """Ray takes no jobs if another Ray has its agent's usual port, and `ray.init` has no argument for that port."""
    from ray._private.parameter import RayParams

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RayParams, "__init__", partialmethod(RayParams.__init__, dashboard_agent_listen_port=0))
        yield


@pytest.fixture(scope="session")
def ray_cluster(s3_port: int) -> Iterator[Cluster]:
    """Two CPUs, as small as a machine gets on which everything must run."""
    # Ray Jobs start `python` as the shell finds it, as if this environment were activated.
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    os.environ.setdefault("RAY_AUTH_MODE", "disabled")
    os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")
    os.environ.setdefault("RAY_worker_niceness", "0")
    os.environ |= {"RAY_metrics_report_interval_ms": "3000"}  # not 10 s, for which the tests of metrics would wait
    # Ray's records of itself, which no test reads.
    os.environ |= {"RAY_event_stats": "0", "RAY_task_events_report_interval_ms": "0"}
    os.environ |= {"RAY_LOG_MONITOR_MANY_FILES_THRESHOLD": "1", "LOG_NAME_UPDATE_INTERVAL_S": "3"}
    os.environ |= {"METRICS_RECORD_INTERVAL_S": "600", "NODE_STATS_UPDATE_INTERVAL_SECONDS": "600"}
    os.environ |= {"EVENT_AGENT_REPORT_INTERVAL_SECONDS": "5"}
    import ray
    from ray._private.authentication_test_utils import reset_auth_token_state

    from curation.cluster.connection import end, start

    reset_auth_token_state()  # Ray read RAY_AUTH_MODE when the first test file imported it
    ray._private.ray_constants.RAY_DASHBOARD_STARTUP_TIMEOUT_S = 300  # not 60, which a busy machine can exceed
    for attempt in range(5):  # with a port of its own each time: a dashboard that came up late keeps the one before
        dashboard_port = free_port()
        try:
            with _any_agent_port():
                start(2, 1, object_store_memory=512 << 20, include_dashboard=True, dashboard_port=dashboard_port)
            break
        except Exception as error:  # Ray raises plain Exception
            if attempt == 4 or "timed out during startup" not in str(error):
                raise
    address = ray.get_runtime_context().gcs_address
    yield Cluster(f"http://127.0.0.1:{dashboard_port}", address)
    end()


@pytest.fixture
def without_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Jobs and merges write no report, which is a fifth of a small one's time."""
    monkeypatch.setattr("pipelines.report.page.write_report", lambda *_: None)


def _on_ray(item: pytest.Item | None) -> bool:
    return item is not None and item.get_closest_marker("xdist_group").args == ("ray",)


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """End Ray behind its last test, not with the process: the other tests need the memory and the time."""
    if _on_ray(item) and not _on_ray(nextitem):
        from curation.cluster.connection import end

        end()


class Faults:
    """A WSGI layer that answers some requests as a busy object store does. `share` of them; 0: none."""

    def __init__(self, app: Any) -> None:
        self._app, self._random = app, random.Random(0)
        self.share, self.seen = 0.0, Counter[str]()
        self.down_until = 0.0  # by `time.monotonic`
        self.ignores_conditions = False  # as some stores do that speak S3

    def __call__(self, environ: Any, start_response: Any) -> Any:
        kind = self._random.choice(["slow", "SlowDown", "InternalError"]) if self._random.random() < self.share else ""
        if time.monotonic() < self.down_until:
            kind = "InternalError"
        if kind:
            self.seen[kind] += 1
        if self.ignores_conditions:
            environ.pop("HTTP_IF_NONE_MATCH", None)
        if kind == "slow":
            time.sleep(0.5)
        elif kind:
            status = "503 Slow Down" if kind == "SlowDown" else "500 Internal Server Error"
            start_response(status, [("Content-Type", "application/xml"), ("Connection", "close")])
            return [f"<Error><Code>{kind}</Code><Message>Please reduce your request rate.</Message></Error>".encode()]
        return self._app(environ, start_response)


@pytest.fixture(scope="session")
def s3_faults(s3_port: int) -> Iterator[Faults]:
    """An S3 server of our own, whose faults can be switched on."""
    from moto.moto_server.werkzeug_app import DomainDispatcherApplication, MotoRequestHandler, create_backend_app
    from werkzeug.serving import make_server

    faults = Faults(DomainDispatcherApplication(create_backend_app))
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = make_server("127.0.0.1", s3_port, faults, True, request_handler=MotoRequestHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield faults
    server.shutdown()


@pytest.fixture(scope="session")
def s3(s3_faults: Faults) -> Any:
    """An fsspec file system on that server, with the bucket `films`."""
    import fsspec

    fs = fsspec.filesystem("s3")
    fs.mkdir("films")
    return fs


@pytest.fixture
def parts_read_in_place():
    """See `parts_in_place`."""
    from tests.pipelines.parts_in_place import parts_in_place

    with parts_in_place():
        yield
