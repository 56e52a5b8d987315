"""File locks as a shared file system has them."""

import fcntl
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from curation import scratch


def replace_flock(monkeypatch: pytest.MonkeyPatch, flock: Callable[..., None]) -> None:
    """Scratch folders keep real locks: without those, this process would delete the folders of other running tests."""
    monkeypatch.setattr(scratch, "fcntl", SimpleNamespace(**vars(fcntl)))
    monkeypatch.setattr(fcntl, "flock", flock)
