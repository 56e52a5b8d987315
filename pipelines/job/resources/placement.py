"""Which models stay on which GPUs, so that the pipeline is as fast as their costs and memory allow.

Models on one card take turns, so a card is never idle while any of them has work. A set of models can use the time of
every card that holds one of them; the set that has the least of it for its cost sets the rate (Hall's condition). A
placement is improved by giving that set another card. It starts from the current one, because a move costs a load.
"""

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from typing import NamedTuple

Placement = list[tuple[str, ...]]
"""For each card, the names of its models. A name is repeated where a card has several actors of one."""

_SLACK = 0.25  # of a model's time, kept spare: batches arrive unevenly, and costs are measured with noise
_ALL_SETS_UP_TO = 8  # models; of more, only the smallest and the largest sets are looked at
_LEAST_SHARE = 1e-3  # of a card whose memory is unknown, so that nothing joins a model that was given all of it
_ROUNDING = 1e-9


class Card(NamedTuple):
    """What a job has reserved in one piece: a GPU, a `fraction` of one, or for a wide actor several.

    `speed` is relative to the card that the costs are for.
    """

    memory_gb: float = math.inf
    speed: float = 1.0
    fraction: float = 1.0


class Footprint(NamedTuple):
    """What one actor takes of a card.

    Attributes:
        memory_gb: with its full batch. Where a card has less, it halves its batch and takes the whole card.
        least_gb: with the smallest batch.
        gpus: the GPUs that the spec gives it, whatever its memory; 0 for `auto`.
    """

    memory_gb: float
    least_gb: float
    gpus: float = 0.0

    @property
    def width(self) -> int:
        """The GPUs that are reserved together for it."""
        return max(1, int(self.gpus))

    def share_of(self, card: Card) -> float:
        """Above 1 where it does not fit."""
        if self.width != math.ceil(card.fraction):
            return math.inf
        if self.gpus:
            return self.gpus / card.fraction
        there_gb = card.memory_gb * card.fraction
        return max(_LEAST_SHARE, max(self.least_gb, min(self.memory_gb, there_gb)) / there_gb)


@dataclass(frozen=True)
class Model:
    """A stage that runs on cards.

    Attributes:
        cost: seconds of a card per unit of work; the unit is the same for all models.
        least, most: its number of actors.
    """

    footprint: Footprint
    cost: float = 0.0
    least: int = 1
    most: float = math.inf


class _Supply(NamedTuple):
    """The time that a set of models can use, and what a unit of work costs them together."""

    names: tuple[str, ...]
    time: float
    cost: float


class Placer:
    """Places these models on these cards."""

    def __init__(self, models: Mapping[str, Model], cards: Sequence[Card]) -> None:
        self._models, self._cards = models, cards
        costly = [name for name, model in models.items() if model.cost > 0]
        count = len(costly)
        sizes = range(1, count + 1) if count <= _ALL_SETS_UP_TO else (1, 2, count - 1, count)
        self._sets = [names for size in sizes for names in combinations(costly, size)]

    def rate(self, placement: Placement) -> float:
        """Units of work per second."""
        return min((each.time / each.cost for each in self._supplies(placement)), default=math.inf)

    def missing(self, placement: Placement) -> list[str]:
        """The models that have fewer actors than they must, once for each such actor; the hardest to place first."""
        counts = _counts(placement)
        hardest_first = sorted(self._models.items(), key=lambda pair: pair[1].footprint[::-1], reverse=True)
        return [name for name, model in hardest_first for _ in range(model.least - counts[name])]

    def completed(self, placement: Placement | None = None) -> Placement:
        """With the actors that every model must have, as far as they fit. Spare actors make room for them."""
        empty: Placement = [() for _ in self._cards]
        found = self._completed(placement or empty, evicts=True)
        if placement and self.missing(found):  # the room that is left may be in pieces
            anew = self._completed(empty, evicts=False)
            return min(found, anew, key=lambda each: len(self.missing(each)))
        return found

    def extended(self, placement: Placement, demand: float = math.inf) -> Placement:
        """With further actors in the room that is left, until the rate is `demand` or no card would raise it."""
        placement = list(placement)
        while addition := next(self._additions(placement, demand), None):
            name, place = addition
            placement[place] += (name,)
        return placement

    def rearranged(self, placement: Placement, demand: float = math.inf) -> Placement:
        """`extended`, and with actors moved or ended wherever that raises the rate."""
        placement = self.extended(placement, demand)
        while (rate := self.rate(placement)) < demand:
            best = max(self._exchanges(placement), key=self.rate, default=placement)
            if self.rate(best) <= rate * (1 + _ROUNDING):
                break
            placement = self.extended(best, demand)
        return placement

    def cards_wanted(self, placement: Placement, demand: float) -> int:
        """How many more cards of the usual speed the models could use, up to a rate of `demand`."""
        counts, supplies = _counts(placement), self._supplies(placement)
        for each in supplies:
            if all(counts[name] >= self._models[name].most for name in each.names):
                demand = min(demand, each.time / each.cost)
        return math.ceil(max((demand * each.cost - each.time for each in supplies), default=0.0) - _ROUNDING)

    def _supplies(self, placement: Placement) -> list[_Supply]:
        times: dict[tuple[str, ...], float] = {}
        for card, residents in zip(self._cards, placement, strict=True):
            times[residents] = times.get(residents, 0.0) + card.speed * card.fraction
        return [
            _Supply(
                names,
                sum(time for residents, time in times.items() if not set(names).isdisjoint(residents)),
                sum(self._models[name].cost for name in names),
            )
            for names in self._sets
        ]

    def _wanting(self, placement: Placement, demand: float) -> Iterator[tuple[str, tuple[str, ...]]]:
        """The models that should get another card, the neediest first; each with the set that is short of time."""
        supplies, counts = self._supplies(placement), _counts(placement)
        rates = {each.names: each.time / each.cost for each in supplies}
        rate = min(demand, *rates.values()) if rates else 0.0
        for names, time, cost in sorted(supplies, key=lambda each: rates[each.names]):
            spare = _SLACK * min(self._models[name].cost for name in names)
            if time < rate * (cost + spare):
                growing = (name for name in names if counts[name] < self._models[name].most)
                yield from ((name, names) for name in sorted(growing, key=lambda name: rates[name,]))

    def _additions(self, placement: Placement, demand: float) -> Iterator[tuple[str, int]]:
        for name, names in self._wanting(placement, demand):
            fitting = [
                place
                for place, residents in enumerate(placement)
                if set(names).isdisjoint(residents) and self._fits((*residents, name), place)
            ]
            if fitting:  # an empty card adds the most time, and a small one leaves the large ones to large models
                yield name, min(fitting, key=lambda place: (len(placement[place]), self._cards[place].memory_gb))

    def _exchanges(self, placement: Placement) -> Iterator[Placement]:
        """Each way to give a model that wants one a card that is full, with those that leave it placed elsewhere."""
        kinds = {(self._cards[place].memory_gb, residents): place for place, residents in enumerate(placement)}
        for name in dict.fromkeys(name for name, _ in self._wanting(placement, math.inf)):
            for place in kinds.values():
                if name not in placement[place] and (residents := self._in_place_of(name, place, placement[place])):
                    moved = self._completed([*placement[:place], residents, *placement[place + 1 :]], evicts=False)
                    if len(self.missing(moved)) <= len(self.missing(placement)):
                        yield moved

    def _completed(self, placement: Placement, *, evicts: bool) -> Placement:
        placement = list(placement)
        for name in self.missing(placement):
            counts = _counts(placement)
            options = {}
            for place, residents in enumerate(placement):
                spare = [each for each in set(residents) if evicts and counts[each] > self._models[each].least]
                if found := self._in_place_of(name, place, residents, leaving=spare):
                    evicted = len(residents) + 1 - len(found)
                    load = sum(self._models[each].cost / counts[each] for each in residents)
                    # Models share a card until their costs are known, which leaves the others free.
                    options[evicted, name in residents, not residents, load, -self._cards[place].memory_gb, place] = (
                        found
                    )
            if options:
                best = min(options)
                placement[best[-1]] = options[best]
        return placement

    def _in_place_of(
        self, name: str, place: int, residents: tuple[str, ...], leaving: Sequence[str] | None = None
    ) -> tuple[str, ...] | None:
        """A card's models with this one, for which the largest of `leaving` (by default of all) make room."""
        staying = list(residents)
        by_size = sorted(residents if leaving is None else leaving, key=lambda each: (self._share(each, place), each))
        while not self._fits((*staying, name), place):
            if not by_size:
                return None
            staying.remove(by_size.pop())
        return (*staying, name)

    def _fits(self, residents: Sequence[str], place: int) -> bool:
        return sum(self._share(name, place) for name in residents) <= 1 + _ROUNDING

    def _share(self, name: str, place: int) -> float:
        return self._models[name].footprint.share_of(self._cards[place])


def _counts(placement: Placement) -> Counter[str]:
    return Counter(name for residents in placement for name in residents)
