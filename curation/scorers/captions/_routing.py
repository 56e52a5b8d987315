"""Which server gets the next request, and how many requests each server gets at once.

Each server has a limit that climbs to where its throughput stops rising, and then moves up and down around that point.
It therefore follows a server that slows down, and a load balancer whose replicas come and go. Nothing here waits or
reads a clock.

Each failure or bad answer is a strike against its server, and a good answer clears them. A server with strikes is
paused, and then gets one new question at a time. A question that has failed goes to the server with the fewest strikes.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

FIRST_LIMIT = 8
_STEP = 1.5  # smaller steps change the throughput by less than its noise
_FIRST_STEP = 2.0  # until the throughput first stops rising
_GAIN = 1.04  # in throughput, for which a step up is worth it
_LEAST_ANSWERS = 8  # from which a limit's throughput is measured
_REACHED = 0.75  # of a limit: with fewer requests under way, its throughput is unknown
_SLOW = 1 / 5  # of the timeout, which the mean latency stays below, so that long answers arrive too
_SLOWER = 2.0  # times the fastest server's time per token
_SMOOTHING = 0.2
_PAUSE = 10  # times as long as its failure took, so that a server that hangs seldom holds a batch up
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 1.0, 15.0
_OWN_FAILURE = 2  # strikes that a question counts against a server for each time that it has failed there
_LEAST_SILENCE_S = 15.0  # after which a server can be taken to hang
_LONE_SILENCE = 3.0  # times the longest answer so far, for a server with one request; of many, some end sooner


@dataclass
class _Window:
    """Sums over the answers to requests that were sent under one limit."""

    answers: int = 0
    under_way: int = 0
    seconds: float = 0.0
    tokens: int = 0


class Server:
    """One address.

    Attributes:
        limit: the requests that may be under way.
        token_s: its recent seconds per written token; 0 before its first answer.
        strikes: its failures and bad answers since its last good answer, which was at `good_at`.
    """

    def __init__(self, url: str, most: int, timeout_s: float) -> None:
        self.url, self.limit, self.under_way = url, min(FIRST_LIMIT, most), 0
        self.token_s, self.paused_until, self.pause_s = 0.0, -math.inf, _FIRST_PAUSE_S
        self.window = _Window()
        self.strikes, self.good_at, self.answered_at = 0, -math.inf, -math.inf
        self._most, self._slow_s, self._fastest_s = most, _SLOW * timeout_s, math.inf
        self._step_up = _FIRST_STEP
        self._before: tuple[int, float] | None = None  # the previous limit, and its throughput

    def measure(self, request: Request, seconds: float, tokens: int) -> None:
        """Count an answer, and change the limit once there are enough of them."""
        token_s = seconds / tokens
        self.token_s += _SMOOTHING * (token_s - self.token_s) if self.token_s else token_s
        window = request.window
        window.answers += 1
        window.under_way += request.under_way
        window.seconds += seconds
        window.tokens += tokens
        if window is self.window and window.answers >= max(_LEAST_ANSWERS, self.limit):
            self._climb(window)

    def pause(self, now: float, least_s: float = 0.0) -> None:
        """Take no new questions for a time that doubles with each pause."""
        if now >= self.paused_until:
            self.paused_until = now + max(self.pause_s, least_s)
            self.pause_s = min(2 * self.pause_s, _LONGEST_PAUSE_S)

    def back_off(self, request: Request) -> None:
        """Halve the limit, once for all requests that were sent under it."""
        if request.window is self.window:
            self._set_limit(min(self.limit, request.under_way) // 2)

    def _climb(self, window: _Window) -> None:
        under_way, latency_s = window.under_way / window.answers, window.seconds / window.answers
        self._fastest_s = min(self._fastest_s, latency_s)
        if latency_s > max(self._slow_s, 2 * self._fastest_s):  # the requests of other actors count here too
            self._set_limit(int(min(self.limit, under_way) / _STEP))
        elif under_way < _REACHED * self.limit:
            self._set_limit(self.limit)
        else:
            now = self.limit, under_way * window.tokens / window.seconds  # Little's law
            (_, with_fewer), (_, with_more) = sorted([now, self._before or (0, 0.0)])
            is_rising = with_more > _GAIN * with_fewer or self.limit == 1
            self._set_limit(math.ceil(self.limit * self._step_up) if is_rising else int(self.limit / _STEP))
            self._before = now if self.limit != now[0] else None

    def _set_limit(self, limit: int) -> None:
        if limit < self.limit:
            self._step_up = _STEP
        self.limit, self.window, self._before = max(1, min(limit, self._most)), _Window(), None


class Request(NamedTuple):
    """A request that may be sent, with the number that its server then has."""

    server: Server
    window: _Window
    under_way: int
    sent_at: float


class _Waiting(NamedTuple):
    send: Callable[[Request], None]
    avoid: Sequence[str]


class Router:
    """Gives waiting requests to servers, in their order of arrival. The caller locks.

    Args:
        most: requests under way at all servers together.
    """

    def __init__(self, urls: Sequence[str], most: int, timeout_s: float) -> None:
        self.servers = {url: Server(url, most, timeout_s) for url in urls}
        self._room, self._longest_s = most, 0.0
        self._waiting: deque[_Waiting] = deque()

    def enqueue(
        self, send: Callable[[Request], None], now: float, *, first: bool = False, avoid: Sequence[str] = ()
    ) -> None:
        """Call `send` when a server has room. Each request must end with `answered` or `failed`.

        Args:
            avoid: the server of each failure of this question.
        """
        self._waiting.insert(0 if first else len(self._waiting), _Waiting(send, avoid))
        self._dispatch(now)

    def answered(self, request: Request, now: float, tokens: int | None) -> None:
        """`tokens`: those that were written; None for an answer that says nothing about the server's speed."""
        server = request.server
        if tokens is not None and now > request.sent_at:
            server.measure(request, now - request.sent_at, max(1, tokens))
            server.answered_at = now
            self._longest_s = max(self._longest_s, now - request.sent_at)
        self._release(server, now)

    def judged(self, url: str, now: float, *, is_good: bool) -> None:
        """Note whether a server's answer could be used."""
        server = self.servers[url]
        if is_good:
            server.strikes, server.good_at = 0, now
            server.paused_until, server.pause_s = -math.inf, _FIRST_PAUSE_S
        else:
            server.strikes += 1
            server.pause(now)
        self._dispatch(now)

    def failed(self, request: Request, now: float, *, overloaded: bool, is_strike: bool) -> None:
        """Pause the server. `overloaded`: it has timed out, or asks for fewer requests."""
        server = request.server
        server.strikes += is_strike
        server.pause(now, _PAUSE * (now - request.sent_at) if overloaded else 0.0)
        if overloaded:
            server.back_off(request)
        self._release(server, now)

    def hangs(self, request: Request, now: float) -> bool:
        """Return whether a request's server has been silent for so long that another one should be asked."""
        silent_s = now - max(request.sent_at, request.server.answered_at)
        expected_s = self._longest_s * max(1.0, _LONE_SILENCE / request.under_way)
        if silent_s < max(_LEAST_SILENCE_S, expected_s):
            return False
        others = (each for each in self.servers.values() if each is not request.server and not each.strikes)
        return any(each.answered_at > request.sent_at or not each.under_way for each in others)

    def working(self, now: float) -> list[Server]:
        """The servers that are not paused."""
        return [server for server in self.servers.values() if now >= server.paused_until]

    def _release(self, server: Server, now: float) -> None:
        server.under_way -= 1
        self._room += 1
        self._dispatch(now)

    def _dispatch(self, now: float) -> None:
        while self._waiting and self._room:
            free = _with_room(self._candidates(self._waiting[0].avoid, now))
            if not free:
                return
            server = min(free, key=lambda each: ((each.under_way + 1) * each.token_s, each.under_way))
            server.under_way += 1
            self._room -= 1
            self._waiting.popleft().send(Request(server, server.window, server.under_way, now))

    def _candidates(self, avoid: Sequence[str], now: float) -> list[Server]:
        def doubt(server: Server) -> tuple[int, bool]:
            return server.strikes + _OWN_FAILURE * avoid.count(server.url), now < server.paused_until

        least = min(map(doubt, self.servers.values()))
        best = [server for server in self.servers.values() if doubt(server) == least]
        return best if avoid else self.working(now) or best


def _with_room(servers: Sequence[Server]) -> list[Server]:
    """A batch waits for its last answer, so a slow or failing server gets only one request, which measures it."""
    fewest = min(server.strikes for server in servers)
    speeds = [server.token_s for server in servers if server.token_s and server.strikes == fewest]
    slow_s = _SLOWER * min(speeds, default=0.0)
    free = []
    for server in servers:
        is_sound = server.strikes == fewest and server.token_s <= slow_s
        if server.under_way < (server.limit if is_sound else 1):
            free.append(server)
    return free
