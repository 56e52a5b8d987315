"""Ready-made rules. A preset may ask for scores that a dataset lacks: those rules are left out, and named."""

from collections.abc import Mapping
from importlib.resources import files
from typing import TYPE_CHECKING, Any

from curation.data_files import read_yaml
from curation.decisions.rules import Rules, RulesError, parse_rules
from curation.decisions.sampling_rules import COPIES

if TYPE_CHECKING:  # a spec names presets, and does not need DuckDB
    from curation.decisions.by_part import Scores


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
    rules = parse_rules({"rules": kept, "on_error": data["on_error"], "crop": crop}, scores=scores.filterable)
    return rules, [each for each in wanted if each not in kept]
