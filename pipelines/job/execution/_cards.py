"""The balancer's part for GPUs: how many cards a job holds, and when their models change (see `placement`)."""

import math
from collections import Counter
from collections.abc import Mapping, Sequence

from pipelines.job.execution._actors import ActorPool, Crew, HeldCard, now
from pipelines.job.execution.gpus import GpuShare, does_not_fit
from pipelines.job.execution.placement import Card, Model, Placement, Placer

_PLAN_EVERY_S = 2.0
_BEHIND_S = 20.0  # for so long after a batch has found no actor, more actors are wanted
_IDLE_S = 60.0  # then a card is given back
_START_S = 30.0  # that Ray has to find the cards which the cluster had at first
_ARRIVAL_S = 120.0  # that a further card has to arrive, before a stage that fits none of the others moves to the CPUs
_WORTH_A_MOVE = 1.04  # the gain in rate; below it, the noise of the costs would move models back and forth
_LOADS_BETWEEN_MOVES = 10.0  # so that at most a tenth of the time goes into loading models that were moved
_SPEED_PRIOR_S = 10.0  # a node counts as one of the usual speed, with the weight of so much measured time
_FITTING_ROUNDS = 10


class Cards:
    """The GPUs of the pools that have a `footprint`.

    Attributes:
        held: those that the job has, or has asked for.
        nodes: where they are.
    """

    def __init__(self, pools: Sequence[ActorPool], share: GpuShare, crew: Crew) -> None:
        self._all_pools, self._share, self._crew = pools, share, crew
        self.held: list[HeldCard] = []
        self._began_at, self._arrived_at, self._moved_at = now(), now(), -math.inf
        self._planned_for: list[HeldCard] | None = None
        self._planned_at = -math.inf
        self.nodes: set[str] = set()

    @property
    def pools(self) -> dict[str, ActorPool]:
        return {pool.stage.name: pool for pool in self._all_pools if pool.is_on_cards}

    @property
    def there(self) -> list[HeldCard]:
        """The cards that Ray has found."""
        return [card for card in self.held if card.reserved is not None]

    def present(self, resources: Mapping[str, float]) -> float:
        """The GPUs of its share that the cluster has now, held or not."""
        if not self.pools:
            return 0.0
        of_job = max(0.0, resources.get("GPU", 0.0) - self._share.taken)
        held = sum(card.fraction for card in self.there)
        return max(held, min(self._share.most(resources), of_job // self._share.coordinators))

    def follow(self, resources: Mapping[str, float], demand: float) -> None:
        """Adjust cards and actors.

        Args:
            resources: the cluster's.
            demand: the segments a second that the other stages could keep up with, as far as it pays.
        """
        self.held = [card for card in self.held if card.handle is not None]
        if any(pool.stage.pool.gpus and not pool.is_on_cards and not pool.placed for pool in self._all_pools):
            return  # Ray chooses first: a stage may need several GPUs of one node
        if self._planned_for != self.there or now() - self._planned_at >= _PLAN_EVERY_S:
            self._plan(resources, demand)
        for card in self.there:
            self._staff(card)

    def _plan(self, resources: Mapping[str, float], demand: float) -> None:
        most = self._share.most(resources)
        self._keep_within(most)
        is_first, cards = self._planned_for is None, self.there
        if set(cards).difference(self._planned_for or ()):
            self._arrived_at = now()
        self._planned_for, self._planned_at = cards, now()
        self.nodes = {card.reserved.node for card in cards if card.reserved}
        pools = self.pools.values()
        is_behind = any(now() - pool.behind_at < _BEHIND_S for pool in pools)
        # Before every model is measured, the first ones would take all cards.
        demand = demand if is_behind and all(pool.card_costs for pool in pools) else 0.0
        placer = self._placer(cards)
        placement = self._improved(placer, placer.completed([card.planned for card in cards]), demand)
        for card, residents in zip(cards, placement, strict=True):
            card.planned = residents
        missing = placer.missing(placement)
        # A model that fits no empty card would fit no further one either, unless it has lost the one that it had.
        needs_card = any(all(placement) or self.pools[name].loaded for name in missing)
        wanted = max(placer.cards_wanted(placement, demand), int(needs_card))
        if is_first:  # those that are there cost nothing more, and tell their memory
            wanted = max(1, math.ceil(self.present(resources)))
        elif now() - self._began_at < _START_S:
            wanted = max(wanted, len(self.held) - len(cards))
        self._ask_for(wanted, most)
        if missing and cards and (len(self.held) == len(cards) or now() - self._arrived_at > _ARRIVAL_S):
            self._do_without(Counter(missing))
        if not wanted:
            self._release_idle(placer, placement)

    def _placer(self, cards: Sequence[HeldCard]) -> Placer:
        costs, speeds = self.costs_and_speeds()
        models = {
            name: Model(footprint, costs[name], pool.least, math.inf if pool.stage.balanced else pool.most)
            for name, pool in self.pools.items()
            if (footprint := pool.stage.pool.footprint)
        }
        described = [
            Card(each.memory_gb, speeds.get(each.node, 1.0), card.fraction) for card in cards if (each := card.reserved)
        ]
        return Placer(models, described)

    def costs_and_speeds(self) -> tuple[dict[str, float], dict[str, float]]:
        """A segment's seconds in each stage, and each node's speed, whose quotients fit what was measured."""
        pools = self.pools
        measured = [(name, node, cost) for name, pool in pools.items() for node, cost in pool.card_costs.items()]
        costs, speeds = dict.fromkeys(pools, 0.0), {node: 1.0 for _, node, _ in measured}
        for _ in range(_FITTING_ROUNDS):
            for name, pool in pools.items():
                seconds = sum(cost.seconds * speeds[node] for node, cost in pool.card_costs.items())
                costs[name] = seconds / (sum(cost.segments for cost in pool.card_costs.values()) or 1.0)
            expected, taken = dict.fromkeys(speeds, _SPEED_PRIOR_S), dict.fromkeys(speeds, _SPEED_PRIOR_S)
            for name, node, cost in measured:
                expected[node] += costs[name] * cost.segments
                taken[node] += cost.seconds
            speeds = {node: expected[node] / taken[node] for node in speeds}
        return costs, speeds

    def _improved(self, placer: Placer, placement: Placement, demand: float) -> Placement:
        """Free room is used at once. Models move only for a clear gain, and not soon after the last time."""
        if not demand:
            return placement
        extended = placer.extended(placement, demand)
        if now() - self._moved_at < _LOADS_BETWEEN_MOVES * max(pool.start_s for pool in self.pools.values()):
            return extended
        rearranged = placer.rearranged(extended, demand)
        if placer.rate(rearranged) < _WORTH_A_MOVE * placer.rate(extended):
            return extended
        self._moved_at = now()
        return rearranged

    def _keep_within(self, most: float) -> None:
        """After the loss of a node, a coordinator leaves cards to one that has lost its own."""
        while len(self.held) > max(1, math.ceil(most - 1e-9)):
            self._release(min(self.held, key=lambda card: (card.reserved is not None, len(card.planned))))

    def _ask_for(self, wanted: int, most: float) -> None:
        """Have so many requests open. An autoscaler adds nodes for these."""
        asked = [card for card in self.held if card.reserved is None]
        for card in asked[max(0, wanted) :]:
            self._release(card)
        for _ in range(wanted - len(asked)):
            left = most - sum(card.fraction for card in self.held) + 1e-9
            has_fraction = any(card.fraction < 1 for card in self.held)
            if left < 1 and (has_fraction or left < 1e-3):
                return
            # Jobs that share a GPU take a half, a third and so on, which Ray can always pack.
            fraction = 1.0 if left >= 1 else math.floor(1e4 / math.ceil(1 / left)) / 1e4
            self.held.append(self._crew.hold_card(fraction, spread=self._share.coordinators > 1))

    def _do_without(self, missing: Counter[str]) -> None:
        """A stage that has run on a GPU waits for its node to return; one that never has moves to the CPUs."""
        for name, number in missing.items():
            pool = self.pools[name]
            if number < pool.least:
                self._crew.warn(f"only {pool.least - number} of {pool.least} actors of {name} fit on the GPUs")
            elif not pool.loaded and pool.stage.on_cpus is not None and (footprint := pool.stage.pool.footprint):
                self._crew.warn(does_not_fit(name, pool.stage.key, footprint))
                self._crew.move_to_cpus(pool)

    def _release_idle(self, placer: Placer, placement: Placement) -> None:
        cards, placement, missing = self.there, list(placement), placer.missing(placement)
        has_started = all(pool.card_costs for pool in self.pools.values())
        for place, card in reversed(list(enumerate(cards))):
            is_loading = not all(actor.is_loaded for actor in card.actors)
            if card.batches or is_loading or not has_started:
                card.used_at = now()
            elif now() - card.used_at > _IDLE_S:
                without = [*placement[:place], (), *placement[place + 1 :]]
                if placer.missing(without) == missing:
                    placement = without
                    self._release(card)

    def _release(self, card: HeldCard) -> None:
        self.held.remove(card)
        self._crew.release(card)

    def _staff(self, card: HeldCard) -> None:
        """End the actors that are not planned. The planned ones start once the memory of those is free."""
        lacking = Counter(card.planned)
        for actor in list(card.actors):
            if lacking[actor.pool.stage.name] and not actor.is_leaving:
                lacking[actor.pool.stage.name] -= 1
            elif actor.batches:
                actor.is_leaving = True
            else:
                self._crew.remove(actor)
        if not any(actor.is_leaving for actor in card.actors):
            for name in lacking.elements():
                # It reserves no CPU: readers may hold all of its node's. The balancer counts what it really uses.
                self._crew.add(self.pools[name], 0.0, card)
