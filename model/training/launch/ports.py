"""Try a connection between every two hosts before their ranks form a group.

Gloo, NCCL and Ray Train's store listen on ports that the kernel picks. Behind a firewall that drops such connections,
the ranks would wait for half an hour without a message.
"""

import json
import socket
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from typing import NamedTuple

import torch.distributed as dist

from model.training.launch.gloo import listening_address

_CONNECT_S = 20.0  # Linux sends the first packet at least five times in this time


class Endpoint(NamedTuple):
    """Where a rank listens."""

    host: str
    address: str
    port: int


class Blocked(NamedTuple):
    """A connection that failed. `host` is the one that was not reached."""

    host: str
    message: str


class HostUnreachable(ConnectionError):
    """It counts as transient, since a host that has just gone down looks like one behind a firewall."""

    host: str | None = None


class PortProbe:
    """One rank's part: all ranks `listen`, then all `connect`, and then all `close`."""

    def __init__(self) -> None:
        self._listener: socket.socket | None = None
        self._own: Endpoint | None = None

    def listen(self) -> Endpoint | None:
        """Open a port as gloo will. Returns None if its address is not known, and leaves the verdict to gloo."""
        with suppress(OSError):
            family, address = listening_address()
            self._listener = socket.create_server((address, 0), family=family, backlog=socket.SOMAXCONN)
            self._own = Endpoint(socket.gethostname(), address, self._listener.getsockname()[1])
        return self._own

    def connect(self, endpoints: Sequence[Endpoint | None]) -> Blocked | None:
        """Return the first connection that fails. Only one rank of each host tries."""
        by_address = {each.address: each for each in endpoints if each is not None}
        if self._own not in by_address.values():
            return None
        for host, address, port in by_address.values():
            try:
                socket.create_connection((address, port), _CONNECT_S).close()
            except OSError as error:
                route = f"{socket.gethostname()} cannot reach {host} ({address}) on TCP port {port}"
                return Blocked(host, f"{route}: {error.strerror or error}")
        return None

    def close(self) -> None:
        """Close the port."""
        if self._listener is not None:
            self._listener.close()


def raise_if_blocked(results: Iterable[Blocked | None]) -> None:
    """Raise HostUnreachable for the first of the ranks' results that is a failure."""
    blocked = next(filter(None, results), None)
    if blocked is None:
        return
    error = HostUnreachable(
        f"{blocked.message}. Training needs the ephemeral ports open between its nodes: allow the range of "
        "`sysctl net.ipv4.ip_local_port_range`, usually 32768-60999 (docs/reference/clusters.md)"
    )
    error.host = blocked.host
    raise error


def check_ports(store: dist.Store, rank: int, world: int) -> None:
    """Do the whole check for ranks that share a store. All of them call this, and all raise HostUnreachable."""

    def gather(key: str, own: Endpoint | Blocked | None) -> list[bytes]:
        store.set(f"{key}/{rank}", json.dumps(own))
        answers = store.multi_get([f"{key}/{each}" for each in range(world)])
        return [each for each in answers if each != b"null"]

    with closing(PortProbe()) as probe:
        endpoints = [Endpoint(*json.loads(each)) for each in gather("endpoint", probe.listen())]
        results = [Blocked(*json.loads(each)) for each in gather("blocked", probe.connect(endpoints))]
    raise_if_blocked(results)
