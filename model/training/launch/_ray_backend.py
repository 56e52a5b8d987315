"""Ray Train's torch backend, with gloo on the addresses at which the cluster's nodes reach each other."""

from typing import Any

from ray.train.torch import TorchConfig
from ray.util import get_node_ip_address

from model.training.launch._gloo import listen_at


class NodeAddressConfig(TorchConfig):
    @property
    def backend_cls(self) -> type:
        return _Backend


class _Backend(TorchConfig().backend_cls):  # type: ignore[misc]
    def on_start(self, worker_group: Any, backend_config: TorchConfig) -> None:
        # Ray forms the process group here, before any code of the run.
        if len(set(worker_group.execute(get_node_ip_address))) > 1:
            worker_group.execute(_listen_at_node_address)
        super().on_start(worker_group, backend_config)


def _listen_at_node_address() -> None:
    listen_at(get_node_ip_address())
