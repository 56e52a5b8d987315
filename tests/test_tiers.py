"""The marks decide a test's tier, and no test is left out between the targets of `make` and the workflow."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections import Counter

import pytest
import yaml

from tests.sweeps import with_long
from tests.tiers import TESTS

pytestmark = pytest.mark.quick
ROOT = TESTS.parent
FILES = {
    "curation/test_fast.py": """
pytestmark = pytest.mark.quick
def test_of_a_quick_file(): ...
@pytest.mark.parametrize("case", ["usual", pytest.param("rare", marks=pytest.mark.long)])
def test_cases(case): ...
""",
    "pipelines/job/test_mixed.py": """
@pytest.fixture
def ray_cluster(): ...
@pytest.mark.quick
def test_main_path(ray_cluster): ...
def test_on_ray(ray_cluster): ...
def test_unmarked(): ...
""",
    "pipelines/job/test_hours.py": """
pytestmark = pytest.mark.long
def test_of_a_long_file(): ...
""",
    "new_folder/test_new.py": """
open("imported", "w").close()
def test_new(): ...
""",
}


@pytest.fixture
def collect(tmp_path):
    """Runs pytest with the project's settings and its plugin on `FILES`."""
    for name in ("pyproject.toml", "tests/tiers.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    for name, source in FILES.items():
        (tmp_path / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tests" / name).write_text(f"import pytest\n{source}")
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(tmp_path)}

    def run(arguments):
        command = [sys.executable, "-m", "pytest", "--collect-only", "-p", "tests.tiers", *shlex.split(arguments)]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)

    return run


def names(done):
    assert done.returncode == 0, done.stdout + done.stderr
    return set(re.findall(r"^tests/\S+::test_(\S+)$", done.stdout, re.M))


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("--tier ci", {"on_ray", "unmarked", "new"}),
        ("--tier long", {"cases[rare]", "of_a_long_file"}),
        ("--tier ci,long tests/pipelines", {"on_ray", "unmarked", "of_a_long_file"}),
        ("tests/curation", {"of_a_quick_file", "cases[usual]"}),
    ],
)
def test_marks_and_folders_choose_the_tests(collect, arguments, expected):
    assert names(collect(arguments)) == expected


def test_the_quick_tier_imports_no_file_without_a_quick_test(collect, tmp_path):
    assert names(collect("--tier quick")) == {"of_a_quick_file", "cases[usual]", "main_path"}
    assert not (tmp_path / "imported").exists()


def test_an_unknown_tier_is_refused(collect):
    assert "no tier of tests is called slow; there are: quick, ci, long" in collect("--tier slow").stderr


def test_a_long_case_must_be_one_of_the_values():
    assert [bool(case.marks) for case in with_long(["a", "b"], "b")] == [False, True]
    with pytest.raises(ValueError, match="'c' is to be a long case"):
        with_long(["a", "b"], "c")


def workflow_targets(job):
    workflow = yaml.safe_load((ROOT / ".github/workflows/tests.yml").read_text())
    return [shlex.split(target) for target in workflow["jobs"][job]["strategy"]["matrix"]["target"]]


@pytest.mark.parametrize(("job", "target"), [("change", "test-ci"), ("night", "test-long")])
def test_the_workflow_runs_every_file_once(job, target):
    runs = Counter()
    for name, *variables in workflow_targets(job):
        if name != target:
            continue
        for folder in variables[0].removeprefix("FOLDER=").split():
            runs.update(TESTS.glob(folder if folder.endswith(".py") else f"{folder}/**/test_*.py"))
    assert runs == Counter(TESTS.rglob("test_*.py"))


def test_the_workflow_runs_every_target_of_ci():
    in_script = re.findall(r"^make (?!setup)([\w-]+)", (ROOT / ".ci/run").read_text(), re.M)
    assert {name for name, *_ in workflow_targets("change")} == set(in_script)
