"""Runs a command so that libraries are imported once, not by each of pytest's workers and each of Ray's.

    python -m tests.forking pytest -n 3

These processes are forks of servers. Commands that tests start are not: they import as they do for a user.
"""

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path

from tests.forking.time_slice import take_longer_turns


def _jemalloc() -> dict[str, str]:
    """With the allocator that Ray carries, on huge pages, tests are a tenth faster. What forks start has glibc's."""
    library = Path(find_spec("ray").origin).parent / "core/libjemalloc.so"
    options = "thp:always,metadata_thp:always,dirty_decay_ms:-1"
    return {"LD_PRELOAD": str(library), "PYTHONMALLOC": "malloc", "MALLOC_CONF": options} if library.exists() else {}


def main() -> int:
    """The exit code of the command."""
    take_longer_turns()
    signal.signal(signal.SIGINT, lambda *_: None)  # it is the command's to answer
    folder = tempfile.mkdtemp(prefix="forks-")
    names = ("children", "ray", "tests")
    listeners = [socket.create_server(f"{folder}/{name}", family=socket.AF_UNIX) for name in names]
    lifeline, _ = os.pipe()  # the other end closes with this process
    files = [*(listener.fileno() for listener in listeners), lifeline]
    servers = [sys.executable, "-m", "tests.forking.preload", *map(str, files)]
    subprocess.Popen(servers, pass_fds=files, env=_jemalloc() | os.environ, start_new_session=True)
    for listener in listeners:
        listener.close()
    path = os.pathsep.join(filter(None, [str(Path(__file__).with_name("path")), os.environ.get("PYTHONPATH")]))
    try:
        return subprocess.call(sys.argv[1:], env=os.environ | {"FORK_SERVER": f"{folder}/tests", "PYTHONPATH": path})
    finally:
        shutil.rmtree(folder)


if __name__ == "__main__":
    sys.exit(main())
