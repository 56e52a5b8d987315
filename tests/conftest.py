"""Fixtures that several folders share, and what every process of a run needs. A folder's own are in its conftest.py."""

import atexit
import gc
import logging
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any

import fsspec.config
import pytest
from playwright.sync_api import Browser

from tests.browser import chromium
from tests.examples import load_profile

pytest_plugins = [
    "tests.crashes",
    "tests.tiers",
    "tests.scheduling",
    "tests.object_store",
    "tests.cloud_stores",
]
load_profile()
os.environ.setdefault("HF_HUB_OFFLINE", "1")  # jobs download missing models; a test that wants that says so
os.environ.setdefault("CLIPMILL_CHECKS", "off")  # CLIP takes seconds to load, and drawn test videos are cards to it
_CONFIG = tempfile.TemporaryDirectory(prefix="clipmill-config-")
os.environ["XDG_CONFIG_HOME"] = _CONFIG.name  # the developer's own tokens would lock the tests out


@pytest.fixture(scope="session")
def one_browser() -> Iterator[Browser]:
    """One for the process: Playwright allows no second one while the first is open."""
    with chromium() as found:
        yield found


@pytest.fixture
def browser(one_browser: Browser) -> Iterator[Browser]:
    """Without pages of earlier tests, which would go on working."""
    yield one_browser
    for context in one_browser.contexts:
        context.close()


@pytest.fixture(scope="session")
def nobody() -> Iterator[str]:
    """HOST:PORT where nobody answers: this process holds the port."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield "{}:{}".format(*held.getsockname())


@pytest.fixture(scope="session")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The packages as a wheel installs them."""
    built = tmp_path_factory.mktemp("wheel")
    here = Path(__file__).parents[1]
    for name in ("clipmill", "curation", "workers", "pipelines", "model"):  # a copy, for setuptools to write into
        shutil.copytree(here / name, built / "source" / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(here / name, built / "source")
    build = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation", "-w", str(built)]
    subprocess.run([*build, str(built / "source")], check=True)
    with zipfile.ZipFile(next(built.glob("*.whl"))) as archive:
        archive.extractall(built / "installed")
    return built / "installed"


@pytest.fixture(autouse=True)
def _log_as_before() -> Iterator[None]:
    """A command that logs as JSON takes the project's log for its process, and caplog hears nothing from then on."""
    logger = logging.getLogger("clipmill")
    before = logger.handlers[:], logger.level, logger.propagate
    yield
    logger.handlers[:], logger.level, logger.propagate = before[0], before[1], before[2]


@pytest.fixture(autouse=True)
def _no_guard_on_http() -> Iterator[None]:
    """A job under an input policy keeps its whole process from the web servers that later tests run on loopback."""
    yield
    for scheme in ("http", "https"):
        fsspec.config.conf.get(scheme, {}).pop("get_client", None)


def pytest_configure() -> None:
    """What a shell starts in the background ignores Ctrl-C, and so would every command that the tests interrupt."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    gc.disable()  # until all tests are imported: hardly an object of theirs goes away
    for undo in (_release_duckdb, gc.enable, gc.unfreeze):  # else DuckDB complains at the end that its objects are left
        atexit.register(undo)


def _release_duckdb() -> None:
    """After Hypothesis has run, DuckDB's modules outlive the interpreter's own clearing."""
    for name, module in list(sys.modules.items()):
        if name.startswith(("duckdb", "_duckdb")):
            vars(module).clear()


def pytest_collection_finish() -> None:
    """A million objects of imported modules stay to the end: looking through them again and again costs minutes."""
    gc.enable()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_report_to_serializable() -> Generator[None, dict[str, Any], dict[str, Any]]:
    """Names of files that are not Unicode, in a log or an assertion, would end the run: xdist cannot send them."""
    return _sendable((yield))


def _sendable(value: Any) -> Any:
    if isinstance(value, str):
        return value.encode("utf-8", "backslashreplace").decode()
    if isinstance(value, dict):
        return {_sendable(key): _sendable(each) for key, each in value.items()}
    return type(value)(map(_sendable, value)) if type(value) in (list, tuple) else value
