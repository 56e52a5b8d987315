"""Divides the tests into `quick`, which `make test` runs, and the groups of `make test-groups` and `make test-long`.

`group_of` gives every test exactly one group. `pytest --group ray,browser` runs some, and `--group slow` all those of
`make test-groups`. `extended` and the groups of long tests run only by their names, and the latter also need `-m long`.
"""

from collections import Counter
from fnmatch import fnmatch
from functools import cache
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
QUICK, EXTENDED, LONG = "quick", "extended", "long"
BY_FOLDER = {
    "curation/": "curation",
    "model/": "model",
    "pipelines/spec/": "jobs",
    "pipelines/inputs/": "jobs",
    "pipelines/store/": "jobs",
    "pipelines/job/": "jobs",
    "pipelines/changes/": "jobs",
    "pipelines/service/": "jobs",
    "workers/": "jobs",
    "pipelines/together/": "recovery",
    "released/": "recovery",
    "": "datasets",
}
"""The group of a test that is not quick and needs neither Ray nor a browser. The first folder that fits counts."""
SLOW = ("ray", "browser", *dict.fromkeys(BY_FOLDER.values()))
LONG_BY_PATH = {
    "test_benchmarks.py": "long-benchmarks",
    "test_walk_throughs.py": "long-walk-throughs",
    "outside_trainers/": "long-trainers",
    "curation/": "long-models",
    "model/training/test_training_faults_on_hosts.py": "long-training",
    "model/": "long-models",
    "pipelines/spec/": "long-jobs",
    "pipelines/inputs/": "long-jobs",
    "pipelines/store/": "long-jobs",
    "pipelines/job/": "long-jobs",
    "pipelines/changes/": "long-jobs",
    "": "long-datasets",
}
"""The same for a test that is marked as long."""
LONG_GROUPS = tuple(dict.fromkeys(LONG_BY_PATH.values()))
_NAMES = (QUICK, "slow", *SLOW, EXTENDED, *LONG_GROUPS)
_OWN_SERVERS = {"ranks", "seaweedfs"}  # as `xdist_group` names them
_FILES_SHOWN = 15


def group_of(item: pytest.Item) -> str:
    file = item.path.relative_to(TESTS).as_posix()
    shares = {marker.args[0] for marker in item.iter_markers("xdist_group")}
    if item.get_closest_marker(LONG):
        return next(group for path, group in LONG_BY_PATH.items() if file.startswith(path))
    if f"{file}::{item.originalname}" in lines_of(QUICK):
        return QUICK
    if {f"{file}::{item.originalname}", f"{file}::{item.name}"} & set(lines_of(EXTENDED)):
        return EXTENDED
    if "ray" in shares or "ray_cluster" in item.fixturenames:
        return "ray"
    if "one_browser" in item.fixturenames:
        return "browser"
    if is_quick_file(file) and not shares & _OWN_SERVERS:
        return QUICK
    return next(group for folder, group in BY_FOLDER.items() if file.startswith(folder))


@cache
def lines_of(group: str) -> list[str]:
    lines = (TESTS / f"{group}.txt").read_text().splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def is_quick_file(file: str) -> bool:
    matches = [line for line in lines_of(QUICK) if fnmatch(file, line.removeprefix("!"))]
    return bool(matches) and not matches[-1].startswith("!")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--group", default="", help=f"run only these, with commas: {', '.join(_NAMES)}")


def _chosen(config: pytest.Config) -> set[str]:
    names = {name for name in config.getoption("--group").split(",") if name}
    if unknown := names - set(_NAMES):
        raise pytest.UsageError(f"no group of tests is called {min(unknown)}; there are: {', '.join(_NAMES)}")
    return names | set(SLOW) if "slow" in names else names


def pytest_configure(config: pytest.Config) -> None:
    _chosen(config)  # a wrong name is refused before any worker starts


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Importing the files without a quick test would take each worker of `make test` many seconds."""
    if _chosen(config) != {QUICK} or not collection_path.match("test_*.py"):
        return None
    file = collection_path.relative_to(TESTS).as_posix()
    is_needed = is_quick_file(file) or any(line.startswith(f"{file}::") for line in lines_of(QUICK))
    return None if is_needed else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if chosen := _chosen(config):
        config.hook.pytest_deselected(items=[item for item in items if group_of(item) not in chosen])
        items[:] = [item for item in items if group_of(item) in chosen]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Files are what `quick.txt` moves, and `--durations` shows only single tests."""
    if not _chosen(config):
        return
    seconds = Counter[str]()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                seconds[report.nodeid.partition("::")[0]] += report.duration
    terminalreporter.section("slowest files")
    for file, spent in seconds.most_common(_FILES_SHOWN):
        terminalreporter.line(f"{spent:5.0f}s {file}")
