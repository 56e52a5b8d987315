"""A real Prometheus reads what a job on a real Ray exports; every panel of the Grafana dashboard finds its numbers."""

import json
import shutil
import subprocess
import sys
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import ray
import yaml
from ray.util.metrics import Gauge

from pipelines.api.whole_job import curate
from pipelines.job.execution.executor import Stage
from pipelines.job.resources.demands import Pool
from pipelines.job.status.metrics import Metrics
from pipelines.report.usage import StageUsage
from pipelines.spec import parse_spec
from tests.pipelines.conftest import Cluster
from tests.pipelines.job.jobs import add_stage, write_short_films
from tests.pipelines.service.service_rig import free_port

pytestmark = [pytest.mark.xdist_group("ray"), pytest.mark.timeout(900)]

DASHBOARD = Path(__file__).parents[3] / "deploy" / "grafana" / "clipmill.json"
NO_GPU = "ray_node_gpus_utilization"  # nor has the machine of the tests
Query = Callable[[str], list[dict[str, Any]]]


def _answers(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=30):
            return True
    except OSError:
        return False


@pytest.fixture
def query(ray_cluster: Cluster, tmp_path: Path) -> Iterator[Query]:
    """Asks a Prometheus that reads the test's Ray."""
    binary = shutil.which("prometheus")
    if binary is None:
        pytest.fail("no Prometheus on this machine: apt-get install prometheus (deploy/system-packages.sh does it)")
    target, port = f"127.0.0.1:{ray.nodes()[0]['MetricsExportPort']}", free_port()
    config = {"global": {"scrape_interval": "1s"}}
    config |= {"scrape_configs": [{"job_name": "ray", "static_configs": [{"targets": [target]}]}]}
    (tmp_path / "prometheus.yml").write_text(yaml.safe_dump(config))
    command = [binary, f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/tsdb"]
    with (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen([*command, f"--web.listen-address=127.0.0.1:{port}"], stdout=log, stderr=log)

    def ask(expression: str) -> list[dict[str, Any]]:
        url = f"http://127.0.0.1:{port}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        with urllib.request.urlopen(url, timeout=30) as answer:
            found: list[dict[str, Any]] = json.load(answer)["data"]["result"]
            return found

    deadline = time.monotonic() + 60
    while not _answers(f"http://127.0.0.1:{port}/-/ready"):
        assert time.monotonic() < deadline, (tmp_path / "log").read_text()
        time.sleep(0.1)
    ready = Gauge("test_is_heard", "this process's numbers arrive; on a busy machine a short job can be over before")
    while not ask("ray_test_is_heard"):
        assert time.monotonic() < deadline + 60
        ready.set(1)
        time.sleep(0.2)
    yield ask
    process.kill()
    process.wait()


class HeldActor:
    """A stage that is at work until there is a file."""

    def __init__(self, release: str, *_: Any) -> None:
        self._release = Path(release)

    def __call__(self, batch: pa.Table) -> Iterator[pa.Table]:
        while not self._release.exists():
            time.sleep(0.1)
        yield batch


@pytest.mark.long
def test_every_panel_of_the_dashboard_finds_a_jobs_numbers(
    query: Query, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stage holds the job up until the dashboard shows that more waits before it than before the writer.

    No video ends meanwhile, and yet the dashboard says how many wait: Ray drops a gauge that is not set again.
    """
    monkeypatch.setenv("CLIPMILL_JOB", "measured")
    ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])
    release = tmp_path / "release"
    add_stage(monkeypatch, Stage("held", HeldActor, (str(release),), Pool(1, 0.3)))
    fill = StageUsage.fill.fget  # no other stage of this job has batches
    monkeypatch.setattr(StageUsage, "fill", property(lambda stage: 0.5 if stage.name == "held" else fill(stage)))
    films = write_short_films(tmp_path / "films", 6)
    (films / "bad.mp4").write_text("no film" * 10_000)  # a part of the bytes: then time left is known
    panels = {
        panel["title"]: [target["expr"].replace("$dataset", "measured") for target in panel["targets"]]
        for panel in json.loads(DASHBOARD.read_text())["panels"]
    }

    def shown(title: str) -> dict[str, float]:
        found = query(f"last_over_time(({panels[title][0]})[1m:1s])")
        return {each["metric"].get("stage", ""): float(each["value"][1]) for each in found}

    waiting: dict[str, float] = {}

    def watch() -> None:
        deadline = time.monotonic() + 200
        try:
            while not waiting.get("held", 0) > waiting.get("writer", 0) and time.monotonic() < deadline:
                waiting.update(shown("Waiting before each stage"))
                time.sleep(0.5)
            waiting["GPUs"] = max(shown("GPUs held by stage").values(), default=-1)
            waiting["videos"] = shown("Videos waiting").get("", -1)
        finally:
            release.touch()

    unseen = [each for expressions in panels.values() for each in expressions if NO_GPU not in each]
    unseen.append('sum(ray_clipmill_sources_total{dataset="measured"}) == 7')  # an earlier report counts only some
    end = Metrics.__exit__

    def end_once_all_is_seen(metrics: Metrics, *why: Any) -> None:
        """Ray's processes report at their own times, and a gauge is gone soon after the job."""
        deadline = time.monotonic() + 120
        while missing := [each for each in unseen if not query(f"last_over_time(({each})[5m:1s])")]:
            assert time.monotonic() < deadline, (missing, query('{__name__=~"ray_clipmill.*"}'))
            time.sleep(0.5)
        end(metrics, *why)

    monkeypatch.setattr(Metrics, "__exit__", end_once_all_is_seen)
    watcher = threading.Thread(target=watch)
    watcher.start()
    resources = {"source_actors": 1, "source_cpus": 0.5}
    spec = {"input": {"uris": [str(films)]}, "output": str(tmp_path / "out"), "resources": resources}
    spec["decision"] = {"preset": "none"}
    dataset = curate(parse_spec(spec | {"scores": {"text": "off"}, "clips": {"min": "1 s", "max": "4 s"}}, "test"))
    watcher.join()
    assert waiting.keys() == {"source", "held", "writer", "GPUs", "videos"}
    assert waiting["held"] > waiting["writer"]
    assert waiting["GPUs"] == 0
    assert waiting["videos"] == 7

    def value(expression: str) -> float:
        """As it was last: Ray forgets what a process that has gone on to other things does not repeat."""
        return float(query(f"last_over_time({expression}[5m])")[0]["value"][1])

    fills = query("last_over_time(ray_clipmill_stage_batch_fill[5m])")
    assert {each["metric"]["stage"]: each["value"][1] for each in fills} == {"held": "0.5"}
    rows = dataset.sources().to_pylist()
    assert value('ray_clipmill_sources_total{dataset="measured",outcome="ok"}') == 6
    assert value('ray_clipmill_errors_total{dataset="measured",reason="not_a_video"}') == 1
    assert value('ray_clipmill_clips_total{dataset="measured"}') == sum(row["clips"] for row in rows)
    assert value('ray_clipmill_kept_seconds_total{dataset="measured"}') == pytest.approx(
        sum(row["kept_s"] or 0 for row in rows)
    )
    assert value('ray_clipmill_stage_seconds_total{dataset="measured",stage="cuts"}') == pytest.approx(
        sum(row["cuts_s"] or 0 for row in rows)
    )
