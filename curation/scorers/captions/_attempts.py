"""The attempts at one question: whose fault each failure is, and when to give up.

A busy or absent server is asked for ten minutes. A refusal that may be about the clip stands once a second server
shares it. With only one server, it stands when that answers other clips, names a setting, or has refused three times.
"""

import random
from collections.abc import Sequence
from typing import Literal

Cause = Literal["busy", "down", "silent", "error", "refuses_all", "refuses_this", "setting", "bad_answer"]
"""
    busy            the server asks for fewer requests
    down            it cannot be reached, or is starting
    silent          it has answered nothing for much longer than the others take
    error           it failed or timed out, perhaps because of this question
    refuses_all     its refusal cannot be about the clip: a wrong route, model, key or quota
    refuses_this    its refusal may be about the clip
    setting         its refusal names something that a setting puts into the request
    bad_answer      it answered, but not usably
"""

_LONGEST_PAUSE_S = 60.0
_LONGEST_RECONNECT_S = 15.0  # a server that is down is not burdened by a try, and idles until the next one
_MOST_ERRORS = 3  # of one question, after which the server is taken at its word
_MOST_REFUSALS = 6  # within half a minute; behind a load balancer, each may come from another replica


class Failure(Exception):
    """One request has failed. The message is the reason as it is stored.

    Attributes:
        pause_s: how long to wait, where the server says so.
        overloaded: fewer requests at once would help.
    """

    def __init__(
        self, reason: str, cause: Cause, *, pause_s: float | None = None, overloaded: bool = False, url: str = ""
    ) -> None:
        super().__init__(reason)
        self.cause, self.pause_s, self.overloaded = cause, pause_s, overloaded
        self.url = url


class Attempts:
    """What has happened to one question so far.

    Attributes:
        answered_by: the server whose answer has yet to be judged.
    """

    def __init__(self, failures: Sequence[Failure] = ()) -> None:
        self.failures = list(failures)
        self.answered_by: str | None = None
        self.waited_s = 0.0
        self._pause_s = 1.0

    def servers(self, *causes: Cause) -> list[str]:
        """Return the server of each failure with one of these causes."""
        return [failure.url for failure in self.failures if failure.cause in causes]

    def to_avoid(self) -> list[str]:
        return [failure.url for failure in self.failures if failure.cause != "busy"]

    def is_final(self, servers: int, *, answers_others: bool) -> bool:
        """Return whether the last failure stands. `answers_others`: its server has answered other clips meanwhile."""
        cause = self.failures[-1].cause
        if cause == "refuses_all":
            refusing = self.servers(cause)
            return len(set(refusing)) == servers and len(refusing) >= _MOST_REFUSALS
        if cause in ("refuses_this", "setting"):
            refusing = self.servers("refuses_this", "setting")
            if servers == 1:
                return answers_others or cause == "setting" or len(refusing) >= _MOST_ERRORS
            return len(set(refusing)) > 1 or (answers_others and len(refusing) > 1) or len(refusing) >= _MOST_REFUSALS
        return len(self.servers("error")) >= _MOST_ERRORS

    def next_pause_s(self) -> float:
        """Return a pause that doubles each time. A server can ask for a longer one, but not for a shorter one."""
        last = self.failures[-1]
        pause_s = min(self._pause_s, _LONGEST_PAUSE_S if last.overloaded else _LONGEST_RECONNECT_S)
        self._pause_s = 2 * pause_s
        return max(pause_s * random.uniform(0.5, 1.0), last.pause_s or 0.0)
