"""Nothing is left of a program that does not end, or that ends without its children."""

import signal
import subprocess
import sys

import pytest

_CALLER = """
import os, signal, sys
from pipelines.job.cluster.supervisor import supervised

signal.signal(signal.SIGTERM, lambda *_: process.terminate())
process = supervised(["sh", "-c", sys.argv[1]], os.environ, patience_s=0.2)
sys.exit(process.wait())
"""


def called(script: str) -> subprocess.Popen[bytes]:
    """Its stderr ends with the last of all these processes."""
    return subprocess.Popen([sys.executable, "-c", _CALLER, script], stderr=subprocess.PIPE)


@pytest.mark.skipif(sys.platform != "linux", reason="prctl")
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=["terminated", "killed"])
def test_one_that_does_not_listen_is_killed(how: signal.Signals) -> None:
    caller = called("trap '' TERM; sleep 0.5; echo started >&2; sleep 30; echo left >&2")
    assert caller.stderr.readline() == b"started\n"
    caller.send_signal(how)
    assert caller.communicate()[1] == b""


def test_its_children_end_with_it_and_its_exit_code_is_passed_on() -> None:
    caller = called("(sleep 30; echo left >&2) & exit 3")
    assert (caller.communicate()[1], caller.returncode) == (b"", 3)
