"""Carry over the rules of the parts' decisions.

Work goes on in the parts and in the merged dataset, so a decision's rules are taken if the parts have changed them
since the last merge and the merged dataset has not.
"""

import json
import warnings
from collections.abc import Mapping, Sequence
from typing import Any

from curation.dataset.schema import BY_HAND
from curation.decisions import presets
from curation.decisions.columns import WITHOUT_COLUMN, filterable
from curation.decisions.rules import RulesError
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import names, read_decision, write_decision
from pipelines.catalog.decisions.given_rules import read_rules
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.queries.parted_scores import whole_scores
from pipelines.catalog.words.formatting import some_of
from pipelines.changes.merging._carried import Carried, digest, write_carried
from pipelines.changes.merging._members import Member, reading
from pipelines.job.saved_rules import filters_in
from pipelines.spec import Spec
from pipelines.spec.presets import version_in

_RULES = "rules"
_SAVED = "saved"  # the parts' rules as the merged dataset saved them: a number of videos has become a percentage


class PartRules:
    """Reads the parts when it is made, so that a damaged file stops a merge before anything has changed."""

    def __init__(self, members: Sequence[Member], merged: Dataset, warnings: list[str]) -> None:
        self._merged, self._warnings = merged, warnings
        self._theirs: dict[str, str] = {}
        self._taken: list[str] = []
        differing = set()
        for member in _earliest_partitions_first(members):
            with reading(member):
                for name, rules in _rules_of_part(member).items():
                    if self._theirs.setdefault(name, rules) != rules:
                        differing.add(name)
        if differing:
            warnings.append(f"the parts disagree, so the first part's version is used: {_named(sorted(differing))}")

    def carry_over(self, spec: Spec, choices: Mapping[str, Mapping[str, str | None]]) -> dict[str, Any]:
        """Save all decisions of the parts but the job's own, whose rules are returned.

        Args:
            choices: the manual choices of the decisions that the merged dataset does not have yet.
        """
        ours = _rules(self._merged)
        self._taken = self._changed(ours, spec.decision.name)

        def rules_of(name: str) -> dict[str, Any]:
            text = self._theirs[name] if name in self._taken else ours.get(name)
            rules: dict[str, Any] = json.loads(text) if text else dict(spec.decision.rules)
            if name in ours or not (chosen := choices.get(name)):
                return rules
            lists = {choice: [key for key in chosen if chosen[key] == choice] for choice in ("keep", "drop")}
            return rules | {BY_HAND.name: lists}

        catalog = open_catalog(self._merged)
        for name in sorted(self._theirs.keys() - {spec.decision.name}):
            try:
                with catalog.lock:
                    scores = whole_scores(catalog)
                    write_decision(
                        self._merged, scores, read_rules(rules_of(name), self._merged, scores, warnings.warn), name
                    )
            except RulesError as error:
                self._warnings.append(f"decision {name} is not carried over: {error}")
        return rules_of(spec.decision.name)

    def remember(self) -> None:
        """Note what the parts have said, after the last decision is saved."""
        ours = _rules(self._merged)
        saved = {(_SAVED, name): ours[name] for name in self._taken if name in ours}
        write_carried(self._merged, saved | {(_RULES, name): rules for name, rules in self._theirs.items()})

    def _changed(self, ours: Mapping[str, str], decision: str) -> list[str]:
        """Return the decisions that get the rules of the parts."""
        before, taken, conflicts = Carried(self._merged), [], []
        for name, theirs in sorted(self._theirs.items()):
            own, was = ours.get(name), before.digest_of(_RULES, name)
            # Rules that nobody has changed here are taken again, so that they are resolved for today's videos.
            if own is None or before.digest_of(_SAVED, name) == digest(own):
                taken.append(name)
            elif own == theirs or was == digest(theirs):
                continue
            elif was == digest(own):
                taken.append(name)
            elif name != decision or was is not None:  # else an interrupted first merge has saved them
                conflicts.append(name)
        if conflicts:
            self._warnings.append(
                f"changed both in a part and in {self._merged}, whose version is kept: {_named(conflicts)}"
            )
        return taken


def _earliest_partitions_first(members: Sequence[Member]) -> list[Member]:
    """A job whose partitions were started on both sides of an upgrade keeps the preset that it began with."""
    names = {member.spec.decision.preset for member in members}
    if len(names) > 1 or names == {"off"} or any(member.spec.input.partition is None for member in members):
        return list(members)
    (name,) = names
    versions = presets.versions(name)
    return sorted(members, key=lambda member: versions.index(dict(version_in(str(member), name, {}))))


def _named(decisions: Sequence[str]) -> str:
    return some_of(f"the rules of decision {name}" for name in decisions)


def _rules(dataset: Dataset) -> dict[str, str]:
    """Return the rules of each decision as JSON, without its manual choices."""
    return {name: json.dumps(filters_in(read_decision(dataset, name))) for name in names(dataset)}


def _rules_of_part(member: Member) -> dict[str, str]:
    """A partition has left out the rules of its spec that it had no clips or no column for, or that count videos."""
    found, asked = _rules(member.dataset), member.spec.decision
    if member.spec.input.partition is None or asked.name not in found:
        return found
    saved = json.loads(found.pop(asked.name))
    if read_decision(member.dataset, asked.name)["clips"]["candidates"]:
        known = {each.name for each in filterable(member.dataset.clip_schema())} | WITHOUT_COLUMN.keys()
        if lacking := {name for name, rule in asked.rules.items() if name not in known or "videos" in rule}:
            saved = {name: rule for name, rule in asked.rules.items() if name in {*saved, *lacking}} | saved
        found[asked.name] = json.dumps(saved)
    return found
