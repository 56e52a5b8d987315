"""Which clips a study trains on, and which it holds out.

Every subset gives equally many clips, so that only their quality differs. Each seed draws from films of its own: what
its models share is then neither their noise nor their clips, and an interval over seeds covers both. With the same
films for every seed, a subset that is better by chance would be better every time. For the same reason no model has
seen the films that it is tried on: else a subset would win by having more of them.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from curation.plural import plural

LEAST_HELD_OUT = 4
_FILMS_HELD_OUT = 16  # at least so many give the held-out clips, where there are enough
_FILMS_A_SEED = 8


class DrawError(ValueError):
    """There are too few clips. The message says how many are needed, and what else helps."""


@dataclass(frozen=True)
class Draw:
    """Clip ids."""

    held_out: list[str]
    """Of clips that every subset keeps, and that nobody trains on."""
    clips: dict[str, list[list[str]]]
    """By subset, for each seed."""
    films_apart: bool
    """Whether no film gives clips to two seeds, or to one and to those held out: there are enough films for that."""

    @property
    def size(self) -> int:
        """Clips of each subset and seed."""
        return len(next(iter(self.clips.values()))[0])


def draw(
    subsets: Mapping[str, AbstractSet[str]],
    film: Mapping[str, str],
    *,
    seeds: int,
    held_out: int,
    most: int | None,
    batch: int,
) -> Draw:
    """Draw equally many clips from each subset, for each seed.

    Ids are hashes, so their order is a shuffle, and the same one every time.

    Args:
        subsets: name -> ids of the clips that it keeps and that can be trained on.
        film: clip id -> id of the film that it is of.
        held_out: clips to hold out; fewer where that would be more than a quarter of those that all subsets keep.
        most: clips of each subset and seed; default: as many as the smallest subset has.
        batch: the least number that can be trained on.

    Raises:
        DrawError: too few clips for that.
    """
    common = frozenset.intersection(*map(frozenset, subsets.values()))
    every = sorted(frozenset().union(*subsets.values()))
    wanted = min(held_out, len(common) // 4)
    if wanted < LEAST_HELD_OUT:
        raise DrawError(
            f"only {len(common)} usable clips are in every subset ({', '.join(subsets)}); "
            f"{4 * LEAST_HELD_OUT} are needed, because a quarter is held out. Curate more videos"
        )
    films = defaultdict(list)
    for clip in every:
        films[film[clip]].append(clip)
    chosen, rest = _hold_out([films[name] for name in sorted(films)], common, wanted)
    apart = 2 * len(rest) >= len(films) and len(rest) >= _FILMS_A_SEED * seeds
    if not apart:
        chosen, rest = _hold_out([[clip] for clip in every], common, wanted)
    shares = [sorted(clip for group in rest[seed::seeds] for clip in group) for seed in range(seeds)]
    pools = {name: [[clip for clip in each if clip in keeps] for each in shares] for name, keeps in subsets.items()}
    least, scarce = min((len(pool), name) for name, each in pools.items() for pool in each)
    size = min(least, most or least)
    if size < batch:
        raise DrawError(
            f"too few clips to train on: {size} for each of {plural(seeds, 'seed')} in the subset {scarce}, "
            "and a batch has "
            f"{batch}. Take fewer --seeds, a smaller global_batch, or more clips"
        )
    return Draw(chosen, {name: [pool[:size] for pool in each] for name, each in pools.items()}, apart)


def _hold_out(
    groups: Sequence[list[str]], common: AbstractSet[str], wanted: int
) -> tuple[list[str], Sequence[list[str]]]:
    """Clips that all subsets keep, a few of each of the first groups, and the groups after those.

    What else is in the first groups is set aside too: else the bad clips' share of the others would grow.
    """
    each, chosen = max(1, wanted // _FILMS_HELD_OUT), list[str]()
    for place, group in enumerate(groups):
        chosen += [clip for clip in group if clip in common][:each]
        if len(chosen) >= wanted:
            return chosen[:wanted], groups[place + 1 :]
    return chosen, []
