"""What a page shows, as its link says it: a saved decision, or rules that nobody has saved yet, and which clips.

/d/films?decision=default                        a saved decision
/d/films?rules={"motion.coarse":{"min":0.2}}     these rules
...&show=near:motion.coarse                      clips around that threshold; also reason:..., kept, dropped, all
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote, urlencode

from curation.data_files import read_json
from curation.dataset.schema import BY_HAND, Score
from curation.rules.repairs import OVERLAYS
from curation.rules.rules import Rule, Rules, RulesError, parse_rules
from curation.rules.sampling_rules import COPIES
from pipelines.catalog.decisions.files import read_decision
from pipelines.dashboard.common.datasets import OpenDataset


@dataclass(frozen=True)
class View:
    """The state of the deciding page. `recorded` is the saved decision whose rules these are, if it is one: its bounds
    stay as they were resolved then, however the dataset has grown."""

    rules: Rules
    recorded: dict[str, Any] | None = None
    show: str = ""

    @property
    def saved(self) -> str | None:
        """The name of the decision."""
        return self.recorded["name"] if self.recorded else None

    def query(self) -> str:
        """The link's query, without the question mark."""
        items = {"decision": self.saved} if self.saved else {"rules": write_rules(self.rules)}
        if self.show:
            items["show"] = self.show
        return urlencode({key: value for key, value in items.items() if value is not None}, quote_via=quote)

    def rule(self, score: str) -> Rule | None:
        """The rule for a score, if there is one."""
        return next((rule for rule in self.rules.rules if rule.score == score), None)

    @property
    def by_hand(self) -> Rule:
        """The clips that a person has chosen."""
        return self.rule(BY_HAND.name) or Rule(BY_HAND.name)

    def with_rule(self, rule: Rule) -> View:
        """The same view with another rule for one score; a rule that restricts nothing goes.

        The first percentage extends the other filters, so it is taken among the clips that they keep.
        """
        rules = [each for each in self.rules.rules if each.score != rule.score]
        among = self.rules.among if self.rules.percentages else Rules(tuple(rules), self.rules.crop)
        place = next((i for i, each in enumerate(self.rules.rules) if each.score == rule.score), len(rules))
        if restricts(rule):
            rules.insert(place, rule)
        elif self.rules.crop and rule.score == "crop_loss":  # without a rule, the default limit would return
            rules.insert(place, replace(rule, max=1.0))
        return replace(self, rules=Rules(tuple(rules), self.rules.crop, among), recorded=None)


def restricts(rule: Rule) -> bool:
    """Whether a rule can change what becomes of a clip that has a value."""
    sides = (rule.min, rule.max, rule.drop_lowest, rule.drop_highest, rule.labels, rule.not_labels, rule.fraction)
    if rule.score in (COPIES, OVERLAYS) or rule.videos:
        return True
    if rule.balance and (rule.balance.budget or rule.balance.per_source or rule.balance.by):
        return True
    lists = (rule.keep, rule.drop, rule.reset, rule.matches, rule.not_matches)
    return any(side is not None for side in sides) or any(lists)


def write_rules(rules: Rules) -> str:
    """Rules as short JSON."""
    return json.dumps(rules.as_short_data(), separators=(",", ":"))


def read_rules(text: str, scores: Iterable[Score] = ()) -> Rules:
    """Rules from a link. Raises RulesError."""
    try:
        data = read_json(text)
    except ValueError as error:
        raise RulesError(f"the rules in the link are not JSON ({error})") from None
    return parse_rules(data, scores=scores)


def read_view(dataset: OpenDataset, query: Mapping[str, str]) -> View:
    """The view that a link asks for; without one, the first saved decision, `default` before others.

    Raises RulesError or DatasetError, in a sentence, for a link that asks for what is not there.
    """
    show = query.get("show", "")
    if query.get("rules"):
        return View(read_rules(query["rules"], dataset.snapshot.filterable), show=show)
    there = dataset.decisions()
    name = query.get("decision") or ("default" if "default" in there else there[0] if there else None)
    if name is None:
        return View(Rules(), show=show)
    return view_of(dataset, read_decision(dataset.dataset, name), show)


def view_of(dataset: OpenDataset, record: dict[str, Any], show: str) -> View:
    """The view of a saved decision."""
    return View(parse_rules(record, scores=dataset.snapshot.filterable), record, show)
