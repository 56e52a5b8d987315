"""Stop a job whose videos or scores all fail for one cause outside of them, such as expired credentials."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any

from curation.fetch.location import is_web, local_path
from curation.plural import plural
from curation.url_secrets import without_secrets
from pipelines.errors import JobFailed
from pipelines.job.execution.executor import Event
from pipelines.spec.sections import Resources
from workers.node_check import container_of, input_problem

_OUTSIDE = ("fetch_failed", "unreadable", "missing", "private", "internal_error")
_TOLERATED = 0.05  # of a run of failures may be videos that ended otherwise, since some began before the outage


class Outage:
    """Is told each video's row as it is committed.

    Args:
        retried: how many of the run's videos have failed before. That these fail again says nothing new.
        curated: returns a few videos of earlier runs, given how their paths or URLs begin.
        address: returns a video's URL with its password.
    """

    COLUMNS = ("source_uri", "status", "reason", "message")

    def __init__(
        self,
        resources: Resources,
        retried: int = 0,
        curated: Callable[[str], Sequence[str]] = lambda start: (),
        address: Callable[[str], str] = str,
    ) -> None:
        self._limit, self._retried = resources.failures_in_a_row, retried
        self._curated, self._address = cache(curated), address
        self._reason: str | None = None
        self._failures = self._others = 0
        self._last_good: str | None = None

    def note(self, row: Mapping[str, Any]) -> None:
        """Raise JobFailed if this row completes a run of failures, and a video that was read before now fails too."""
        uri, reason = row["source_uri"], row["reason"]
        is_dead_link = reason == "missing" and uri.lower().startswith(("http://", "https://"))
        is_suspect = row["status"] == "failed" and reason in _OUTSIDE and not is_dead_link
        if row["status"] == "ok":
            self._last_good = uri
        if is_suspect and self._retried:
            self._retried -= 1
        elif is_suspect and reason == self._reason:
            self._failures += 1
        else:
            self._others += 1
            if not self._failures or self._others > _TOLERATED * self._limit:
                self._reason, self._failures, self._others = reason if is_suspect else None, int(is_suspect), 0
        if self._limit and self._failures >= self._limit:
            self._failures = self._others = 0
            # A list that is sorted by site has long runs of a dead one.
            read_before = [self._last_good] if self._last_good else self._curated(_store_of(uri))
            if self._reason == "internal_error" or all(map(input_problem, map(self._address, read_before))):
                raise JobFailed(self._message(row["message"]))

    def _message(self, last: str) -> str:
        retry = " with --retry-failed" if self._reason == "private" else ""
        return (
            f"{plural(self._limit, 'video')} in a row failed as {self._reason} (the last: {without_secrets(last)}). "
            f"Check the credentials, the store and the network, then resume{retry}; "
            "if the videos are at fault, set resources.failures_in_a_row=0"
        )


def _store_of(uri: str) -> str:
    """Return how the names begin that an outage of this video would affect too: a local file says nothing about S3."""
    file = container_of(uri)
    if local_path(file) is not None:
        return "/"
    scheme, _, rest = file.partition("://")
    return "http" if is_web(file) else f"{scheme}://{rest.partition('/')[0]}/"


class _RecentAnswers:
    """The answers in the last `limit` segments, so that one video that a model refuses does not stop a long job."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._asked, self._bad = deque[int](maxlen=limit), deque[int](maxlen=limit)

    def note(self, receipt: Mapping[str, Any]) -> None:
        """Raise JobFailed if most clips have a bad answer. That a clip gets one again says nothing new."""
        retried = receipt.get("bad_before", 0)
        self._asked.append(max(0, receipt.get("asked", 0) - retried))
        self._bad.append(max(0, receipt.get("bad_answers", 0) - retried))
        if "bad_answer" in receipt and 2 * sum(self._bad) > max(self._limit, sum(self._asked)):
            raise JobFailed(
                f"{sum(self._bad)} of the last {plural(sum(self._asked), 'clip')} got no usable answer from the "
                "captioner "
                f"({without_secrets(receipt['bad_answer'])}). Check its model, prompt and token limit, and resume; "
                "`clipmill score` then asks again. To continue regardless, set resources.failures_in_a_row=0"
            )


def while_scores_succeed(events: Iterable[Event], resources: Resources) -> Iterator[Event]:
    """Pass on an executor's events. Raises JobFailed while a chat server or the dataset's store is down, and
    when a captioner's answers are mostly bad."""
    in_a_row, answers = 0, _RecentAnswers(resources.failures_in_a_row)
    for event in events:
        yield event
        if event.kind == "receipt" and "outage" in event.note:
            cause = event.note["outage"]
            answers.note(event.note)
        elif event.kind == "report" and "reason" in event.note:  # of stored clips that cannot be read
            cause = event.note["reason"]
        else:
            continue
        in_a_row = in_a_row + 1 if cause else 0
        if in_a_row >= resources.failures_in_a_row > 0:
            raise JobFailed(
                f"{plural(in_a_row, 'segment')} in a row got no scores ({without_secrets(cause)}). Fix that, "
                "and resume; "
                "`clipmill score` then adds the missing scores. To continue anyway, set resources.failures_in_a_row=0"
            )
