"""Ready-made rules. A preset may ask for scores that a dataset lacks: those rules are left out, and named.

Where only the clips of an earlier release lack a score, its rule keeps them.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from importlib.resources import files
from typing import TYPE_CHECKING, Any

from curation.clips.delivery import MAX_LOSS
from curation.data_files import read_yaml
from curation.dataset.schema import BY_HAND
from curation.decisions.rules import Rule, Rules, RulesError, parse_rules
from curation.decisions.sampling_rules import BALANCE, COPIES, SPLIT
from curation.weights.retired import retired_model

if TYPE_CHECKING:  # a spec names presets, and does not need DuckDB
    from curation.decisions.by_part import Scores

PARTLY_APPLIED = "these rules apply only to the clips that have their score"
LATER_STAGES = ("paper", "finetune")
"""The presets of stages II and III. They add to the job's own decision, on which stage I trains."""
_PERCENTAGES = {"drop_lowest", "drop_highest"}


def names() -> list[str]:
    """The presets, sorted."""
    return sorted(
        entry.name.removesuffix(".yaml") for entry in files(__name__).iterdir() if entry.name.endswith(".yaml")
    )


def read(name: str) -> dict[str, Any]:
    """A preset as YAML data. Raises RulesError naming the presets there are."""
    if name not in names():
        raise RulesError(f"no preset is called {name!r}; there are: {', '.join(names())}")
    data: dict[str, Any] = read_yaml((files(__name__) / f"{name}.yaml").read_bytes())
    return data


def versions(name: str) -> list[dict[str, Any]]:
    """The preset as each release had it, oldest first, and at last as it is now. Raises RulesError."""
    parent = __name__.rpartition(".")[0]
    released = read_yaml((files(parent) / "released_presets.yaml").read_bytes())
    return [*released.get(name, {}).values(), read(name)]


def fitted(name: str, scores: "Scores") -> tuple[Rules, list[str]]:
    """The preset's rules for this dataset, and the scores whose rules were left out because nothing measured them."""
    data = read(name)
    wanted: Mapping[str, Any] = data["rules"]
    if data.get("crop") == "auto":
        wanted = {"crop_loss": None, **wanted}
    known = {score.name for score in scores.filterable}
    scores.read("near_duplicate" if rule == COPIES else rule for rule in wanted)

    def is_measured(rule: str) -> bool:
        score = "near_duplicate" if rule == COPIES else rule
        return score in known and bool(scores.measured[scores.score(score).name].scored)

    kept = {each: rule for each, rule in wanted.items() if is_measured(each)}
    crop = data.get("crop") if "crop_loss" in kept else None
    kept = keeping_unmeasured(kept, partly_measured(kept, scores, crop=bool(crop)))
    rules = parse_rules({"rules": kept, "on_error": data["on_error"], "crop": crop}, scores=scores.filterable)
    return rules, [each for each in wanted if each not in kept]


def on_top_of(earlier: Rules, later: Rules) -> Rules:
    """Both sets of rules. Manual choices, balancing and the split belong to one decision, and are not taken over."""
    rules = {rule.score: rule for rule in earlier.rules if rule.score not in (BY_HAND.name, BALANCE, SPLIT)}
    for rule in later.rules:
        rules[rule.score] = _stricter(rules.get(rule.score, rule), rule)
    return Rules(tuple(rules.values()), earlier.crop or later.crop)


def _stricter(first: Rule, second: Rule) -> Rule:
    """One rule with the bounds of two rules on a number."""

    def both(key: str) -> list[Any]:
        return [value for rule in (first, second) if (value := getattr(rule, key)) is not None]

    return replace(
        first,
        min=max(both("min"), default=None),
        max=min(both("max"), default=None),
        drop_lowest=max(both("drop_lowest"), default=None),
        drop_highest=max(both("drop_highest"), default=None),
        frames=min(both("frames"), key=("any", "mean", "all").index),
        on_error="drop" if "drop" in both("on_error") else "keep",
    )


def partly_measured(rules: Mapping[str, Any], scores: "Scores", *, crop: bool) -> list[str]:
    """The rules whose score some clips have, while others have neither a value nor an error.

    Percentages of a model's score are not among them: a job may run a model only on the clips that it still keeps.
    A retired model's are, since new clips cannot get it; unless it failed on some clips, which must stay dropped.
    """
    from curation.decisions.reasons import judged_score, read_for

    def is_for_all_clips(name: str) -> bool:
        if not _PERCENTAGES.intersection(rules[name] or ()) or scores.score(name).role is None:
            return True
        stored = scores.provenance(scores.score(name))
        return not stored.failed and any(map(retired_model, stored.models))

    names = [name for name in rules if name != COPIES and is_for_all_clips(name)]
    score_of = {name: "crop_area" if name == "crop_loss" else name for name in names}
    read_for(scores, list(score_of.values()), crop)
    counts = {name: scores.measured[judged_score(scores, score, crop).name] for name, score in score_of.items()}
    return [name for name, count in counts.items() if count.scored + count.failed and count.unscored > count.failed]


def keeping_unmeasured(rules: Mapping[str, Any], names: Iterable[str]) -> dict[str, Any]:
    """The rules, of which the named ones keep a clip without a value. `crop_loss` may be None, for its default."""
    return {**rules, **{name: (rules[name] or {"max": MAX_LOSS}) | {"on_error": "keep"} for name in names}}
