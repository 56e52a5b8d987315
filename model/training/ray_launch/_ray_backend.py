"""Ray Train's torch backend with our settings. Ray's helper processes load it too, so it does not import the run."""

from contextlib import ExitStack
from typing import Any

from ray.train.torch import TorchConfig
from ray.util import get_node_ip_address

from model.training.launch.gloo import allow_many_sockets, listen_at
from model.training.launch.ports import Blocked, Endpoint, PortProbe, raise_if_blocked
from model.training.launch.signals import StopRequest, stop_on_signal

worker_stop = StopRequest()  # a worker is a process, and serves one attempt
_for_life = ExitStack()
_probe = PortProbe()


class NodeAddressConfig(TorchConfig):
    """Gloo uses the addresses at which the cluster's nodes reach each other."""

    @property
    def backend_cls(self) -> type:
        return _Backend


class _Backend(TorchConfig().backend_cls):  # type: ignore[misc]
    def on_start(self, worker_group: Any, backend_config: TorchConfig) -> None:
        # Ray forms the process group here, before any code of the run.
        if len(set(worker_group.execute(get_node_ip_address))) > 1:
            worker_group.execute(_listen_at_node_address)
            endpoints = worker_group.execute(_open_port)
            results = worker_group.execute(_try_ports, endpoints)
            worker_group.execute(_close_port)
            raise_if_blocked(results)
        worker_group.execute(allow_many_sockets)
        worker_group.execute(_listen_for_signals)
        super().on_start(worker_group, backend_config)

    def on_shutdown(self, worker_group: Any, backend_config: TorchConfig) -> None:
        """Ray kills the workers next. Destroying their group first would wait for a rank that is frozen or gone."""


def _listen_at_node_address() -> None:
    listen_at(get_node_ip_address())


def _open_port() -> Endpoint | None:
    return _probe.listen()


def _try_ports(endpoints: list[Endpoint | None]) -> Blocked | None:
    return _probe.connect(endpoints)


def _close_port() -> None:
    _probe.close()


def _listen_for_signals() -> None:
    """This runs in a worker's main thread, which the run itself does not."""
    _for_life.enter_context(stop_on_signal(worker_stop))
