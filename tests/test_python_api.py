"""`import clipmill` as docs/python.md shows it, from a project of the user's own."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import clipmill
from tests.media import Shot, make_film
from tests.test_imports import modules

PAGE = (Path(__file__).parents[1] / "docs/python.md").read_text()
API = (Path(__file__).parents[1] / "docs/reference/api.md").read_text()


def python(folder, *arguments):
    return subprocess.run([sys.executable, *arguments], cwd=folder, capture_output=True, text=True)


def test_the_import_loads_no_library_and_every_name_is_documented(tmp_path):
    done = python(tmp_path, "-c", "import clipmill, sys; print({'numpy', 'pyarrow', 'curation'} & set(sys.modules))")
    assert (done.stdout, done.stderr) == ("set()\n", "")
    for name in dir(clipmill):
        assert getattr(clipmill, name).__doc__
        assert re.search(rf"^(## (clipmill\.)?{name}$|\| `{name}` )", API, re.M)
    assert not hasattr(clipmill, "curated")


def test_no_module_evaluates_names_that_only_a_type_checker_imports():
    """cloudpickle, Ray and `inspect.signature` would fail on such an annotation."""
    sources = {name: path.read_text() for name, path in modules().items() if name != "clipmill"}  # it only lists names
    naming = {name: text for name, text in sources.items() if "if TYPE_CHECKING:" in text}
    assert naming
    assert not [name for name, text in naming.items() if "from __future__ import annotations" not in text]


def test_no_module_evaluates_duckdbs_types_in_annotations():
    """DuckDB would print a list of "leaked" objects at the exit of a user's program."""
    sources = {name: path.read_text() for name, path in modules().items()}
    naming = {name: text for name, text in sources.items() if "DuckDBPy" in text}
    assert naming
    assert not [name for name, text in naming.items() if "from __future__ import annotations" not in text]


def test_a_module_that_hides_one_of_ours_is_named(tmp_path):
    (tmp_path / "workers.py").touch()
    assert "workers.py hides Clipmill's own" in python(tmp_path, "-c", "from clipmill import curate").stderr
    (tmp_path / "workers.py").rename(tmp_path / "model.py")
    assert "model.py hides Clipmill's own" in python(tmp_path, "-c", "from clipmill import train").stderr


@pytest.mark.timeout(600)
def test_the_documented_examples_run_beside_a_model_py(tmp_path, monkeypatch):
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    (tmp_path / "videos").mkdir()
    make_film(tmp_path / "videos/a.mp4", [Shot("bikes.4", 55)], size=(432, 240))
    (tmp_path / "model.py").write_text("raise SystemExit('the model of the user was imported')")
    for name, code in re.findall(r"```python\n# (\S+)\n(.*?)```", PAGE, re.S):
        (tmp_path / name).write_text(code)
    unnamed = re.findall(r"```python\n(?!# )(.*?)```", PAGE, re.S)
    (tmp_path / "example.py").write_text("".join(unnamed) + "print(kept[0].frames().shape)\n")
    done = python(tmp_path, "example.py")
    assert done.returncode == 0, done.stderr
    assert "(55, 240, 432, 3)" in done.stdout
    assert "leaked" not in done.stderr
    assert list(tmp_path.glob("wan-set/**/*.mp4"))
    for line in re.search(r"```sh\n(.*?)```", PAGE, re.S)[1].splitlines():
        done = python(tmp_path, "-P", "-m", "pipelines.commands.main", *shlex.split(line)[1:])
        assert done.returncode == 0, done.stderr
    (scored,), (curated,) = (clipmill.open(tmp_path / name).to_arrow().to_pylist() for name in ("out", "sharp"))
    assert 30 < scored["brightness"] < 220
    assert scored["edges"] == pytest.approx(curated["edges"])
    assert "Mean edge strength." in (tmp_path / "out/report.html").read_text()
    assert "ablate-edges-25" in clipmill.open(tmp_path / "out").decisions
