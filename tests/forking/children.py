"""In which tests the processes of `workers.child` are forks. None is where pytest runs by itself."""

import os
from pathlib import Path

import pytest

_VARIABLE = "FORK_SERVER_FOR_CHILDREN"
# These need only the results of a child. The tests of jobs and workers also look at its pid, memory and imports.
_FOLDERS = ("catalog", "commands", "dashboard", "export", "released", "together")
_ABOUT_PROCESSES = ("test_rendering.py",)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    is_on_ray = item.get_closest_marker("xdist_group").args == ("ray",)  # the shared Ray would keep the variable
    may_fork = item.path.parent.name in _FOLDERS and item.path.name not in _ABOUT_PROCESSES and not is_on_ray
    if may_fork and "FORK_SERVER" in os.environ:
        os.environ[_VARIABLE] = str(Path(os.environ["FORK_SERVER"]).with_name("children"))
    else:
        os.environ.pop(_VARIABLE, None)
