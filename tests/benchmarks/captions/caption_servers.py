"""The fraction of their best throughput that a job gets from simulated chat servers, with no setting but addresses.

    python -m tests.benchmarks.captions.caption_servers [--servers 1 4 32] [--minutes 15]

A server follows the curve that the ML.ENERGY leaderboard publishes for vLLM with Qwen3-VL-8B on one H100 (video chat),
and queues what is beyond 96 requests. Answers are as unequal in length as they were there. The job's own captioner and
client run in simulated time, in one actor per server that holds several batches; only their threads, clock and HTTP
transport are replaced. Decoding and the network cost nothing, and the start counts. A faulty server does not count
towards the best throughput. The load balancer chooses the replica with the fewest requests among those that are up.
"""

import heapq
import itertools
import random
from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from queue import Empty
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

import httpx
import numpy as np
from greenlet import getcurrent, greenlet

from curation.scorers.base import BuiltIn
from curation.scorers.captions import _attempts, chat_api
from curation.scorers.captions.asking import Question
from curation.scorers.captions.chat import MOST_REQUESTS, ChatCaptioner
from curation.scoring.prefetch import SERVER_BATCHES
from tests.benchmarks.harness import new_parser

CURVE = {0: 0, 8: 745, 16: 1096, 32: 1667, 64: 1952, 96: 2098}
"""Tokens a second by the number of requests."""
_RUNNING = max(CURVE)
_RATES = np.interp(range(_RUNNING + 1), list(CURVE), list(CURVE.values())).tolist()
_TIMEOUT_S = 300.0
_CAPTION = "The dog runs."
_QUESTION = Question("Describe the clip.")
_ROUND_TRIP_S = 0.01
ROUTES = ("addresses", "load balancer")
FAULTS = ("answers 404", "answers Retry-After: 0", "hangs", "writes nonsense")
CHANGES = {
    "steady": lambda servers: [],
    "one slows to a quarter": lambda servers: [(1 / 3, 0, 0.25)],
    "one is down for a third": lambda servers: [(1 / 3, 0, 0.0), (2 / 3, 0, 1.0)],
    "half join later": lambda servers: [
        (at, k, speed) for k in range(servers // 2) for at, speed in ((0, 0.0), (1 / 3, 1.0))
    ],
    **{f"one {fault}": lambda servers, fault=fault: [(1 / 3, 0, fault)] for fault in FAULTS},
}
"""At which fraction of the time which server gets which speed or fault."""


def answer_tokens(rng: random.Random) -> int:
    """With a mean of about 270, and one in a hundred above 750."""
    return round(rng.lognormvariate(5.48, 0.5)) + 1


class Clock:
    def __init__(self) -> None:
        self.now, self._events, self._order = 0.0, [], itertools.count()

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + seconds, next(self._order), action))

    def run(self, until: float) -> None:
        while self._events and self._events[0][0] <= until:
            self.now, _, action = heapq.heappop(self._events)
            action()

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.after(seconds, getcurrent().switch)
        getcurrent().parent.switch()

    def start(self, target: Callable[[], None]) -> None:
        """Run a function as a simulated thread."""
        self.after(0.0, lambda: greenlet(target).switch())


class Queue:
    """`queue.SimpleQueue` for one item, in simulated time."""

    clock: Clock

    def __class_getitem__(cls, _: Any) -> type:
        return cls

    def __init__(self) -> None:
        self._items, self._waiting = [], None

    def put(self, item: Any) -> None:
        self._items.append(item)
        self.clock.after(0.0, self._wake)

    def get(self, timeout: float | None = None) -> Any:
        if not self._items:
            if timeout is not None:
                self.clock.after(timeout, self._wake)
            self._waiting = getcurrent()
            self._waiting.parent.switch()
        if not self._items:
            raise Empty
        return self._items.pop()

    def _wake(self) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting:
            waiting.switch()


class Engine:
    """All running requests advance at the same pace. A request's callback is told whether it was answered."""

    def __init__(self, clock: Clock) -> None:
        self.clock, self.speed, self.load, self.fault = clock, 1.0, 0, None
        self._running, self._queue, self._order = [], deque(), itertools.count()
        self._progress, self._at, self._version = 0.0, 0.0, 0

    def respond(self, tokens: int) -> httpx.Response:
        if self.fault == "hangs":
            self.load += 1
            self.clock.sleep(_TIMEOUT_S)
            raise httpx.ReadTimeout("timed out")
        if self.fault:
            self.clock.sleep(_ROUND_TRIP_S)
        if self.fault == "answers 404":
            return httpx.Response(404)
        if self.fault == "answers Retry-After: 0":
            return httpx.Response(429, headers={"Retry-After": "0"})
        text = "!" * 20 if self.fault else _CAPTION
        if not self.fault:
            answered = Queue()
            self.submit(tokens, answered.put)
            if not answered.get():
                raise httpx.ConnectError("refused")
        answer = {"choices": [{"message": {"content": text}}], "usage": {"completion_tokens": tokens}}
        return httpx.Response(200, json=answer)

    def submit(self, tokens: int, done: Callable[[bool], None]) -> None:
        if not self.speed:
            self.clock.after(0.001, lambda: done(False))
            return
        self._advance()
        self._queue.append((tokens, done))
        self._schedule()

    def set_speed(self, speed: float) -> None:
        self._advance()
        self.speed = speed
        if not speed:
            for *_, done in (*self._running, *self._queue):
                self.clock.after(0.001, lambda done=done: done(False))
            self._running, self._queue = [], deque()
        self._schedule()

    def _pace(self) -> float:
        return self.speed * _RATES[len(self._running)] / len(self._running) if self._running else 0.0

    def _advance(self) -> None:
        self._progress += (self.clock.now - self._at) * self._pace()
        self._at = self.clock.now

    def _schedule(self) -> None:
        while self._queue and len(self._running) < _RUNNING:
            tokens, done = self._queue.popleft()
            heapq.heappush(self._running, (self._progress + tokens, next(self._order), done))
        self.load = len(self._running) + len(self._queue)
        self._version = version = self._version + 1
        if self._running:
            seconds = max(0.0, self._running[0][0] - self._progress) / self._pace()
            self.clock.after(seconds, lambda: version == self._version and self._finish())

    def _finish(self) -> None:
        self._advance()
        *_, done = heapq.heappop(self._running)
        self._schedule()
        done(True)


class Actor:
    """It gets a new batch when one is complete."""

    def __init__(self, clock: Clock, urls: list[str], reach: Callable[[str], Engine], seed: int) -> None:
        self.counts = Counter[str]()
        self._clock, self._reach, self._rng = clock, reach, random.Random(seed)
        server = chat_api.ChatServer(
            urls[0], "m", requests=MOST_REQUESTS, timeout_s=_TIMEOUT_S, replicas=tuple(urls[1:])
        )
        self._captioner = ChatCaptioner(server=server, question=_QUESTION, name="m")
        self.client = self._captioner._client
        self.client._http = self
        for _ in range(SERVER_BATCHES):
            self._take_batch()

    def request(self, method: str, url: str, json: dict[str, Any]) -> httpx.Response:
        self.counts["requests"] += 1
        return self._reach(url.partition("/")[0]).respond(json["messages"][0]["content"][0]["tokens"])

    def _take_batch(self) -> None:
        batch = [BuiltIn.batch]  # its open requests
        for _ in range(BuiltIn.batch):
            self._clock.start(partial(self._caption, batch, answer_tokens(self._rng)))

    def _caption(self, batch: list[int], tokens: int) -> None:
        (result,) = self._captioner._results([{"tokens": tokens}], {"": _QUESTION}).values()
        if getattr(result, "text", None) == _CAPTION:
            self.counts.update(tokens=tokens, captioned=1)
        else:
            self.counts.update(lost=1)
        batch[0] -= 1
        if not batch[0]:
            self._take_batch()


class Outcome(NamedTuple):
    throughput: float
    captioned: int
    lost: int
    requests: int
    named: list[str]


def simulate(servers: int, change: str, route: str, seconds: float, seed: int = 0) -> Outcome:
    """`route`: `addresses` or `load balancer`."""
    Queue.clock = clock = Clock()
    engines = [Engine(clock) for _ in range(servers)]
    best = float(servers)
    speeds = [1.0] * servers
    for at, index, speed in CHANGES[change](servers):
        if speed in FAULTS:
            clock.after(at * seconds, partial(setattr, engines[index], "fault", speed))
            speed = 0.0
        else:
            clock.after(at * seconds, partial(engines[index].set_speed, speed))
        best += (speed - speeds[index]) * (1 - at)
        speeds[index] = speed

    def reach(url: str) -> Engine:
        return engines[int(url)] if url else min(engines, key=lambda each: (not each.speed, each.load))

    def thread(target: Callable[[], None], daemon: bool) -> Any:
        return SimpleNamespace(start=partial(clock.start, target))

    urls = [str(index) for index in range(servers)] if route == "addresses" else [""]
    actors = [Actor(clock, urls, reach, 1000 * seed + number) for number in range(servers)]
    with (
        patch.multiple(chat_api, time=clock, SimpleQueue=Queue, Thread=thread),
        patch.object(_attempts, "random", random.Random(seed)),
    ):
        clock.run(seconds)
    counts = sum((actor.counts for actor in actors), Counter[str]())
    named = sorted({url for actor in actors for url in actor.client.take_faults()})
    throughput = counts["tokens"] / (best * CURVE[_RUNNING] * seconds)
    return Outcome(throughput, counts["captioned"], counts["lost"], counts["requests"], named)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--servers", type=int, nargs="+", default=[1, 4, 32])
    parser.add_argument("--minutes", type=float, default=15)
    parser.add_argument("--changes", nargs="+", choices=CHANGES, default=list(CHANGES))
    parser.add_argument("--routes", nargs="+", choices=ROUTES, default=ROUTES)
    parser.add_argument("--seed", type=int, default=0)
    arguments = parser.parse_args()
    print("| servers | change | route | throughput | captioned | lost | requests | named |")
    for servers, change, route in itertools.product(arguments.servers, arguments.changes, arguments.routes):
        has_choice = servers > 1 and route == "addresses"
        if has_choice or not change.endswith(FAULTS):  # no client can avoid a faulty replica behind one address
            throughput, *counts = simulate(servers, change, route, 60 * arguments.minutes, arguments.seed)
            print(f"| {servers} | {change} | {route} | {throughput:.0%} | {' | '.join(map(str, counts))} |", flush=True)


if __name__ == "__main__":
    main()
