"""No test is left out between `make test`, `make test-groups` and the workflow."""

import re
from fnmatch import fnmatch
from types import SimpleNamespace

import pytest
import yaml

from tests import groups
from tests.groups import EXTENDED, LONG_GROUPS, QUICK, SLOW, TESTS, group_of, lines_of

LINES = {
    QUICK: ["curation/*", "!curation/test_slow.py", "pipelines/job/test_a.py::test_main"],
    EXTENDED: ["pipelines/job/test_a.py::test_sweep", "pipelines/job/test_a.py::test_stores[azure]"],
}


def item(file, name="test_any", fixtures=(), shares="file", is_long=False):
    return SimpleNamespace(
        path=TESTS / file,
        name=name,
        originalname=name.partition("[")[0],
        fixturenames=fixtures,
        iter_markers=lambda _: [pytest.mark.xdist_group(shares).mark],
        get_closest_marker=lambda _: is_long,
    )


@pytest.mark.parametrize(
    ("test", "group"),
    [
        (item("curation/video/test_new.py"), QUICK),
        (item("curation/test_slow.py"), "curation"),
        (item("curation/test_new.py", shares="seaweedfs"), "curation"),
        (item("curation/test_new.py", fixtures=["one_browser"]), "browser"),
        (item("curation/test_new.py", is_long=True), "long-models"),
        (item("pipelines/job/test_a.py"), "jobs"),
        (item("pipelines/job/test_a.py", fixtures=["ray_cluster"]), "ray"),
        (item("pipelines/job/test_a.py", "test_main", shares="ray"), QUICK),
        (item("pipelines/job/test_a.py", "test_sweep[1]", shares="ray"), EXTENDED),
        (item("pipelines/job/test_a.py", "test_stores[azure]"), EXTENDED),
        (item("pipelines/job/test_a.py", "test_stores[s3]"), "jobs"),
        (item("new_folder/test_new.py"), "datasets"),
    ],
)
def test_a_new_test_finds_its_group_and_a_quick_one_is_collected(test, group, monkeypatch):
    monkeypatch.setattr(groups, "lines_of", LINES.get)
    assert group_of(test) == group
    if group == QUICK:
        assert not groups.pytest_ignore_collect(test.path, SimpleNamespace(getoption=lambda _: QUICK))


@pytest.mark.parametrize("group", [QUICK, EXTENDED])
def test_every_line_of_a_list_names_something(group):
    files = [path.relative_to(TESTS).as_posix() for path in TESTS.rglob("test_*.py")]
    for line in lines_of(group):
        pattern, _, test = line.removeprefix("!").partition("[")[0].partition("::")
        assert any(fnmatch(file, pattern) for file in files), f"tests/{group}.txt: {line}"
        assert not test or f"def {test}(" in (TESTS / pattern).read_text(), f"tests/{group}.txt: {line}"


def test_the_workflow_runs_every_group_and_every_target_of_ci():
    workflow = yaml.safe_load((TESTS.parent / ".github/workflows/tests.yml").read_text())
    targets = workflow["jobs"]["change"]["strategy"]["matrix"]["target"]
    assert sorted(re.findall(r"GROUP=(\w+)", " ".join(targets))) == sorted([*SLOW, EXTENDED])
    in_script = re.findall(r"^make (?!setup)([\w-]+)", (TESTS.parent / ".ci/run").read_text(), re.M)
    assert {target.split()[0] for target in targets} == set(in_script)
    assert workflow["jobs"]["night"]["strategy"]["matrix"]["target"] == [
        *LONG_GROUPS,
        "properties",
        "sequences",
        "coverage",
    ]
    assert f"LONG_GROUPS := {' '.join(LONG_GROUPS)}\n" in (TESTS.parent / "Makefile").read_text()
