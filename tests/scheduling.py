"""Which tests share a process, which come first, and where `--fast` stops.

Files stay whole, as their fixtures do. `pytestmark = pytest.mark.xdist_group("ray")` is for those on the shared Ray,
"ranks" for those that fork the ranks of a training, "dashboard" for those that share a server of pages.
"""

import time

import pytest

_TOGETHER = ("scorers", "cuts", "clips", "training", "commands")  # folders whose files share models, films or shards
_LONG = ("ray", "ranks")
_FIRST = (*_LONG, "dashboard", *_TOGETHER)  # they take minutes: no process is to wait for them at the end
_BEGAN = time.monotonic()
_LAST_START = pytest.StashKey[float]()
FAST_S = 35  # the rest of the minute is for starting, and for the last test
AT_LEAST_S = 15  # of tests, however long it has taken to import them


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--fast", action="store_true", help="run files in their order, as far as a minute reaches")


@pytest.hookimpl(trylast=True)
def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("xdist_group") is None:
        together = item.path.parent.name in _TOGETHER and not item.config.getoption("--fast")
        item.add_marker(pytest.mark.xdist_group(item.path.parent.name if together else item.path.stem))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--fast"):
        config.stash[_LAST_START] = max(_BEGAN + FAST_S, time.monotonic() + AT_LEAST_S)
    else:
        items.sort(key=lambda item: _FIRST.index(_group(item)) if _group(item) in _FIRST else len(_FIRST))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.config.getoption("--fast"):
        if _group(item) in _LONG:
            pytest.skip("Ray and ranks take longer than the minute: `make test` runs these")
        if time.monotonic() > item.config.stash[_LAST_START]:
            pytest.skip("the minute is over: `make test` runs these")


def _group(item: pytest.Item) -> str:
    return str(item.get_closest_marker("xdist_group").args[0])
