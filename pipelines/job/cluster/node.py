"""This machine as a node of a Ray cluster: `ray start --block` on ports that a firewall can list."""

import os
import random
import re
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Sequence
from itertools import islice
from pathlib import Path

from curation.cluster.connection import BEYOND_LOOPBACK, temporary_folder
from pipelines.job.cluster.supervisor import supervised

PORTS = range(10002, 20000)
"""All ports of a node but the head's two; docs/reference/clusters.md lists them for firewalls."""
_WORKER_PORTS = range(PORTS.start, 19000)
_SERVER_PORTS = range(_WORKER_PORTS.stop, PORTS.stop)
_SERVERS = (
    "node-manager", "object-manager", "runtime-env-agent", "dashboard-agent-grpc", "dashboard-agent-listen",
    "metrics-export", "ray-client-server",  # the last is not used, but Ray ends if its default port is taken
)  # fmt: skip
_DRAIN = "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S"
_RAY_DRAIN_S = 30.0
_ENDING_S = 15  # Ray gives each of its processes a second
_POLL_S = 0.2
# By default, Ray's log monitor looks for new files ten times a second, at a cost that grows with every worker.
_LOG_MONITOR = {"RAY_LOG_MONITOR_MANY_FILES_THRESHOLD": "0", "LOG_NAME_UPDATE_INTERVAL_S": "2"}


class Node:
    """Ray's processes on this machine. They start at once, and end with the `with` block.

    Args:
        options: further options of `ray start`.
        drain_s: how long running work may take to leave the node when it stops, unless Ray's own variable says.
        is_open: other machines can reach it. Otherwise it listens only on loopback.
    """

    def __init__(self, options: Sequence[str], drain_s: float, *, is_open: bool) -> None:
        defaults = _LOG_MONITOR | {_DRAIN: str(drain_s)}
        environment = defaults | os.environ | {"RAY_AUTH_MODE": "token", "RAY_USAGE_STATS_ENABLED": "0"}
        environment |= {BEYOND_LOOPBACK: "1" if is_open else "0", "RAY_TMPDIR": temporary_folder()}
        environment["PATH"] = f"{Path(sys.executable).parent}:{environment.get('PATH', '')}"
        try:
            self.drain_s = min(max(0.0, float(environment[_DRAIN])), 1e8)  # no timer takes "inf"
        except ValueError:
            self.drain_s = _RAY_DRAIN_S
        self.ip_address = ""
        self._ports = _server_ports()
        self._started = threading.Event()
        self._output: deque[str] = deque(maxlen=100)
        command = [sys.executable, "-P", "-m", "curation.ray_usage", "start", "--block", "--disable-usage-stats"]
        command += ["--log-color=false", f"--min-worker-port={_WORKER_PORTS[0]}"]
        command += [f"--max-worker-port={_WORKER_PORTS[-1]}"]
        command += [f"--{server}-port={port}" for server, port in self._ports.items()]
        self._process = supervised(
            [*command, *options], environment, _ENDING_S + self.drain_s,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        self._process.wait()
        self._reader.join(timeout=5)

    @property
    def output(self) -> str:
        """The last lines that Ray has printed. They are complete after the `with` block."""
        return "".join(self._output)

    def wait_for_start(self) -> bool:
        """Wait until the cluster knows this node. Returns False if Ray ends before that."""
        while not self._started.is_set():
            if self._process.poll() is not None:
                return False
            time.sleep(_POLL_S)  # under libfaketime, an event's wait never times out
        return True

    def wait_for_end(self) -> None:
        """Wait until Ray ends, or its raylet: `ray start` stays on after a raylet that has exited in good order."""
        while self._process.poll() is None and not is_free(self._ports["node-manager"]):
            time.sleep(_POLL_S)

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as stream:
            for raw in stream:
                line = raw.decode(errors="replace")
                self._output.append(line)
                if found := re.search(r"Local node IP: (\S+)", line):
                    self.ip_address = found[1]
                elif "Ray runtime started" in line:
                    self._started.set()
                elif "WARNING services.py" in line:  # about this machine, such as a small /dev/shm
                    sys.stderr.write(line)


def is_free(port: int) -> bool:
    """Whether no program on this machine listens on the port."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("", port))
        except OSError:
            return False
    return True


def _server_ports() -> dict[str, int]:
    """A free port for each of Ray's servers. They are drawn at random, so that two Rays can start at the same time."""
    shuffled = random.SystemRandom().sample(_SERVER_PORTS, len(_SERVER_PORTS))
    return dict(zip(_SERVERS, islice(filter(is_free, shuffled), len(_SERVERS)), strict=True))
