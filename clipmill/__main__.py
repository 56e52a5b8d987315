"""Start the `clipmill` command with Clipmill's own packages, even if PYTHONPATH has others of the same names.

This module cannot be in `pipelines`, because that is one of the names.
"""

import codecs
import os
import sys
from importlib.util import find_spec
from pathlib import Path

_ROOT = Path(__file__).parents[1]
_COMMANDS_WITH_MODEL = ("train", "sample", "evaluate", "world", "ablate", "doctor")
"""The others never import Clipmill's `model`, and leave that name to the user's scorers."""


def _run() -> None:
    _leave_ascii_locale()
    packages = ["curation", "workers", "pipelines"]
    if sys.argv[1:] and sys.argv[1] in _COMMANDS_WITH_MODEL:
        packages.append("model")
    if any(_is_hidden(package) for package in packages):
        _search_root_first()

    from pipelines.commands.main import run

    run()


def _leave_ascii_locale() -> None:
    """Start again in UTF-8 mode, for this process and all that it starts. Names and captions are seldom all ASCII."""
    if codecs.lookup(sys.getfilesystemencoding()).name == "ascii" and os.environ.get("PYTHONUTF8") != "1":
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | {"PYTHONUTF8": "1"})


def _is_hidden(package: str) -> bool:
    """Return whether importing this name would give something other than the package beside this one."""
    ours = _ROOT / package / "__init__.py"
    if not ours.exists():  # Ray unpacks each package of a submitted job into a folder of its own
        return False
    found = find_spec(package)
    return found is None or found.origin is None or Path(found.origin).resolve() != ours.resolve()


def _search_root_first() -> None:
    """Change the search path of this process, and of all that it starts."""
    sys.path.insert(0, str(_ROOT))
    folders = [str(_ROOT)]
    if inherited := os.environ.get("PYTHONPATH"):
        folders.append(inherited)
    os.environ["PYTHONPATH"] = os.pathsep.join(folders)


if __name__ == "__main__":
    _run()
