"""Ablation subsets: the paper's way to choose a threshold (appendix E.2.2).

For one axis, four nested subsets are made: all clips that have the score, and without the worst 12.5, 25 and 50 %.
One model is trained on each with the same recipe and the same number of steps, and people compare the results. So
that only the axis differs, clips without the score are in none of the four, not even in the one that drops nothing.
"""

from fractions import Fraction
from typing import Any

from curation.decisions.rules import Rule, Rules, RulesError, write_share
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.queries.parted_scores import whole_scores
from pipelines.selection.clips import Clips

SHARES = (Fraction(0), Fraction(1, 8), Fraction(1, 4), Fraction(1, 2))
AXES = {"motion": "motion.coarse", "aesthetic": "aesthetic", "similarity": "similarity", "text": "text_area"}


def ablate(dataset: str | Dataset, axis: str) -> list[dict[str, Any]]:
    """Write the four decisions `ablate-AXIS-all`, `-12.5`, `-25` and `-50`. Returns their summaries.

    `axis`: a key of AXES, or the name of a numeric score or column. `NAME:high` or `NAME:low` says which end is
    better, and is required where the score does not declare it.

    Raises:
        RulesError: no clip of the dataset has that score.
        DatasetError, SchemaError: as `pipelines.selection.clips.open_clips`.
    """
    clips = Clips(open_catalog(dataset))
    scores = whole_scores(clips.catalog, every_score=True)
    scores.read(score.name for score in scores.known)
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
    made = []
    for share in SHARES:
        rule = Rule(name, **{f"drop_{bad}": share}, frames=frames)  # type: ignore[arg-type]
        label = write_share(share).removesuffix("%") if share else "all"
        made.append(clips.decide(Rules((rule,)), f"ablate-{axis.replace(':', '-')}-{label}"))
    return made
