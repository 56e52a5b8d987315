"""`clipmill train --ray` where no Ray is. (What it does on one: test_any_folder.py.)"""

import socket
from pathlib import Path

import pytest

from curation.cluster.connection import is_running_here


def test_a_ray_that_has_died_is_not_waited_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAY_TMPDIR", str(tmp_path))
    assert not is_running_here()
    (tmp_path / "ray").mkdir()
    with socket.create_server(("127.0.0.1", 0)) as server:
        (tmp_path / "ray" / "ray_current_cluster").write_text("{}:{}".format(*server.getsockname()))
        assert is_running_here()
    assert not is_running_here()
