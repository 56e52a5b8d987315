"""The process of a child: its threads sleep while they wait, and it may have been started ahead."""

import os
import subprocess
import sys
import threading
from pathlib import Path

import fsspec
import psutil
import pytest

from curation.fetch.archives import Archives
from curation.fetch.local_file import fetched
from curation.storage.segment_copies import keep_copy, keeping_copies, read_copy
from workers.child import CannotStart, Child, started_ahead


class TellsItsPolicy:
    def __init__(self):
        raise CannotStart(os.environ["OMP_WAIT_POLICY"])


@pytest.mark.parametrize("chosen", [None, "ACTIVE"])
def test_openmp_threads_do_not_spin(monkeypatch, chosen):
    monkeypatch.delenv("OMP_WAIT_POLICY", raising=False)
    if chosen:
        monkeypatch.setenv("OMP_WAIT_POLICY", chosen)
    child = Child(TellsItsPolicy, (), threads=2)
    try:
        assert child.connection.recv() == (chosen or "PASSIVE")
    finally:
        child.end()


class TellsIfPreloaded:
    def __init__(self):
        raise CannotStart(str("this" in sys.modules))


def _was_preloaded(threads=None):
    child = Child(TellsIfPreloaded, (), threads)
    try:
        return child.connection.recv() == "True"
    finally:
        child.end()


def test_only_one_child_gets_the_process_that_was_started_ahead():
    with started_ahead(["this"]):
        assert not _was_preloaded(threads=2)  # its threads were set when it started
        assert _was_preloaded()
        assert not _was_preloaded()


def test_a_process_with_another_search_path_is_not_taken_and_ends_with_its_block(monkeypatch, tmp_path):
    before = set(psutil.Process().children())
    with started_ahead(["this"]):
        (started,) = set(psutil.Process().children()) - before
        monkeypatch.syspath_prepend(tmp_path)
        assert not _was_preloaded()
        assert started.is_running()
    assert not started.is_running()


class HoldsADownload:
    def __call__(self, uri):
        fsspec.filesystem("memory").pipe(uri, b"video")
        with fetched(uri, {}, Archives()) as source:
            yield source.path
            threading.Event().wait()


@pytest.mark.parametrize("loses_its_parent", [False, True])
def test_a_child_that_is_ended_leaves_no_download_behind(loses_its_parent):
    child = Child(HoldsADownload, ())
    try:
        assert child.connection.recv() is None
        child.send("memory://a.mp4")
        download = Path(child.connection.recv())
        assert download.read_bytes() == b"video"
        if loses_its_parent:
            process = psutil.Process(child.pid)
            child.connection.close()
            process.wait(60)
        else:
            child.end()
        assert not download.parent.exists()
    finally:
        child.end()


@pytest.mark.parametrize("loses_its_parent", [False, True])
def test_a_jobs_copies_of_segments_outlast_a_child_but_not_its_parent(loses_its_parent):
    url = f"s3://bucket/media/part-{'0' * 32}-0.tar"
    with keeping_copies():
        keep_copy(url, b"clips")
        child = Child(HoldsADownload, ())
        assert child.connection.recv() is None
        if loses_its_parent:
            process = psutil.Process(child.pid)
            child.connection.close()
            process.wait(60)
        child.end()
        assert read_copy(url) == (None if loses_its_parent else b"clips")


def test_a_refused_job_prints_its_error_and_nothing_after_it(tmp_path):
    command = [Path(sys.executable).with_name("clipmill"), "curate", "missing", "-o", "out", "--preset", "clean"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 2
    assert "no such file or folder" in done.stderr.splitlines()[-1]
