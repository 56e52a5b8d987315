"""Which clips a study trains on, and which it holds out.

Every subset gives equally many clips, so that only their quality differs. Each seed draws from films of its own: what
its models share is then neither their noise nor their clips, and an interval over seeds covers both. With the same
films for every seed, a subset that is better by chance would be better every time. For the same reason no model has
seen the films that it is tried on: else a subset would win by having more of them.
"""

import warnings
from collections import defaultdict
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from fractions import Fraction
from typing import Any

from curation.plural import plural
from curation.rules.rules import Rule, Rules, RulesError, write_share
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.given_rules import extended, narrowed, start_of
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.statistics.mixed_versions import mixed_version_warnings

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


# ----------------------------------------------------------------------------------------------------------------------
# Ablation subsets: the paper's way to choose a threshold (appendix E.2.2).
#
# For one axis, four nested subsets are made: the kept clips with the score, and without the worst 12.5, 25 and 50 %.
# One model is trained on each with the same recipe and the same number of steps, and people compare the results. So
# that only the axis differs, clips without the score are in none of the four, not even in the one that drops nothing.

SHARES = (Fraction(0), Fraction(1, 8), Fraction(1, 4), Fraction(1, 2))
AXES = {"motion": "motion.coarse", "aesthetic": "aesthetic", "similarity": "similarity", "text": "text_area"}


def ablate(dataset: str | Dataset, axis: str, extends: str | None = None) -> list[dict[str, Any]]:
    """Save the decisions of `axis_subsets`. Returns their summaries."""
    catalog = open_catalog(dataset)
    return [catalog.decide(rules, name) for name, rules in axis_subsets(dataset, axis, extends).items()]


def axis_subsets(dataset: str | Dataset, axis: str, extends: str | None = None) -> dict[str, Rules]:
    """Return the rules of the four decisions `ablate-AXIS-all`, `-12.5`, `-25` and `-50`.

    `axis`: a key of AXES, or the name of a numeric score or column. `NAME:high` or `NAME:low` says which end is
    better, and is required where the score does not declare it.
    `extends`: the decision or preset that they narrow; by default the job's decision.

    Raises:
        RulesError: no clip of the dataset has that score.
        DatasetError, SchemaError: as `Catalog.now`.
    """
    catalog = open_catalog(dataset)
    scores = catalog.now().with_all_scores()
    asked, _, better = axis.partition(":")
    name = AXES.get(asked, asked)
    candidates = [*scores.known, *(scores.score(name) for each in scores.filterable if each.name == name)]
    measured = [s.name for s in candidates if s.kind != "label" and scores.measured[s.name].scored]
    if name not in measured:
        usable = [key for key, each in AXES.items() if each in measured]
        raise RulesError(
            f"axis {axis!r}: no clip of {dataset} has the score {name!r}; axes of this dataset: "
            f"{', '.join(dict.fromkeys([*usable, *measured])) or 'none'}"
        )
    score = scores.score(name)
    bad = {"high": "lowest", "low": "highest"}.get(better or score.better or "")
    if bad is None:
        raise RulesError(f"axis {axis!r}: say which end of {name} is better: write {asked}:high or {asked}:low")
    frames = score.frames if score.kind == "per_frame" else "any"
    made = {}
    for share in SHARES:
        rule = Rule(name, **{f"drop_{bad}": share}, frames=frames)  # type: ignore[arg-type]
        label = write_share(share).removesuffix("%") if share else "all"
        subset = f"ablate-{axis.replace(':', '-')}-{label}"
        if extends is None:
            base = start_of(catalog.dataset, scores, subset)
        else:
            base = extended(extends, catalog.dataset, scores, warnings.warn, subset)
        if (earlier := base.on(name)) and (earlier.min, earlier.max) != (None, None):
            rule = replace(rule, frames=earlier.frames)  # its threshold must judge the same frames as before
        made[subset] = narrowed(base, Rules((rule,)), scores)
    for warning in mixed_version_warnings(scores, [name], str(catalog.dataset)):
        warnings.warn(warning, stacklevel=2)
    return made
