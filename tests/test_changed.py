"""A quick run looks at the tests of what was changed."""

from pathlib import Path

import pytest

from tests.changed import touched

pytestmark = pytest.mark.quick


def test_a_module_brings_the_tests_that_import_it(tmp_path: Path) -> None:
    (tmp_path / "tests" / "a").mkdir(parents=True)
    for name, text in {
        "test_one": "from pack.part import thing\n",
        "test_two": "import os\nfrom pack import (other, part)\n",
        "test_three": "def test():\n    import pack.part\n",
        "test_four": "from pack.parts import thing\n",
    }.items():
        (tmp_path / "tests" / "a" / f"{name}.py").write_text(text)
    found = [Path(name).stem for name in touched({"pack/part.py", "README.md"}, tmp_path)]
    assert found == ["test_one", "test_three", "test_two"]
    assert touched({"pack/__init__.py", "tests/a/test_four.py"}, tmp_path) == [
        "tests/a/test_four.py",
        "tests/a/test_two.py",
    ]


def test_the_nearest_come_first_and_what_nobody_imports_brings_its_folder(tmp_path: Path) -> None:
    names = ["tests/pack/test_part.py", "tests/pack/test_beside.py", "tests/far/test_away.py"]
    for name in names:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("import pack.part\n")
    assert touched({"pack/part.py"}, tmp_path) == names
    assert touched({"pack/inner/page.html.j2"}, tmp_path) == sorted(names[:2])
    assert touched({"tests/far/conftest.py", "pack/README.md"}, tmp_path) == names[2:]
