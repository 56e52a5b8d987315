"""report.html follows its decision: whichever front end has changed a dataset then calls `follow`."""

import html
import json
import logging
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from curation.dataset.column_reader import SchemaError
from curation.dataset.made_from import made_from, why_stale
from curation.rules.rules import DECISION_NAME, RulesError
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.outputs import is_report_unfinished
from pipelines.catalog.transaction import LISTENERS

log = logging.getLogger("clipmill.job")
_MOST_CLIPS = 100_000  # of a dataset; a larger one's report takes far longer than a change
_QUIET_S = 2.0  # a person who reviews clips makes one change after the other
_WITHDRAWN = """<!DOCTYPE html>
<meta charset="utf-8">
<title>Outdated · {name} · Clipmill</title>
<p>The dataset has changed. To write this report again: <code>clipmill report DATASET --decision {name}</code></p>
"""


def reported(dataset: Dataset) -> tuple[str | None, dict[str, str]]:
    """Return the decision that report.html shows, if there is such a page, and what it was made from."""
    try:
        page = dataset.storage.read("report.html").decode()
    except FileNotFoundError, UnicodeDecodeError:
        return None, {}
    title = re.search(rf"<title>.* · ({DECISION_NAME}) · ", page)
    record = re.search(r'<meta name="made-from" content="([^"]*)">', page)
    with suppress(ValueError):
        return title and title[1], json.loads(html.unescape(record[1])) if record else {}
    return title and title[1], {}


@as_listed()
def follow(dataset: Dataset) -> None:
    """Write a stale report again, or replace it by a line that says how. A failure must not fail the change."""
    try:
        name, recorded = reported(dataset)
        if name is None:
            return
        is_due = why_stale(recorded, made_from(dataset.storage, name)) or is_report_unfinished(dataset.storage, name)
        if is_due and not _rewrite(dataset, name):
            dataset.storage.write("report.html", _WITHDRAWN.format(name=name).encode())
    except OSError as error:
        log.warning("%s may be outdated (%s); run `clipmill report`", dataset.storage.url("report.html"), error)


def _rewrite(dataset: Dataset, name: str) -> bool:
    from pipelines.report.page import write_report  # most commands need neither templates nor figures

    with suppress(DatasetError, RulesError, SchemaError):  # its decision is gone, or something that it reads
        if read_decision(dataset, name)["clips"]["candidates"] <= _MOST_CLIPS:
            write_report(dataset, name)
            return True
    return False


@contextmanager
def following() -> Iterator[None]:
    """After the block, `follow` the datasets that its thread has changed."""
    changed: dict[str, Dataset] = {}
    thread = threading.current_thread()

    def note(dataset: Dataset) -> None:
        if threading.current_thread() is thread:
            changed[dataset.storage.uri] = dataset

    LISTENERS.append(note)
    try:
        yield
    finally:
        LISTENERS.remove(note)
    for dataset in changed.values():
        follow(dataset)


class Follower:
    """While it is open, it calls `follow` in the background once the changes of a dataset that `is_own` pause."""

    def __init__(self, is_own: Callable[[Dataset], bool]) -> None:
        self._is_own = is_own
        self._timers: dict[str, threading.Timer] = {}
        self._lock = threading.Lock()

    def open(self) -> None:
        LISTENERS.append(self._note)

    def close(self) -> None:
        """Wait for the reports of the last changes."""
        LISTENERS.remove(self._note)
        for timer in list(self._timers.values()):
            timer.join()

    def _note(self, dataset: Dataset) -> None:
        with self._lock:
            if waiting := self._timers.get(dataset.storage.uri):
                waiting.cancel()
            timer = self._timers[dataset.storage.uri] = threading.Timer(_QUIET_S, self._follow, [dataset])
            timer.start()

    def _follow(self, dataset: Dataset) -> None:
        if self._is_own(dataset):
            follow(dataset)
