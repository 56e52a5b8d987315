"""What a Ray Train worker runs."""

import logging
import os
import traceback
from typing import NamedTuple

from model.training.launch.failures import Interrupted, is_expected, is_permanent
from model.training.output_lock import RUN_ID
from model.training.ray_launch._ray_backend import worker_stop
from model.training.ray_launch._ray_mailbox import Link, Stopped
from model.training.run import run
from model.training.run_file.config_file import parse_config
from model.training.tools.measure import measure_into_output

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
