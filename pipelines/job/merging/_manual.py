"""Carry over what people did in the parts: edits, tags, corrections, sets, decisions and their manual choices.

Work goes on in the parts and in the merged dataset, so each value is merged three ways: it is taken if the parts have
changed it since the last merge and the merged dataset has not. `.carried.parquet` has what the parts said then, as
hashes, so that it holds nothing of a video that is removed later.
"""

import hashlib
import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import BY_HAND
from curation.dataset.segment import parquet_bytes
from curation.decisions.columns import WITHOUT_COLUMN, filterable
from curation.decisions.rules import RulesError
from pipelines.catalog import corrected_scores
from pipelines.catalog.cache import open_catalog
from pipelines.catalog.clips import Clips
from pipelines.catalog.corrected_rows import read_footage
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import names, read_decision
from pipelines.catalog.edits import FOOTAGE, Edits
from pipelines.catalog.sets import SET
from pipelines.job.merging._members import Member, reading, some_of
from pipelines.job.sources.removed import read_removed
from pipelines.job.spec import Spec

_CARRIED = ".carried.parquet"
_EDIT, _CHOICE, _RULES, _SET = "edit", "choice", "rules", "set"
_SAVED = "saved"  # the parts' rules as the merged dataset saved them: a number of videos has become a percentage


class _Key(NamedTuple):
    """`name`: of the field, decision or set. `of`: a clip's id; for `FOOTAGE`, after `_by_video`, a video's."""

    kind: str
    name: str
    of: str = ""

    def __str__(self) -> str:
        return {
            _EDIT: f"{self.name} of {'video' if self.name == FOOTAGE else 'clip'} {self.of}",
            _CHOICE: f"the choice of clip {self.of} in decision {self.name}",
            _RULES: f"the rules of decision {self.name}",
            _SET: f"the set {self.name}",
        }[self.kind]


_Values = dict[_Key, str]


class Carrier:
    """Reads the parts when it is made, so that a damaged file stops a merge before anything has changed."""

    def __init__(self, members: Sequence[Member], merged: Dataset, warnings: list[str]) -> None:
        self._members, self._merged, self._warnings = members, merged, warnings
        self._of_parts: list[_Values] = []
        self._sets: dict[str, list[pa.Table]] = defaultdict(list)
        self._theirs: _Values = {}
        self._taken_rules: list[_Key] = []
        for member in members:
            with reading(member):
                self._of_parts.append(_values_of_part(member))
                for name, table in _sets(member.dataset):
                    self._sets[name].append(table)

    def carry_over(self, spec: Spec) -> dict[str, Any]:
        """Write all but the job's own decision, whose rules are returned."""
        merged = self._merged
        removed = {clip_id for video in read_removed(merged.storage) for clip_id in video.clip_ids}
        sets = {name: _union(tables, removed) for name, tables in self._sets.items()}
        ours = _values(merged) | {_Key(_SET, name): _ids_of(table) for name, table in _sets(merged)}
        video_of = _videos(merged, [ours, *self._of_parts])
        ours = _by_video(ours, video_of)
        self._theirs = self._agreed(video_of, removed) | {_Key(_SET, name): _ids_of(sets[name]) for name in sets}
        changes = self._changes(ours, spec.decision.name)
        self._taken_rules = [key for key, value in changes.items() if key.kind == _RULES and value]
        for name in (key.name for key, value in changes.items() if key.kind == _SET and value is not None):
            merged.storage.write(f"sets/{name}.parquet", parquet_bytes(sets[name]))
        for member in self._members:
            corrected_scores.copy_scores(member.dataset, merged, video_of.keys())
        Edits(merged).commit("merge", lambda: dict(_journal_values(changes, ours)))
        return self._decide(spec, ours, changes)

    def remember(self) -> None:
        """After the last decision is saved."""
        ours = _values(self._merged)
        saved = {key._replace(kind=_SAVED): ours[key] for key in self._taken_rules if key in ours}
        pairs = [(_hash(tuple(key)), _hash(value)) for key, value in sorted((self._theirs | saved).items())]
        columns = {name: pa.array([pair[k] for pair in pairs], pa.binary()) for k, name in enumerate(("key", "value"))}
        self._merged.storage.write(_CARRIED, parquet_bytes(pa.table(columns)))

    def _agreed(self, video_of: Mapping[str, str], removed: set[str]) -> _Values:
        """What the parts say about the merged dataset's clips. Where they differ, the first one counts."""
        agreed: _Values = {}
        differing, unplaced = set[_Key](), set[str]()
        for values in self._of_parts:
            placed = {key: value for key, value in values.items() if not key.of or key.of in video_of}
            unplaced.update(key.of for key in values.keys() - placed.keys() if key.of not in removed)
            for key, value in _by_video(placed, video_of).items():
                if agreed.setdefault(key, value) != value:
                    differing.add(key)
        if differing:
            self._warnings.append(f"the parts differ, and the first one counts, in {some_of(sorted(differing))}")
        if unplaced:
            said = f"edits or manual choices of clips that {self._merged} does not have stay in their parts"
            self._warnings.append(f"{said}: {some_of(sorted(unplaced))}")
        return agreed

    def _changes(self, ours: _Values, decision: str) -> dict[_Key, str | None]:
        try:
            table = self._merged.read_table(_CARRIED)
            before = dict(zip(table["key"].to_pylist(), table["value"].to_pylist(), strict=True))
        except FileNotFoundError:
            before = {}
        changes: dict[_Key, str | None] = {}
        conflicts = []
        for key in sorted(ours.keys() | self._theirs.keys()):
            own, theirs, was = ours.get(key), self._theirs.get(key), before.get(_hash(tuple(key)), _hash(None))
            if key.kind in (_CHOICE, _RULES) and _Key(_RULES, key.name) not in ours:  # the decision is made anew
                was = _hash(None)
            if key.kind == _RULES and theirs and before.get(_hash((_SAVED, *key[1:]))) == _hash(own):
                changes[key] = theirs  # nobody has changed them here, so they are resolved for today's videos
                continue
            if own == theirs or _hash(theirs) == was:
                continue
            if _hash(own) == was:
                changes[key] = theirs
            elif key != _Key(_RULES, decision) or was != _hash(None):  # else an interrupted first merge saved them
                conflicts.append(key)
        if conflicts:
            self._warnings.append(f"changed in a part and in {self._merged}, which keeps its own: {some_of(conflicts)}")
        return changes

    def _decide(self, spec: Spec, ours: _Values, changes: Mapping[_Key, str | None]) -> dict[str, Any]:
        choices: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
        for key, value in changes.items():
            if key.kind == _CHOICE:
                choices[key.name][value or "reset"].append(key.of)

        def rules_of(name: str) -> dict[str, Any]:
            text = changes.get(_Key(_RULES, name)) or ours.get(_Key(_RULES, name))
            rules: dict[str, Any] = json.loads(text) if text else dict(spec.decision.rules)
            return rules | {BY_HAND.name: dict(choices[name])} if name in choices else rules

        clips = Clips(open_catalog(self._merged))
        for name in sorted({key.name for key in self._theirs if key.kind == _RULES} - {spec.decision.name}):
            try:
                clips.decide(rules_of(name), name)
            except RulesError as error:
                self._warnings.append(f"decision {name} is not carried over: {error}")
        return rules_of(spec.decision.name)


def _values(dataset: Dataset) -> _Values:
    """Its edits and decisions."""
    found = {_Key(_EDIT, *key): value for key, value in Edits(dataset).refresh().current().items()}
    for name in names(dataset):
        record = read_decision(dataset, name)
        rules = {score: entry["rule"] for score, entry in record["rules"].items()}
        chosen = rules.pop(BY_HAND.name, {})
        found |= {_Key(_CHOICE, name, each): choice for choice in ("keep", "drop") for each in chosen.get(choice, ())}
        found[_Key(_RULES, name)] = json.dumps(rules | {"crop": record.get("crop", "off")})
    return found


def _values_of_part(member: Member) -> _Values:
    """A partition has left out the rules of its spec that it had no clips or no column for, or that count videos."""
    values, asked = _values(member.dataset), member.spec.decision
    key = _Key(_RULES, asked.name)
    if member.spec.input.partition is None or key not in values:
        return values
    saved = json.loads(values.pop(key))
    if read_decision(member.dataset, asked.name)["clips"]["candidates"]:
        known = {each.name for each in filterable(member.dataset.clip_schema())} | WITHOUT_COLUMN.keys()
        if lacking := {name for name, rule in asked.rules.items() if name not in known or "videos" in rule}:
            saved = {name: rule for name, rule in asked.rules.items() if name in {*saved, *lacking}} | saved
        values[key] = json.dumps(saved)
    return values


def _sets(dataset: Dataset) -> Iterator[tuple[str, pa.Table]]:
    for name in (name for name in dataset.storage.list("sets") if name.endswith(".parquet")):
        yield name.removesuffix(".parquet"), dataset.read_table(f"sets/{name}", SET.names).cast(SET)


def _union(tables: Sequence[pa.Table], removed: set[str]) -> pa.Table:
    """The most similar clips first, as in every set."""
    rows = pa.concat_tables(tables).group_by("clip_id").aggregate([("likeness", "max")])
    rows = pa.table([rows["clip_id"], rows["likeness_max"]], SET)
    rows = rows.filter(pc.invert(pc.is_in(rows["clip_id"], pa.array(removed, pa.string()))))
    return rows.sort_by([("likeness", "descending"), ("clip_id", "ascending")])


def _ids_of(clips: pa.Table) -> str:
    return " ".join(clips["clip_id"].sort().to_pylist())


def _videos(merged: Dataset, every: Iterable[_Values]) -> dict[str, str]:
    """The `source_id` of each clip that these values name, if the merged dataset has it or what it was split from."""
    stored = {}
    for values in every:
        for key, value in values.items():
            if key[:2] == (_EDIT, FOOTAGE) and (footage := read_footage(value)):
                stored[key.of] = next(iter(footage.clips))
            elif key.of:
                stored.setdefault(key.of, key.of)
    wanted, found = pa.array(set(stored.values()), pa.string()), dict[str, str]()
    for name in merged.part_files("clips") if stored else ():
        clips = merged.clip_part(name, ["clip_id", "source_id"])
        found.update(zip(*clips.filter(pc.is_in(clips["clip_id"], wanted)).to_pydict().values(), strict=True))
    return {clip_id: found[origin] for clip_id, origin in stored.items() if origin in found}


def _by_video(values: _Values, video_of: Mapping[str, str]) -> _Values:
    """With the trims, splits and joins of a video as one value: those of two datasets together could overlap."""
    found: _Values = {}
    footages: dict[str, dict[str, str]] = defaultdict(dict)
    for key, value in values.items():
        if key[:2] != (_EDIT, FOOTAGE):
            found[key] = value
        elif key.of in video_of:
            footages[video_of[key.of]][key.of] = value
    return found | {_Key(_EDIT, FOOTAGE, video): json.dumps(each, sort_keys=True) for video, each in footages.items()}


def _journal_values(changes: Mapping[_Key, str | None], ours: _Values) -> Iterator[tuple[tuple[str, str], str | None]]:
    for key, value in changes.items():
        if key[:2] == (_EDIT, FOOTAGE):
            footages = dict.fromkeys(json.loads(ours.get(key, "{}"))) | json.loads(value or "{}")
            yield from (((FOOTAGE, clip_id), footage) for clip_id, footage in footages.items())
        elif key.kind == _EDIT:
            yield (key.name, key.of), value


def _hash(value: object) -> bytes:
    return hashlib.blake2b(json.dumps(value).encode(), digest_size=16).digest()
