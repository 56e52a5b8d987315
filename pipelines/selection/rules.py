"""A selection as the rules of a decision."""

import hashlib

import numpy as np

from curation.dataset.schema import FOUND
from curation.decisions.by_part import select_clips
from curation.decisions.choices import choices_of, with_changes
from curation.decisions.decide import judge, resolve
from curation.decisions.part_scores import PartScores
from curation.decisions.rules import Rule, Rules
from curation.decisions.sampling_rules import SPLIT
from pipelines.catalog.queries.snapshot import Snapshot
from pipelines.choices.sets import write_set
from pipelines.selection.steps import Selected


def rules_for(snapshot: Snapshot, selected: Selected) -> Rules:
    """Rules that keep exactly these clips: their own if those do, else one on a set of ids, which is written now."""
    scores, rules, wanted = snapshot.parts, selected.rules, selected.clips_in(snapshot).clips
    passing = judge(scores, resolve(scores, rules)).kept
    gated = select_clips(scores, _is_gated, step="finding gated clips")
    if wanted and passing.is_same(wanted - (gated - passing)):
        return rules
    ids, name = _sorted_ids(snapshot, selected), name_for(snapshot, selected)
    write_set(snapshot.dataset, name, ids, [1.0] * len(ids))
    others = [rule for rule in rules.rules if rule.score in ("crop_loss", SPLIT)]
    choices = choices_of(rules)
    kept = {clip_id: "keep" for clip_id in ids if choices.get(clip_id) == "keep"}
    return with_changes(Rules((Rule(FOUND.name, labels=(name,)), *others), rules.crop), kept)


def _is_gated(part: PartScores) -> np.ndarray:
    return np.asarray(part.gate_codes != 0)


def name_for(snapshot: Snapshot, selected: Selected) -> str:
    """A name that only this selection has."""
    text = repr((_sorted_ids(snapshot, selected), selected.rules.as_data()))
    return f"selection-{hashlib.sha256(text.encode()).hexdigest()[:12]}"


def _sorted_ids(snapshot: Snapshot, selected: Selected) -> list[str]:
    return sorted(snapshot.take(selected.clips_in(snapshot).clips.places(), ["clip_id"])["clip_id"].to_pylist())
