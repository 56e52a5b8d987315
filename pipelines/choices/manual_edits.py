"""Manual changes to clips: captions, transcripts, tags, keeping and dropping. Pages, commands and Python share them."""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from curation.rules.choices import choices_of, with_changes
from curation.rules.rules import DECISION_NAME, Rules, parse_rules
from curation.scorers.captions.kinds import EDITED, clip_caption
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import (
    bounds_of,
    names,
    outdated,
    read_decision,
    saved_name,
    write_decision,
)
from pipelines.catalog.decisions.tiers import later_stages
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.rows.journal import (
    CAPTION,
    FOLLOWED,
    TAG,
    TRANSCRIPT,
    Change,
    Edits,
    Values,
    conflict_warnings,
)
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.transaction import transaction
from pipelines.catalog.words.formatting import clip_count
from pipelines.choices import corrections
from pipelines.choices.clip_changes import changing
from pipelines.choices.footage.layouts import count_pruned
from pipelines.choices.footage.record import restate
from pipelines.choices.footage.rule import DECISION

_LONGEST_CAPTION = 20_000
_MOST_CHOICES = 20_000  # they are listed in the decision's YAML, which is parsed whenever the decision is used

Originals = Mapping[str, str | None]
"""By clip id, the caption or transcript that a clip has without an edit."""


class Conflict(DatasetError):
    """Somebody else changed a caption or transcript since it was shown. `caption` is theirs."""

    def __init__(self, caption: str, field: str = CAPTION) -> None:
        super().__init__(f"this {field} was changed elsewhere; save again to replace that version")
        self.caption = caption


def original(row: Mapping[str, Any]) -> str | None:
    """The caption of a clip's row, without any edit."""
    return clip_caption({**row, EDITED: None})


def _stored(field: str, text: str | None, unedited: str | None) -> str | None:
    """What is stored for a text: nothing if it is the same as without the edit, or an empty caption."""
    if text is None:
        return None
    if not isinstance(text, str) or len(text) > _LONGEST_CAPTION or re.search("[\ud800-\udfff]", text):
        raise DatasetError(f"a {field} is Unicode text of at most {_LONGEST_CAPTION} characters, got {text!r:.60}")
    text = text.strip()
    return None if text == (unedited or "").strip() or (field == CAPTION and not text) else text


def _current(edits: Edits, field: str, clip_id: str, unedited: str | None) -> str:
    edited = edits.value(field, clip_id)
    return (unedited or "") if edited is None else edited


def set_texts(
    edits: Edits, field: str, texts: Mapping[str, str | None], originals: Originals, seen: str | None = None
) -> Change | None:
    """`set_captions` for `CAPTION` or `TRANSCRIPT`. An empty transcript says that nobody speaks."""

    def values() -> Values:
        for clip_id, text in texts.items() if seen is not None else ():
            if (now := _current(edits, field, clip_id, originals[clip_id])) not in (seen, text):
                raise Conflict(now, field)
        return {(field, clip_id): _stored(field, text, originals[clip_id]) for clip_id, text in texts.items()}

    is_edit = any(text or (field == TRANSCRIPT and text is not None) for text in texts.values())
    return edits.commit(f"{'edit' if is_edit else 'restore'} {field}", values)


class Replacement(NamedTuple):
    """Search and replace. With `regex`, `old` is a Python regular expression and `new` may name its groups."""

    old: str
    new: str
    regex: bool = False
    ignore_case: bool = False
    field: str = CAPTION

    def preview(self, edits: Edits, originals: Originals) -> dict[str, tuple[str, str]]:
        """Before and after, by clip id, of the texts that it changes. Raises DatasetError."""
        if not self.old:
            raise DatasetError("say which text to replace")
        found = {}
        try:
            pattern = re.compile(self.old if self.regex else re.escape(self.old), re.IGNORECASE * self.ignore_case)
            new = self.new if self.regex else self.new.replace("\\", r"\\")
            for clip_id, unedited in originals.items():
                before = _current(edits, self.field, clip_id, unedited)
                if before and (after := pattern.sub(new, before).strip()) != before.strip():
                    if not after and self.field == CAPTION:
                        raise DatasetError(f"this would leave clip {clip_id} without a caption; nothing was changed")
                    found[clip_id] = before, after
        except (re.error, IndexError, OverflowError) as error:
            raise DatasetError(f"cannot replace {self.old!r} by {self.new!r}: {error}") from None
        return found

    def apply(self, edits: Edits, originals: Originals) -> Change | None:
        def values() -> Values:
            changed = self.preview(edits, originals)
            texts = {key: after for key, (_, after) in changed.items()}
            return {(self.field, key): _stored(self.field, text, originals[key]) for key, text in texts.items()}

        return edits.commit(f"replace {self.old!r} by {self.new!r}", values)


def tag_field(tag: str) -> str:
    """Return a tag's field in the journal. Raises DatasetError."""
    if not re.fullmatch(DECISION_NAME, tag):  # rules name tags as they name sets
        raise DatasetError(f"{tag!r} cannot name a tag: use A-Z, a-z, 0-9, and - _ . after the first letter")
    return TAG + tag


def set_tag(edits: Edits, clip_ids: Sequence[str], tag: str, on: bool = True) -> Change | None:
    """Add a tag to clips, or remove it."""
    field = tag_field(tag)
    values = {(field, clip_id): "" if on else None for clip_id in clip_ids}
    return edits.commit(f"{'tag' if on else 'untag'} {tag}", lambda: values)


def undo(edits: Edits, number: int | None = None) -> str:
    """Take back a change, by default the last one that still has an effect. Returns what was done, in words."""
    with changing(edits.dataset):
        return _undo(edits, number)


def _undo(edits: Edits, number: int | None) -> str:
    changes = {each.number: each for each in edits.refresh().changes}
    if number is None:
        undone = {each.undoes for each in changes.values()}
        undone |= {key for key, each in changes.items() if each.action == FOLLOWED}
        open_ = (key for key in reversed(changes) if changes[key].undoes is None and key not in undone)
        number = next((key for key in open_ if edits.inverse(key)), None)
        if number is None:
            raise DatasetError("there is no change to undo")
    if number not in changes:
        raise DatasetError(f"there is no change {number}; `clipmill edit history` lists them")
    change = changes[number]
    if change.action == FOLLOWED:
        raise DatasetError(f"change {number} was made by a job and cannot be undone; edit its clips instead")
    if change.is_correction or change.is_for_videos:
        made = corrections.undo(open_catalog(edits.dataset), number)
    else:
        made = edits.commit(f"undo {number}", lambda: edits.inverse(change.number), number)
    since = max(0, change.clips - (made.clips if made else 0))
    left = f"; left alone, because changed again since: {since}" * bool(since)
    warnings = conflict_warnings(made.conflicts if made else ())
    return "; ".join([f"undone: {change.action} ({clip_count(change.clips - since)}){left}", *warnings])


def choice_words(choices: Mapping[str, str]) -> str:
    """Such as "kept 2 clips, dropped 1 clip"."""
    words = {"keep": "kept {}", "drop": "dropped {}", "": "left {} to the rules"}
    counts = Counter(choices.values())
    return ", ".join(text.format(clip_count(counts[key])) for key, text in words.items() if counts[key]) or "no clips"


def with_manual(rules: Rules, choices: Mapping[str, str]) -> tuple[Rules, dict[str, str]]:
    """Rules with clips to `keep`, `drop` or leave to the rules (""), and what the choices for these clips were."""
    before, changed = choices_of(rules), with_changes(rules, choices)
    had, has = (sum(map(bool, each.values())) for each in (before, choices_of(changed)))
    if has > max(_MOST_CHOICES, had):
        raise DatasetError(
            f"a decision holds up to {_MOST_CHOICES} manual choices, not {has}: use a filter, or tag "
            "the clips and add the rule `found: {not_in: [TAG]}`"
        )
    return changed, {key: before.get(key, "") for key in choices}


class Chosen(NamedTuple):
    """The decision as saved, the clips' earlier choices, and a warning if more than these clips changed."""

    decision: dict[str, Any]
    before: dict[str, str]
    warning: str


def choose(dataset: Dataset, scores: Snapshot, name: str, choices: Mapping[str, str]) -> Chosen:
    """Save manual choices into a decision, beside those that it has. A dataset's first decision is created.

    Its `later_stages` follow a drop, and its withdrawal.
    """
    with transaction(dataset):
        name = saved_name(dataset, name) or name
        rules, warning = Rules(), ""
        if names(dataset):
            record = read_decision(dataset, name)
            rules = parse_rules(record, scores=scores.filterable)
            if outdated(scores, bounds_of(scores, record), record):
                warning = f"the dataset has changed since {name} was saved; its rules now apply to the current clips"
        rules, before = with_manual(rules, choices)
        decision = write_decision(dataset, scores, rules, name)
        restate(dataset, DECISION + name, choices.keys())
        drops = {key: "" for key in choices if before[key] == "drop"}
        drops |= {key: choice for key, choice in choices.items() if choice == "drop"}
        for later in later_stages(dataset, name) if drops else ():
            warning = "; ".join(filter(None, [warning, choose(dataset, scores, later, drops).warning]))
        kept = [clip_id for clip_id, choice in choices.items() if choice == "keep"]
        if kept and (pruned := count_pruned(open_catalog(dataset).edits.refresh(), kept)):
            lost = f"`clipmill prune` has deleted the video of {pruned} of these clips, so exports leave it out"
            warning = "; ".join(filter(None, [warning, lost]))
        return Chosen(decision, before, warning)
