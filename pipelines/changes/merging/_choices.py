"""Give a merged dataset what people have decided in its parts.

Each video's record keeps the parts' choices apart from the merged dataset's own (`pipelines.choices.footage.rule`), so
a merge only has to replace the former, and let the clips follow.
"""

import json
import warnings
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from curation.dataset.schema import BY_HAND
from curation.rules import presets
from curation.rules.columns import WITHOUT_COLUMN, filterable
from curation.rules.rules import RulesError
from curation.rules.sampling_rules import SPLIT
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import names, read_decision, write_decision
from pipelines.catalog.decisions.given_rules import read_rules
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.rows import corrected_scores
from pipelines.catalog.rows.journal import TAG, Edits, conflict_warnings
from pipelines.catalog.rows.sets import change_set, stored_sets
from pipelines.catalog.tables.unfinished import HELD, MERGE
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.words.formatting import some_of
from pipelines.changes.merging._carried import Carried, digest, write_carried
from pipelines.changes.merging._members import Member, reading
from pipelines.changes.merging._sources import MergedSources
from pipelines.changes.merging.migrations import migrate_choices
from pipelines.choices.by_clip import Fields, videos_with_choices, with_prefix
from pipelines.choices.clip_changes import Following, changing, hold
from pipelines.choices.footage.cuts import Layout
from pipelines.choices.footage.former_clips import remember_clips
from pipelines.choices.footage.layouts import joined_columns
from pipelines.choices.footage.record import read_records
from pipelines.choices.footage.rule import COLUMN, DECISION, DROP, SET, Conflict, PlacedClip, VideoChoices, without
from pipelines.choices.joined_columns import columns_joined_here, store_corrected_columns
from pipelines.choices.writes import write
from pipelines.job.job_rules import filters_in
from pipelines.spec import Spec
from pipelines.spec.presets import version_in


class _InPart(NamedTuple):
    """One video in one part."""

    chosen: VideoChoices
    layout: Layout


class PartChoices:
    """Reads the parts when it is made, so that a damaged file stops a merge before its tables have changed."""

    def __init__(self, members: Sequence[Member], merged: Dataset, sources: MergedSources, warnings: list[str]) -> None:
        self._members, self._merged, self._sources, self._warnings = members, merged, sources, warnings
        self._renamed, self._own_columns = sources.videos_by_former_id(), columns_joined_here(merged)
        self._sets: set[str] = set()
        self._parts: dict[str, list[_InPart]] = defaultdict(list)
        recorded, columns = [], set[str]()
        videos = videos_with_choices(merged) | read_records(merged).keys()
        for member in members:
            with reading(member):
                open_for_reading(member.dataset, settled=True)
                recorded.append(set(read_records(member.dataset)))
                videos |= videos_with_choices(member.dataset) | recorded[-1]
                columns.update(joined_columns(member.dataset.clip_schema()))
                self._sets.update(name for name, _ in stored_sets(member.dataset))
        if columns or joined_columns(merged.clip_schema()):  # the rows of all other videos bring their values along
            videos |= sources.videos_cut_differently()
        self._videos = {self._renamed.get(video, video) for video in videos}
        self._in_parts = sources.videos_in(None, self._videos)
        for number, member in enumerate(members):
            with reading(member):
                self._read(member, sources.videos_in(number, self._videos) | recorded[number])
        if both := sorted(columns & self._own_columns):
            warnings.append(f"joined both in a part and in {merged}, whose values are kept: {some_of(both)}")

    def _read(self, member: Member, videos: Collection[str]) -> None:
        following = Following(Edits(member.dataset), videos)
        following.take_in()
        for video, record in following.records.items():
            self._parts[self._renamed.get(video, video)].append(_InPart(record.chosen, following.layouts[video]))

    def hold(self) -> None:
        """Record the merged dataset's own choices, just before its tables are replaced."""
        merged = self._merged
        remember_clips(merged, self._sources.lost_ids())
        former_ids = {old for old, new in self._renamed.items() if new in self._videos}
        if videos := self._videos | former_ids | videos_with_choices(merged):
            theirs = {video: VideoChoices(parts=[each.chosen for each in its]) for video, its in self._parts.items()}
            hold(merged, videos, command=MERGE, prepare=lambda following: migrate_choices(merged, following, theirs))

    def follow(self) -> Fields:
        """Give the new clips their choices. Returns the manual choices that have changed, by decision."""
        merged = self._merged
        for name in self._sets.difference(name for name, _ in stored_sets(merged)):
            change_set(merged, name, {})  # a rule may name one that has no clip
        if not merged.storage.exists(HELD):
            return {}
        with changing(merged) as catalog:
            videos = self._in_parts | read_records(merged).keys()
            following = Following(catalog.edits, videos, self._renamed)
            following.take_in_held()
            conflicts = _Conflicts(set(), set(), set())
            for video in following.records:
                self._inherit(following, video, conflicts)
            clip_ids = {clip_id for record in following.records.values() for clip_id in record.clips}
            for member in self._members:
                corrected_scores.copy_scores(member.dataset, merged, clip_ids)
            write(catalog, following.writes("merge"))
        store_corrected_columns(merged)
        self._warnings += conflicts.warnings(merged, following.conflicts)
        return with_prefix(following.fields, DECISION)

    def release(self) -> None:
        """Let people use the dataset again, once its decisions have the choices."""
        self._merged.storage.remove(HELD)

    def _inherit(self, following: Following, video: str, conflicts: _Conflicts) -> None:
        chosen, parts = following.records[video].chosen, self._parts.get(video, [])
        before = VideoChoices(parts=chosen.parts)
        chosen.parts = [each.chosen for each in parts if each.chosen]
        after = VideoChoices(parts=chosen.parts)
        layout = following.recut(video, (each.layout for each in parts))
        for name in after.fields():
            if name.startswith(COLUMN) and name.removeprefix(COLUMN) not in self._own_columns:
                chosen.withdraw(name, after.chosen(name))  # as in the rows of `clips/`
            if not name.startswith((TAG, SET, COLUMN)):
                conflicts.find(name, layout.clips(), VideoChoices(chosen.choices), before, after)
            if name.startswith(DECISION):
                chosen.withdraw(name, without(after.chosen(name, DROP), before.chosen(name, DROP)))
        following.give(video, layout)


class _Conflicts(NamedTuple):
    """Where the parts differ, where the merged dataset keeps its own value, and where a part's new drop beats that."""

    between_parts: set[Conflict]
    kept: set[Conflict]
    dropped: set[Conflict]

    def find(
        self, name: str, clips: list[PlacedClip], own: VideoChoices, before: VideoChoices, after: VideoChoices
    ) -> None:
        for clip in clips:
            conflict, theirs = Conflict(name, clip.clip_id), after.value(name, clip)
            if not own.meeting(name, clip):
                if len({part.value(name, clip) for part in after.parts} - {None}) > 1:
                    self.between_parts.add(conflict)
            elif theirs not in (before.value(name, clip), own.value(name, clip)):
                (self.dropped if name.startswith(DECISION) and theirs == DROP else self.kept).add(conflict)

    def warnings(self, merged: Dataset, in_new_clips: Sequence[Conflict]) -> Iterator[str]:
        said = (
            "the parts disagree. A drop or a yes wins, otherwise the first part:",
            f"changed both in a part and in {merged}, whose version is kept:",
            f"dropped in a part, which wins over what {merged} had:",
        )
        yield from (f"{words} {some_of(sorted(found))}" for words, found in zip(said, self, strict=True) if found)
        yield from conflict_warnings([each for each in in_new_clips if not any(each in found for found in self)])


# ----------------------------------------------------------------------------------------------------------------------
# Carry over the rules of the parts' decisions.
#
# Work goes on in the parts and in the merged dataset, so a decision's rules are taken if the parts have changed them
# since the last merge and the merged dataset has not.

_RULES = "rules"
_SAVED = "saved"  # the parts' rules as the merged dataset saved them: a number of videos has become a percentage


class PartRules:
    """Reads the parts when it is made, so that a damaged file stops a merge before anything has changed."""

    def __init__(self, members: Sequence[Member], merged: Dataset, warnings: list[str]) -> None:
        self._merged, self._warnings = merged, warnings
        self._theirs: dict[str, str] = {}
        self._taken: list[str] = []
        differing = set()
        for of_part in _with_one_split(_earliest_partitions_first(members)):
            for name, rules in of_part.items():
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
                    scores = catalog.now()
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


def _with_one_split(members: Sequence[Member]) -> list[dict[str, str]]:
    """Return each part's rules. A part without a split gets another's, or that one's held-out videos would train."""
    parts, splits = [], []
    for member in members:
        with reading(member):
            parts.append(_rules_of_part(member))
        splits.append(json.loads(parts[-1].get(member.spec.decision.name, "{}")).get(SPLIT))
    shared = next(filter(None, splits), None)
    for rules, own in zip(parts, splits, strict=True):
        for name in rules if shared and not own else ():
            filters = json.loads(rules[name])
            rules[name] = json.dumps(filters | {SPLIT: filters.get(SPLIT, shared)})
    return parts


def _earliest_partitions_first(members: Sequence[Member]) -> list[Member]:
    """A job whose partitions were started on both sides of an upgrade keeps the preset that it began with."""
    if any(member.spec.input.partition is None for member in members):
        return list(members)
    names = {member.spec.decision.preset_name for member in members}
    if names == {presets.NONE, presets.DEFAULT}:
        return sorted(members, key=lambda member: member.spec.decision.preset_name != presets.NONE)
    if len(names) > 1:
        return list(members)
    (name,) = names
    return sorted(members, key=lambda member: version_in(str(member), name) == presets.read(name))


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
