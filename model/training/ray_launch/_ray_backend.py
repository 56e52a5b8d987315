"""Ray Train's torch backend with our settings. Ray's helper processes load it too, so it does not import the run."""

import logging
import os
import traceback
from contextlib import ExitStack
from typing import Any, NamedTuple
from unittest.mock import patch

from ray.train.torch import TorchConfig
from ray.util import get_node_ip_address

from model.training.launch.failures import Interrupted, is_expected, is_permanent
from model.training.launch.network import (
    LOOPBACK,
    Blocked,
    Endpoint,
    PortProbe,
    allow_many_sockets,
    listen_at,
    on_loopback,
    raise_if_blocked,
    store_on_loopback,
)
from model.training.launch.signals import StopRequest, stop_on_signal
from model.training.output_lock import RUN_ID
from model.training.ray_launch._ray_mailbox import Link, Stopped
from model.training.run import run
from model.training.run_file.config_file import parse_config
from model.training.tools.measure import measure_into_output

worker_stop = StopRequest()  # a worker is a process, and serves one attempt
_for_life = ExitStack()
_probe = PortProbe()
_stores: list[object] = []  # a store ends with its last reference


class NodeAddressConfig(TorchConfig):
    """Gloo uses the addresses at which the cluster's nodes reach each other, or loopback on one node."""

    @property
    def backend_cls(self) -> type:
        return _Backend


class _Backend(TorchConfig().backend_cls):  # type: ignore[misc]
    def on_start(self, worker_group: Any, backend_config: TorchConfig) -> None:
        # Ray forms the process group here, before any code of the run.
        worker_group.execute(allow_many_sockets)
        worker_group.execute(_listen_for_signals)
        if len(set(worker_group.execute(get_node_ip_address))) == 1:
            worker_group.execute(_listen_on_loopback)
            with patch("ray.train.torch.config.get_address_and_port", _open_store):  # Ray runs it on the first rank
                super().on_start(worker_group, backend_config)
            return
        worker_group.execute(_listen_at_node_address)
        endpoints = worker_group.execute(_open_port)
        results = worker_group.execute(_try_ports, endpoints)
        worker_group.execute(_close_port)
        raise_if_blocked(results)
        super().on_start(worker_group, backend_config)

    def on_shutdown(self, worker_group: Any, backend_config: TorchConfig) -> None:
        """Ray kills the workers next. Destroying their group first would wait for a rank that is frozen or gone."""


def _listen_on_loopback() -> None:
    _for_life.enter_context(on_loopback())


def _open_store() -> tuple[str, int]:
    store = store_on_loopback()
    _stores.append(store)
    return LOOPBACK, store.port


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


# ----------------------------------------------------------------------------------------------------------------------
# What a Ray Train worker runs.

log = logging.getLogger("clipmill.train")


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


def run_rank(order: RankOrder) -> None:
    os.environ[RUN_ID] = order.launch
    worker_stop.before_exit = lambda last_words: order.link.post(Stopped(last_words, has_exited=True))
    with order.link.opened(worker_stop):
        try:
            config = parse_config(order.text)
            # A worker that was given no GPU may still see those of its node.
            if order.measures:
                measure_into_output(config, cpu=order.cpu)
            else:
                on_progress = order.link.post_progress
                run(config, cpu=order.cpu, retries=order.retries, stop=worker_stop, on_progress=on_progress)
        except Interrupted as error:
            order.link.post(Stopped(str(error)))
        except Exception as error:
            if is_permanent(error):
                raise PermanentError(error) from None
            if not is_expected(error):
                log.error("%s", "".join(traceback.format_exception(error)))
            raise
