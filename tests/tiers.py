"""The three tiers of tests: `quick` and `long` are marks, and a test without either is in `ci`.

`pytest --tier ci tests/model` runs one tier of one folder. Without `--tier`, pytest runs all but the long tests.
"""

from collections import Counter
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
QUICK, CI, LONG = TIERS = ("quick", "ci", "long")
_DEFAULT_MARKS = "not long"  # the `-m` of pyproject.toml
_FILES_SHOWN = 15


def tier_of(item: pytest.Item) -> str:
    """`long` wins, so that a quick file can have a long case."""
    if item.get_closest_marker(LONG):
        return LONG
    return QUICK if item.get_closest_marker(QUICK) else CI


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", default="", help=f"run only these, with commas: {', '.join(TIERS)}")


def _chosen(config: pytest.Config) -> set[str]:
    names = {name for name in config.getoption("--tier").split(",") if name}
    if unknown := names - set(TIERS):
        raise pytest.UsageError(f"no tier of tests is called {min(unknown)}; there are: {', '.join(TIERS)}")
    return names


def pytest_configure(config: pytest.Config) -> None:
    """Stop leaving the long tests out if they are asked for. Any other `-m` still holds."""
    chosen = _chosen(config)  # which also refuses a wrong name before any worker starts
    if LONG in chosen and config.option.markexpr == _DEFAULT_MARKS:
        config.option.markexpr = ""


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Importing the files without a quick test would take each worker of `make test` many seconds."""
    if _chosen(config) != {QUICK} or not collection_path.match("test_*.py"):
        return None
    return None if f"mark.{QUICK}" in collection_path.read_text() else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if chosen := _chosen(config):
        config.hook.pytest_deselected(items=[item for item in items if tier_of(item) not in chosen])
        items[:] = [item for item in items if tier_of(item) in chosen]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Whole files are quick or not, and `--durations` shows only single tests."""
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
