"""Which tests share a process, and which come first.

Files stay whole, as their fixtures do. `pytestmark = pytest.mark.xdist_group("ray")` is for those on the shared Ray,
"ranks" for those that fork the ranks of a training, "dashboard" for those that share a server of pages.
"""

import pytest

_TOGETHER = ("scorers", "cuts", "clips", "training", "commands")  # folders whose files share models, films or shards
# They take minutes: no process is to wait for them at the end.
_FIRST = ("ray", "ranks", "dashboard", "test_sequences", *_TOGETHER)
# These start a cluster of their own. Ray could hand the shared one to their submitted jobs, if that were up.
_BEFORE_SHARED_RAY = ("test_service_runs_on_ray",)


@pytest.hookimpl(trylast=True)
def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("xdist_group") is None:
        together = item.path.parent.name in _TOGETHER
        item.add_marker(pytest.mark.xdist_group(item.path.parent.name if together else item.path.stem))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=lambda item: item.path.stem not in _BEFORE_SHARED_RAY)
    items.sort(key=lambda item: _FIRST.index(_group(item)) if _group(item) in _FIRST else len(_FIRST))


def _group(item: pytest.Item) -> str:
    return str(item.get_closest_marker("xdist_group").args[0])
