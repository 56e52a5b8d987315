"""The tests of what has changed since main.

    python -m tests.changed

Prints them for `make test FAST=1`.
"""

import re
import subprocess
from pathlib import Path

_IMPORTS = re.compile(r"^\s*(?:from ([\w.]+) import (\([^)]*\)|.+)|import ([\w.]+))", re.MULTILINE)


def git(*arguments: str) -> list[str]:
    """The lines that git answers; none where it has no answer."""
    return subprocess.run(["git", *arguments], capture_output=True, text=True, check=False).stdout.splitlines()


def changed() -> set[str]:
    """Files that differ from where this branch left main, committed or not."""
    base = git("merge-base", "HEAD", "origin/main") or git("merge-base", "HEAD", "main") or ["HEAD"]
    return {*git("diff", "--name-only", base[0]), *git("ls-files", "--others", "--exclude-standard")}


def imported(source: str) -> set[str]:
    """Names of modules, and of what is taken from them."""
    names = set()
    for package, taken, module in _IMPORTS.findall(source):
        names |= {package or module, *(f"{package}.{name}" for name in re.findall(r"\w+", taken))}
    return names


def touched(files: set[str], root: Path) -> list[str]:
    """Test files below the root, the nearest first.

    These are the files themselves, and those that import one, its namesake before the others. Of a file that none
    imports (a template, a conftest.py, an inner module), they are all in the folder that mirrors its own.
    """
    tests = {path.relative_to(root): imported(path.read_text()) for path in root.glob("tests/**/test_*.py")}
    ranked = []
    for file in map(Path, files):
        if file in tests:
            ranked.append((False, False, False, file))
        elif file.parent.name and file.suffix != ".md":
            module = ".".join(file.with_suffix("").parts).removesuffix(".__init__")
            mirror = file.parent if file.is_relative_to("tests") else "tests" / file.parent
            while not (root / mirror).exists() and len(mirror.parts) > 2:
                mirror = mirror.parent
            found = [test for test, names in tests.items() if module in names]
            for test in found or [test for test in tests if test.is_relative_to(mirror)]:
                ranked.append((True, test.parent != mirror, file.stem not in test.stem, test))
    return list(dict.fromkeys(str(test) for *_, test in sorted(ranked)))


if __name__ == "__main__":
    print("\n".join(touched(changed(), Path())))
