"""Why a clip is dropped and why a video gave no clip, in plain words. Stored reasons (`graphics above`) are for rules
and scripts; pages and summaries show these.

Each score declares its own `Words`. `known` are a dataset's scores, for the words of those that are not built in.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from curation.dataset.schema import Score
from curation.fetch.member import file_name
from curation.rules.columns import BUILT_IN
from curation.rules.repairs import OVERLAYS
from curation.rules.sampling_rules import BALANCE
from curation.scoring.column import Words
from curation.url_secrets import without_secrets

_WITHOUT_SCORE = {
    "copies worse": "copy of a better clip",
    "validation_split duplicate": "duplicate of a training clip",
    "balance per_source": "over the limit per source",
    "balance by": "over its value's part of the balance",
    "balance budget": "over the budget",
    "pruned": "video file pruned",
    f"{OVERLAYS} label": "overlay masks",
}
_SIDES = {"below": "low", "above": "high", "label": "excluded"}  # the field of `Words` for each end of a reason


def _declared(name: str, known: Sequence[Score]) -> Words:
    score = BUILT_IN.get(name) or next((each for each in known if each.name == name), None)
    return score.words if score else Words()


def filter_words(name: str, known: Sequence[Score] = ()) -> str:
    """What a filter looks at: `true_fps` is "true frame rate"."""
    return _declared(name, known).title or name.replace("_", " ")


def reason_words(reason: str, known: Sequence[Score] = ()) -> str:
    """A stored reason for a person: `sharpness below` is "blurry". No two reasons read the same."""
    if reason in _WITHOUT_SCORE:
        return _WITHOUT_SCORE[reason]
    if reason.startswith("gate:"):
        return f"stopped by the gate on {filter_words(reason.removeprefix('gate:'), known)}"
    name, _, side = reason.rpartition(" ")
    if side in _SIDES and (declared := getattr(_declared(name, known), _SIDES[side])):
        return declared if _first_to_say(declared, known) == reason else f"{declared} ({name})"
    title = filter_words(name, known)
    by_side = {
        "below": f"{title} too low",
        "above": f"{title} too high",
        "label": f"excluded by {title}",
        "unscored": f"{title} not scored",
    }
    return by_side.get(side, reason)


def _first_to_say(words: str, known: Sequence[Score]) -> str:
    """Return the first reason for which a score declares these words."""
    scores = (*BUILT_IN.values(), *known)
    return next(
        f"{each.name} {side}" for each in scores for side, key in _SIDES.items() if getattr(each.words, key) == words
    )


def filter_name(reasons: Sequence[str], known: Sequence[Score] = ()) -> str:
    """The name of the filter with these stored reasons: the words of its one reason, or else words of its own."""
    score = reasons[0].rpartition(" ")[0]
    if score == BALANCE:
        return "left out for balance"
    return reason_words(reasons[0], known) if len(reasons) == 1 else f"{filter_words(score, known)} out of range"


def reasons_words(reasons: Iterable[str], known: Sequence[Score] = ()) -> str:
    """All reasons of one clip. The crop comes last: a title card also fails that, and says more."""
    ordered = sorted(reasons, key=lambda reason: reason.startswith("crop_loss "))
    missing = [reason for reason in ordered if reason.endswith(" unscored")]
    if len(missing) > 1:
        ordered = [*(reason for reason in ordered if reason not in missing), f"{len(missing)} scores missing"]
    return ", ".join(reason_words(reason, known) for reason in ordered)


def menu_words(reasons: Sequence[str], known: Sequence[Score] = ()) -> dict[str, str]:
    """`reason_words` of each."""
    return {reason: reason_words(reason, known) for reason in reasons}


def no_clip_words(source: Mapping[str, Any]) -> str:
    """Why a video gave no clip, from its row of `sources/`."""
    if source["duplicate_of"]:
        return f"same content as {file_name(source['duplicate_of'])}"
    said: str = source["message"] or source["reason"] or "no usable footage"
    return without_secrets(said).removeprefix(f"{without_secrets(source['source_uri'])}: ")
