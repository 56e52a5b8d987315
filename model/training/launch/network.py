"""The network between the ranks' hosts."""

import ipaddress
import json
import os
import resource
import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import NamedTuple

import psutil
import torch.distributed as dist

from curation.environment import in_environment
from model.training.run_file.config_file import ConfigError

# ----------------------------------------------------------------------------------------------------------------------
# Choose the network interface on which ranks listen for each other. None of their ports asks for a token.
#
# Gloo offers them the address of this host's name. Debian and Ubuntu map that name to 127.0.1.1, which no other machine
# can reach. A run on GPUs needs gloo too, for checkpoints and flags. Ranks that are all on one machine use loopback.

_INTERFACE = "GLOO_SOCKET_IFNAME"
_ANY_PORT = 9
LOOPBACK = "127.0.0.1"


def allow_many_sockets() -> None:
    """Each gloo group has a socket for every other rank, so 384 ranks exceed the usual limit of 1,024 open files."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):  # macOS refuses its own hard limit
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


@contextmanager
def on_loopback() -> Iterator[None]:
    """The groups that are made in the block listen on loopback, unless the user chose an interface."""
    with ExitStack() as variables:
        for name in (_INTERFACE, "NCCL_SOCKET_IFNAME"):
            variables.enter_context(in_environment(name, os.environ.get(name) or _interface_with(LOOPBACK)))
        yield


def store_on_loopback(port: int = 0) -> dist.TCPStore:
    """Start the server of a rendezvous, which torch's own on that port will share. Theirs listens on all interfaces."""
    listener = socket.create_server((LOOPBACK, port), backlog=socket.SOMAXCONN)
    port = listener.getsockname()[1]
    return dist.TCPStore(
        LOOPBACK, port, is_master=True, wait_for_workers=False, multi_tenant=True, master_listen_fd=listener.detach()
    )


def listen_for_ranks(store: dist.Store, rank: int, world: int, master: str) -> None:
    """Call `listen_at` with the address that leads to the other machines, if there are any. Every rank must call it."""
    own = _address_towards(master)
    store.set(f"address/{rank}", own)
    if not _is_loopback(own):
        listen_at(own)
    elif _needs_interface():  # this is the master's machine, which finds its own name on loopback
        for other in range(world):
            theirs = store.get(f"address/{other}").decode()
            if not _is_loopback(theirs):
                listen_at(_address_towards(theirs))
                return


def listen_at(address: str) -> None:
    """Make gloo use the interface with this address, unless the user chose one or the host's name is reachable.

    Raises:
        ConfigError: no interface has the address.
    """
    if _needs_interface():
        os.environ[_INTERFACE] = _interface_with(address)


def _interface_with(address: str) -> str:
    for interface, addresses in psutil.net_if_addrs().items():
        if any(each.address.partition("%")[0] == address for each in addresses):
            return str(interface)
    raise ConfigError(
        f"{socket.gethostname()}: no network interface has the address {address}; "
        f"set {_INTERFACE} to the interface that reaches the other machines"
    )


def listening_address() -> tuple[socket.AddressFamily, str]:
    """Return the address that gloo will offer the other ranks. Raises OSError if there is none."""
    interface = os.environ.get(_INTERFACE, "").partition(",")[0]
    if not interface:
        family, *_, address = socket.getaddrinfo(socket.gethostname(), None, type=socket.SOCK_STREAM)[0]
        return family, str(address[0])
    for each in psutil.net_if_addrs().get(interface, []):
        if each.family in (socket.AF_INET, socket.AF_INET6):
            return each.family, each.address
    raise OSError(f"{_INTERFACE}: {interface} has no address")


def _needs_interface() -> bool:
    if os.environ.get(_INTERFACE):
        return False
    try:
        found = socket.getaddrinfo(socket.gethostname(), None, type=socket.SOCK_STREAM)
    except OSError:  # gloo falls back to loopback then
        return True
    return any(_is_loopback(str(address[0])) for *_, address in found)


def _address_towards(host: str) -> str:
    """Return this machine's address on its route to a host. Connecting a datagram socket sends nothing."""
    family, kind, _, _, target = socket.getaddrinfo(host, _ANY_PORT, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, kind) as route:
        route.connect(target)
        return str(route.getsockname()[0])


def _is_loopback(address: str) -> bool:
    return ipaddress.ip_address(address).is_loopback


# ----------------------------------------------------------------------------------------------------------------------
# Try a connection between every two hosts before their ranks form a group.
#
# Gloo, NCCL and Ray Train's store listen on ports that the kernel picks. Behind a firewall that drops such connections,
# the ranks would wait for half an hour without a message.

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
