"""`clipmill train --ray` where no Ray is. (What it does on one: test_any_folder.py.)"""

import socket

import pytest

from model.training.launch.on_ray import _running


def test_a_ray_that_has_died_is_not_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = "{}:{}".format(*server.getsockname())
        monkeypatch.setattr("ray._private.utils.read_ray_address", lambda: address)
        assert _running() is None, "Ray finds it itself"
    assert _running() == "local"
