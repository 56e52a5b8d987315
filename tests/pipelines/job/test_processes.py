"""A small job runs in plain processes, which fail and end as the graph's actors do."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from pipelines.api.whole_job import curate
from pipelines.job.execution import work as _work
from pipelines.spec import Spec, parse_spec
from tests.media import Shot, make_film
from tests.pipelines.job.fragile import FragileActor, FragileWriter


@pytest.fixture
def films(tmp_path: Path) -> Path:
    """Copies of a film under names that say what happens to them, each with one more byte behind its end."""
    folder = tmp_path / "films"
    folder.mkdir()
    made = make_film(tmp_path / "made.mp4", [Shot("bikes.1", 60)]).path.read_bytes()
    for number, name in enumerate(["a-kills-always", "b-good", "c-hangs", "d-kills-once", "e-swells", "c-sticks"]):
        (folder / f"{name}.mp4").write_bytes(made + b"\0" * (8 + number))
    return folder


def job(folder: Path, out: Path, timeout: str = "8 s") -> Spec:
    data = {"input": {"uris": [str(folder)]}, "output": str(out), "scores": {"text": "off"}}
    resources = {"attempts": 2, "timeout": timeout, "memory": "500 MB"}
    return parse_spec(
        data | {"resources": resources, "shards": {"write": False}, "decision": {"preset": "none"}}, "test"
    )


def test_sources_that_kill_or_hang_their_process_cost_only_themselves(
    films: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_work, "SourceActor", FragileActor)
    monkeypatch.setattr(_work, "WriterActor", FragileWriter)
    monkeypatch.setattr("curation.cluster.connection.cluster", None)  # no Ray is needed
    dataset = curate(job(films, tmp_path / "out"))
    assert [(row["status"], row["reason"]) for row in dataset.sources().to_pylist()] == [
        ("failed", "crashed"),
        ("ok", None),
        ("failed", "timeout"),
        ("failed", "timeout"),
        ("ok", None),
        ("failed", "out_of_memory"),
    ]
    assert "more than 500 MB for this source (resources.memory)" in dataset.sources()["message"][-1].as_py()
    media = {path.name for path in (tmp_path / "out" / "media").iterdir()}
    assert media == set(dataset.clips()["media_file"].to_pylist())  # the hung source's segment is gone


def test_arrow_takes_lists_without_pandas_and_gets_it_for_a_data_frame() -> None:
    program = (
        "import sys, pyarrow as pa; from curation.dataset.arrow_alone import leave_pandas_out; leave_pandas_out(); "
        "table = pa.table({'a': [1, None]}); assert 'pandas' not in sys.modules; assert len(table.to_pandas()) == 2"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


class RayStarts(Exception):
    """As it should."""


def test_stages_with_gpus_are_left_to_ray_which_knows_whether_there_are_any(
    films: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(*_: object) -> None:
        raise RayStarts

    monkeypatch.setattr("curation.cluster.connection.cluster", start)
    spec = job(films, tmp_path / "out")
    text = parse_spec({"input": {"uris": ["x"]}, "scores": {"text": {"implementation": "ppocr", "gpus": 1}}}, "test")
    with pytest.raises(RayStarts):
        curate(spec.model_copy(update={"scores": text.scores}))


_JOB = """
import sys
from pathlib import Path
import tests.pipelines.job.test_processes as test

test._work.SourceActor = test.FragileActor
test.curate(test.job(Path(sys.argv[1]), Path(sys.argv[2]), "1 h"))
"""


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_the_processes_end_with_the_job(films: Path, tmp_path: Path, number: signal.Signals) -> None:
    command = [sys.executable, "-c", _JOB, str(films / "c-hangs.mp4"), str(tmp_path / "out")]
    process = subprocess.Popen(command, start_new_session=True, stderr=subprocess.DEVNULL)
    while not list((tmp_path / "out").glob("media/*")):
        assert process.poll() is None
        time.sleep(0.05)
    process.send_signal(number)
    process.wait(60)
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        try:
            os.killpg(process.pid, 0)
        except ProcessLookupError:
            return
        time.sleep(0.05)
    pytest.fail("somebody is still at work")
