"""Runs the programs that `path/sitecustomize.py` hands over in forks of this process, with all that it has imported."""

import atexit
import fcntl
import gc
import importlib
import marshal
import os
import runpy
import select
import signal
import socket
import sys
from contextlib import suppress
from types import ModuleType
from typing import NoReturn


def serve(listener: socket.socket, lifeline: int) -> NoReturn:
    """Until the other end of the pipe `lifeline` is closed. A program is killed when who handed it over is gone."""
    gc.freeze()  # a fork that looked through these objects would have to copy them all
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    running: dict[socket.socket, tuple[int, int]] = {}
    while True:
        ready, _, _ = select.select([listener, lifeline, *running, *(ended for _, ended in running.values())], [], [])
        for client, (pid, ended) in list(running.items()):
            if {client, ended, lifeline} & set(ready):
                os.kill(pid, signal.SIGKILL)
                _tell(client, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
                del running[client]
                client.close()
                os.close(ended)
        if lifeline in ready:
            os._exit(0)
        if listener not in ready:
            continue
        client, _ = listener.accept()
        _, received, _, _ = socket.recv_fds(client, 1, 253)
        try:
            with client.makefile("rb") as told:
                files, *program = marshal.load(told)
        except EOFError:  # killed while it asked
            client.close()
        else:
            if (pid := os.fork()) == 0:
                for each in (listener, client, *running):
                    each.close()
                for file in (lifeline, *(ended for _, ended in running.values())):
                    os.close(file)
                _take(dict(zip(files, received, strict=True)))
                try:
                    _run(*program)
                except SystemExit as end:
                    _leave(end)
            running[client] = pid, os.pidfd_open(pid)
            _tell(client, pid)
        for file in received:
            os.close(file)


def _tell(client: socket.socket, number: int) -> None:
    with suppress(OSError):
        client.sendall(b"%d\n" % number)


def _take(files: dict[int, int]) -> None:
    """Give files that were received the numbers that they had."""
    aside = {number: fcntl.fcntl(file, fcntl.F_DUPFD, max(files) + 1) for number, file in files.items()}
    for file in files.values():
        os.close(file)
    for number, file in aside.items():
        os.dup2(file, number)
        os.close(file)


def _run(
    command: list[str], environment: dict[str, str], folder: str, path: list[str], threshold: tuple[int, ...]
) -> NoReturn:
    """Do what `python [FLAGS] -c CODE ...` or `python SCRIPT ...` does."""
    os.setsid()  # a terminal's Ctrl-C comes once, by way of the client
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(folder)
    importlib.invalidate_caches()
    gc.set_threshold(*threshold)
    gc.enable()
    if "ray" in sys.modules:
        sys.modules["ray"]._config.initialize("")  # reads the environment again
    if "-c" in command:
        code, *arguments = command[command.index("-c") + 1 :]
        sys.argv, sys.path[:] = ["-c", *arguments], ["", *path]
        main = sys.modules["__main__"] = ModuleType("__main__")
        exec(code, vars(main))
    else:
        sys.argv, sys.path[:] = command[1:], [os.path.dirname(command[1]), *path]
        runpy.run_path(command[1], run_name="__main__")
    sys.exit()


def _leave(end: SystemExit) -> NoReturn:
    """Without taking thousands of modules apart, each page of which would have to be copied first."""
    if not isinstance(end.code, int | None):
        raise end
    atexit._run_exitfuncs()
    with suppress(OSError, ValueError):
        sys.stdout.flush()
        sys.stderr.flush()
    os._exit(end.code or 0)
