"""How the installed command ends."""

import subprocess
import sys

import pytest

# A reference that is never given back stands for whatever keeps a connection until the interpreter is gone.
PROGRAM = """
import atexit, ctypes, duckdb
from pipelines.commands.main import run
ctypes.pythonapi.Py_IncRef(ctypes.py_object(duckdb.connect()))
atexit.register(print, "tidied up")
run()
"""


@pytest.mark.parametrize(("argument", "code"), [("--version", 0), ("nonsense", 2)])
def test_exit_handlers_run_and_duckdb_reports_no_leak(argument: str, code: int) -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM, argument], capture_output=True, text=True)
    assert (done.returncode, done.stdout.splitlines()[-1]) == (code, "tidied up")
    assert "nanobind" not in done.stderr
