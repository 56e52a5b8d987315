"""What a node finds out about itself, and the stack of a worker that hangs."""

import hashlib
import shutil
import subprocess
import sys
import time
from types import SimpleNamespace

import pytest

from curation import watchdog
from curation.storage.storage import Storage
from curation.weights.remote import UrlWeights
from workers.node_check import Needs, check_node, code_digest, marked, missing_weights
from workers.on_ray import Worker
from workers.wire import message

pytestmark = pytest.mark.quick


@pytest.fixture
def needs(tmp_path):
    (tmp_path / "a.zip").write_bytes(b"video")
    with marked(Storage(tmp_path / "out")) as markers:
        yield Needs(code_digest(), markers, [f"zip://a.mp4::{tmp_path}/a.zip", f"{tmp_path}/deleted.mp4"])
    assert not list(tmp_path.glob("out/.*"))


def test_a_healthy_node_passes(needs):
    assert check_node(needs).problem is None


def test_another_version_does_no_work(needs):
    assert "runs another version of Clipmill" in check_node(needs._replace(code="other")).anything


def test_a_folder_of_the_same_name_is_not_the_dataset_and_is_not_created(needs, tmp_path):
    shutil.rmtree(tmp_path / "out")
    assert f"does not see the folder {tmp_path}/out" in check_node(needs).storing
    worker, written = Worker(), []
    worker._markers, worker._work = needs.markers, written.append
    (said, _, is_finished), _ = worker.step(message("segment", "a", {}))
    assert (said[0][0], is_finished, written) == ("abort", True, [])
    assert not (tmp_path / "out").exists()


def test_missing_inputs_and_a_full_disk_are_named_with_their_cure(needs, tmp_path, monkeypatch):
    (tmp_path / "a.zip").unlink()
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1000))
    finding = check_node(needs)
    assert finding.reading.endswith("a.zip (it is not there); mount it there under the same path, or use a URL")
    assert finding.storing.startswith("has no room in")


def test_a_node_downloads_missing_weights_once(tmp_path, monkeypatch):
    monkeypatch.setenv("CLIPMILL_WEIGHTS", str(tmp_path / "weights"))
    (source := tmp_path / "model.bin").write_bytes(b"weights")
    weights = UrlWeights(source.as_uri(), "model.bin", hashlib.sha256(b"weights").hexdigest(), 7, "MIT")
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    assert "run `clipmill models pull` there" in missing_weights([weights])
    monkeypatch.delenv("HF_HUB_OFFLINE")
    assert missing_weights([weights]) is None
    source.unlink()
    assert missing_weights([weights]) is None


_HANGS = """
import ctypes
from curation import watchdog
def decode(): ctypes.PyDLL(None).sleep(600); decode()
watchdog.start(watchdog.Limits(600), "hanging-worker")
print(flush=True)
decode()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="stacks are read through /proc")
def test_the_stack_of_a_worker_that_holds_the_interpreter_lock_can_be_read():
    with subprocess.Popen([sys.executable, "-c", _HANGS], stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            deadline = time.monotonic() + 60
            while "in decode" not in watchdog.stack("hanging-worker"):
                assert time.monotonic() < deadline
            assert process.poll() is None
        finally:
            process.kill()
