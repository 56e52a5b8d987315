"""What every Python of a test run does first: one that a fork server can stand in for hands its program over.

This process stays as what its parent knows of the program: it passes signals on and ends as the program does.
"""

import gc
import os
import sys

# By a part of their command line: the variable with the address of their server.
_SERVERS = {
    "ray/_private/workers/": "FORK_SERVER_FOR_RAY",
    "exec(eval(sys.stdin.readline()))": "FORK_SERVER",  # pytest-xdist's workers
    "from workers.child import main": "FORK_SERVER_FOR_CHILDREN",
    "training_preload": "FORK_SERVER",  # from which the ranks of training are forked in turn
}


def _hand_over(address: str) -> None:
    """Returns only where no server is."""
    import marshal
    import signal
    import socket

    files = [int(name) for name in os.listdir("/proc/self/fd") if os.path.exists(f"/proc/self/fd/{name}")]
    with socket.socket(socket.AF_UNIX) as server:
        if server.connect_ex(address):
            return
        socket.send_fds(server, [b"."], files)
        server.sendall(
            marshal.dumps((files, sys.orig_argv, dict(os.environ), os.getcwd(), sys.path, gc.get_threshold()))
        )
        for file in files:  # whoever reads from the program is to notice when it closes one
            os.close(file)
        answers, code = server.makefile(), 1
        try:
            program = int(answers.readline())
            for number in (signal.SIGINT, signal.SIGTERM):
                signal.signal(number, lambda number, _: os.kill(program, number))
            code = int(answers.readline())
            if code < 0:
                if -code != signal.SIGKILL:
                    signal.signal(-code, signal.SIG_DFL)
                signal.raise_signal(-code)
        finally:
            os._exit(code)


gc.set_threshold(50_000)  # at 700, Python looks through all that is imported a dozen times while it imports
for _part, _server in _SERVERS.items():
    _address = os.environ.get(_server)
    if _address and _part in " ".join(sys.orig_argv[:4]):
        _hand_over(_address)
