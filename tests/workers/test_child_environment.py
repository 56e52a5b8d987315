"""The threads of a worker process sleep while they wait, unless the user says otherwise."""

import os

import pytest

from workers.child import CannotStart, Child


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
