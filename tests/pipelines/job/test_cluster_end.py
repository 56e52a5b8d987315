"""However Ray ends, or does not, the process that started it ends in order and says so."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import ray

from curation.cluster.connection import ClusterError, cluster
from tests.pipelines.full_disk import full_disk

# In a process of its own: Ray is one for a process, and the other tests have one.
_SCRIPT = """
import os, signal
os.environ["RAY_AUTH_MODE"] = "disabled"
import ray
from ray._private import worker
from curation.cluster.connection import end, start

start(1, include_dashboard=False, object_store_memory=80 << 20)
(server,) = worker._global_node.all_processes["gcs_server"]
goodbye = ray.shutdown
ray.shutdown = lambda: (os.kill(os.getpid(), signal.SIGINT), server.process.wait(), goodbye())
end(patience_s=1.0)
print("ended", ray.is_initialized())
"""


@pytest.mark.long
def test_a_goodbye_that_is_not_answered_is_cut_short_even_when_ctrl_c_is_pressed_again() -> None:
    strict = os.environ | {"PYTHONWARNINGS": "error"}  # with which Ray's own processes would not start
    run = subprocess.run([sys.executable, "-c", _SCRIPT], capture_output=True, text=True, timeout=120, env=strict)
    assert "ended False" in run.stdout, run.stderr


@pytest.fixture
def new_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """As if this one had not met a Ray yet."""
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.delenv("RAY_ADDRESS", raising=False)


@pytest.mark.usefixtures("new_process")
def test_a_folder_for_temporary_files_that_is_full_is_said_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAY_TMPDIR", str(tmp_path))
    with full_disk(), pytest.raises(ClusterError) as said, cluster(cpus=1):
        pass
    assert str(said.value) == (
        f"Ray cannot be started: {tmp_path}: File too large; free space there, or name another folder in RAY_TMPDIR"
    )


@pytest.mark.usefixtures("new_process")
def test_a_cluster_that_is_not_there_is_said_at_once(nobody: str) -> None:
    said = re.escape(f"Ray at {nobody} cannot be reached: [Errno 111] Connection refused")
    with pytest.raises(ClusterError, match=said), cluster(nobody):
        pass


_SIGNALS = """
import os, signal, time
os.environ["RAY_AUTH_MODE"] = "disabled"
from curation.cluster.connection import cluster

def interrupt(number, frame):
    raise KeyboardInterrupt

signal.signal(signal.SIGTERM, interrupt)
with cluster(cpus=1):
    from ray._private import worker
    try:
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(10)
    except KeyboardInterrupt:
        print("interrupted", flush=True)
    (raylet,) = worker._global_node.all_processes["raylet"]
    raylet.process.kill()
    time.sleep(60)
"""


@pytest.mark.long
def test_a_signal_is_an_interruption_and_the_death_of_ray_is_said_at_once() -> None:
    run = subprocess.run([sys.executable, "-c", _SIGNALS], capture_output=True, text=True, timeout=120)
    assert run.returncode == 69, run.stderr
    assert run.stdout.startswith("interrupted\n")
    assert run.stderr.strip().endswith("what is finished is kept: the same command resumes")
    assert "***" not in run.stderr
