"""A rank on Ray: Ray Train's torch backend with our settings, and the function that a worker runs."""

import os
from contextlib import ExitStack
from typing import Any, NamedTuple

from ray.train.torch import TorchConfig
from ray.util import get_node_ip_address

from model.training.attempt import RUN_ID
from model.training.launch._gloo import listen_at
from model.training.launch._ray_mailbox import Link, Stopped
from model.training.launch.failures import Interrupted, is_permanent
from model.training.launch.signals import StopRequest, stop_on_signal
from model.training.reports.measure import measure_into_output
from model.training.run import run
from model.training.run_file.config_file import parse_config

_stop = StopRequest()  # a worker is a process, and serves one attempt
_for_life = ExitStack()


class PermanentError(Exception):
    """Wraps an error that every restart would raise again."""


class RankOrder(NamedTuple):
    """What a worker needs to know. `text` is the run file."""

    text: str
    cpu: bool
    launch: str
    retries: int
    link: Link
    measures: bool = False


def run_rank(settings: dict[str, RankOrder]) -> None:
    order = settings["order"]
    os.environ[RUN_ID] = order.launch
    with order.link.opened(_stop):
        try:
            # A worker that was given no GPU may still see those of its node.
            if order.measures:
                measure_into_output(parse_config(order.text), cpu=order.cpu)
            else:
                run(parse_config(order.text), cpu=order.cpu, retries=order.retries, stop=_stop)
        except Interrupted as error:
            order.link.post(Stopped(str(error)))
        except Exception as error:
            if is_permanent(error):
                raise PermanentError(error) from None
            raise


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
        worker_group.execute(_listen_for_signals)
        super().on_start(worker_group, backend_config)

    def on_shutdown(self, worker_group: Any, backend_config: TorchConfig) -> None:
        """Ray kills the workers next. Destroying their group first would wait for a rank that is frozen or gone."""


def _listen_at_node_address() -> None:
    listen_at(get_node_ip_address())


def _listen_for_signals() -> None:
    """This runs in a worker's main thread, which the run itself does not."""
    _for_life.enter_context(stop_on_signal(_stop))
