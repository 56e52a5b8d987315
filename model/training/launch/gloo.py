"""Choose the network interface on which ranks listen for each other. None of their ports asks for a token.

Gloo offers them the address of this host's name. Debian and Ubuntu map that name to 127.0.1.1, which no other machine
can reach. A run on GPUs needs gloo too, for checkpoints and flags. Ranks that are all on one machine use loopback.
"""

import ipaddress
import os
import resource
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import psutil
import torch.distributed as dist

from curation.environment import in_environment
from model.training.run_file.config_file import ConfigError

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
