"""The names that releases up to 0.9 gave to parts of a tier: `make test-groups GROUP=ray,jobs` and `make long-jobs`.

Only those commands come here. A new test or folder needs no entry.
"""

import pytest

from tests.tiers import CI, LONG, QUICK, TESTS, allow_long, keep_only, tier_of

_JOBS = ("pipelines/spec/", "pipelines/inputs/", "pipelines/store/", "pipelines/job/", "pipelines/changes/")
# The first group whose path fits counts.
_CI_GROUPS = {
    "curation": ("curation/",),
    "model": ("model/",),
    "jobs": (*_JOBS, "pipelines/service/", "workers/"),
    "recovery": ("pipelines/together/", "stored/"),
    "datasets": ("",),
}
LONG_GROUPS = {
    "long-benchmarks": ("test_benchmarks.py",),
    "long-walk-throughs": ("test_walk_throughs.py",),
    "long-trainers": ("outside_trainers/",),
    "long-training": ("model/training/test_training_faults_on_hosts.py",),
    "long-models": ("curation/", "model/"),
    "long-jobs": _JOBS,
    "long-datasets": ("",),
}
_NAMES = (QUICK, "slow", "ray", "browser", *_CI_GROUPS, "extended", *LONG_GROUPS)


def groups_of(item: pytest.Item) -> set[str]:
    tier = tier_of(item)
    shares = {marker.args[0] for marker in item.iter_markers("xdist_group")}
    if tier == QUICK:
        return {QUICK}
    if tier == CI:
        if "ray" in shares or "ray_cluster" in item.fixturenames:
            return {"slow", "ray"}
        if "one_browser" in item.fixturenames:
            return {"slow", "browser"}
        return {"slow", _by_path(item, _CI_GROUPS)}
    group = _by_path(item, LONG_GROUPS)
    # `extended` is for further cases of what CI tests, which need no root and can run side by side.
    is_in_long_file = item.parent.get_closest_marker(LONG) is not None
    if is_in_long_file or "hosts" in shares or group == "long-benchmarks":
        return {group}
    return {group, "extended"}


def _by_path(item: pytest.Item, groups: dict[str, tuple[str, ...]]) -> str:
    file = item.path.relative_to(TESTS).as_posix()
    return next(group for group, paths in groups.items() if file.startswith(paths))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--group", default="", help=f"names of 0.9 for parts of a tier, with commas: {', '.join(_NAMES)}")


def _chosen(config: pytest.Config) -> set[str]:
    names = {name for name in config.getoption("--group").split(",") if name}
    if unknown := names - set(_NAMES):
        raise pytest.UsageError(f"no group of tests is called {min(unknown)}; there are: {', '.join(_NAMES)}")
    return names


def pytest_configure(config: pytest.Config) -> None:
    if _chosen(config):
        allow_long(config)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if chosen := _chosen(config):
        keep_only(config, items, lambda item: not chosen.isdisjoint(groups_of(item)))
