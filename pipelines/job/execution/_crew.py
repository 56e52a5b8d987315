"""Start and end a job's Ray actors, as its balancer decides."""

import queue
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from itertools import count
from typing import Any

import ray
from ray.exceptions import RayError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from pipelines.job.execution._actors import Actor, ActorPool, HeldCard, now
from pipelines.job.execution._balancer import SLOT_CPUS
from pipelines.job.execution.executor import Event
from workers.card import CardHolder, Reserved
from workers.on_ray import BatchWorker, Worker


class RayCrew:
    """A `Crew` on the Ray that is connected.

    Args:
        answers: takes what is to be done on the executor's thread.
        started, ended: are told of each actor that is added or removed.
        report: takes warnings.
    """

    def __init__(
        self,
        answers: "queue.SimpleQueue[Callable[[], None]]",
        started: Callable[[Actor], None],
        ended: Callable[[Actor], None],
        report: Callable[[Event], None],
    ) -> None:
        self._answers, self._started, self._ended, self._report = answers, started, ended, report
        quiet = ray.remote(enable_task_events=False)  # or the driver reports every step to the GCS
        self._worker, self._batch_worker, self._holder = quiet(Worker), quiet(BatchWorker), quiet(CardHolder)
        self._cards: set[HeldCard] = set()
        self._numbers = count()
        self._warned: set[str] = set()

    def add(self, pool: ActorPool, cpus: float, card: HeldCard | None = None) -> None:
        stage = pool.stage
        options: dict[str, Any] = {"num_cpus": cpus}
        if card is not None and card.reserved is not None:
            options["scheduling_strategy"] = NodeAffinitySchedulingStrategy(card.reserved.node, soft=False)
        else:
            options["num_gpus"] = stage.pool.gpus
            if stage.pool.cpus < SLOT_CPUS and not stage.pool.gpus:
                options["scheduling_strategy"] = "SPREAD"  # several on one node would leave it no room for a last actor
            if pool.memory and any(each.node for each in pool.actors):  # so that large models spread over the nodes
                options["memory"] = int(pool.memory)
        if stage.takes_batches:
            handle = self._batch_worker.options(**options, max_concurrency=2).remote(stage.prefetch_threads)
        else:
            handle = self._worker.options(**options).remote()
        actor = Actor(pool, handle, cpus, card)
        pool.actors.add(actor)
        pool.most_at_once = max(pool.most_at_once, len(pool.actors))
        if card is not None:
            card.actors.append(actor)
        self._started(actor)

    def remove(self, actor: Actor) -> None:
        ray.kill(actor.handle)
        self._ended(actor)
        for actors in (actor.pool.actors, actor.pool.ready, actor.pool.paused, actor.card.actors if actor.card else []):
            if actor in actors:
                actors.remove(actor)

    def hold_card(self, fraction: float, *, spread: bool) -> HeldCard:
        """`spread`: over the nodes, so that each coordinator gets cards of every kind."""
        strategy = "SPREAD" if spread else "DEFAULT"
        handle = self._holder.options(num_cpus=0, num_gpus=fraction, scheduling_strategy=strategy).remote()
        card = HeldCard(handle, fraction, next(self._numbers))
        self._cards.add(card)
        self._expect(card, handle.describe.remote())
        return card

    def release(self, card: HeldCard) -> None:
        for actor in list(card.actors):
            self.remove(actor)
        self._cards.remove(card)
        ray.kill(card.handle)
        card.handle = None

    def move_to_cpus(self, pool: ActorPool) -> None:
        assert pool.stage.on_cpus is not None
        pool.stage = pool.stage.on_cpus
        pool.arguments, pool.waiting.batch = ray.put(pool.stage.arguments), pool.stage.batch
        for _ in range(pool.least):
            self.add(pool, pool.stage.pool.cpus)

    def warn(self, message: str) -> None:
        if message not in self._warned:
            self._warned.add(message)
            self._report(Event("warning", "", {"warnings": [message]}))

    def close(self, pools: Sequence[ActorPool]) -> None:
        """End all actors. A second call must not reach Ray, which may have ended."""
        for pool in pools:
            while pool.actors:
                ray.kill(pool.actors.pop().handle)
        while self._cards:
            ray.kill(self._cards.pop().handle)

    def _expect(self, card: HeldCard, answer: Any) -> None:
        answer.future().add_done_callback(lambda done: self._answers.put(partial(self._answered, card, done)))

    def _answered(self, card: HeldCard, answer: "Future[Reserved]") -> None:
        if card not in self._cards:
            return
        try:
            card.reserved, card.used_at = answer.result(), now()
        except RayError:  # it is lost
            self.release(card)
        else:
            self._expect(card, card.handle.hold.remote())
