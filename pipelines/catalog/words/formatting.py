"""Numbers, rules and manual choices as text, the same in messages and on pages."""

import math
from collections.abc import Callable, Iterable
from statistics import fmean
from typing import Any, TypeGuard

from curation.dataset.schema import BY_HAND
from curation.lists.numbers import is_large_integer

_OVER_FRAMES: dict[str, Callable[[list[float]], float]] = {"low": min, "high": max, "mean": fmean}


def _is_number(number: float | None) -> TypeGuard[float]:
    """Whether there is a number to show: NaN and infinity say no more than null."""
    return number is not None and math.isfinite(number)


def some_of(names: Iterable[object], separator: str = ", ", *, most: int = 8) -> str:
    """Name the first few, and count the rest."""
    listed = list(map(str, names))
    more = f" and {len(listed) - most} more" if len(listed) > most else ""
    return separator.join(listed[:most]) + more


def clock(seconds: float | None) -> str:
    """A duration for a person: 9.6 s, 4 min 03 s, 12 h 05 min, 1 204 h."""
    if not _is_number(seconds):
        return "–"
    if round(seconds, 1) < 60:
        return f"{seconds:z.1f} s"
    minutes, rest = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes} min {rest:02d} s"
    hours, minutes = divmod(round(seconds / 60), 60)
    return f"{hours} h {minutes:02d} min" if hours < 100 else f"{count(round(seconds / 3600))} h"


def count(number: float | None) -> str:
    """A whole number with thin spaces between thousands."""
    return f"{number:z,.0f}".replace(",", "\u202f") if _is_number(number) else "–"


def size(number_bytes: int) -> str:
    """A file size for a person: 940 B, 20.5 kB, 1.2 GB."""
    shown, unit = float(number_bytes), "B"
    for larger in ("kB", "MB", "GB", "TB", "PB"):
        if round(shown, 1) < 1000:
            break
        shown, unit = shown / 1000, larger
    return f"{shown:.1f} {unit}" if unit != "B" else f"{number_bytes} B"


def percent(share: float | None) -> str:
    """A share for a person; what is not nothing is never shown as 0 %, nor what is not all as 100 %."""
    if not _is_number(share):
        return "–"
    if 0 < share < 0.001:
        return "< 0.1 %"
    if 0.999 < share < 1:
        return "> 99.9 %"
    return f"{100 * share:z.1f} %" if share < 0.0995 or (share > 0.9 and share < 1) else f"{100 * share:.0f} %"


def value(number: float | None) -> str:
    """A score with three significant digits. A 64-bit id has all its digits, so that it can be copied."""
    if is_large_integer(number):
        return str(number)
    if not _is_number(number):
        return "–"
    return f"{number:z.3g}" if abs(number) < 999.5 else count(number)  # which .3g would write as 1e+03


def score(found: float | str | list[float | None] | None, column: str = "") -> str:
    """A clip's score: its label or number. See `over_frames` for one with a value per frame."""
    if isinstance(found, bool):
        return str(found).lower()
    if isinstance(found, list):
        found = over_frames(found, column)
    return found if isinstance(found, str) else value(found)


def over_frames(values: list[float | None], column: str) -> float | None:
    """Return the value that a column such as `niqe|mean` compares, by default the highest. Each frame needs one."""
    numbers = list(filter(_is_number, values))
    if not values or len(numbers) < len(values):
        return None
    return _OVER_FRAMES[column.partition("|")[2] or "high"](numbers)


def drop_words(rule: dict[str, Any]) -> str:
    """Return which values a rule drops, such as 'above 0.07'. After a flaw's name, 'at most 0.07' would mislead."""
    bounds = [f"{side} {value(rule[key])}" for key, side in (("min", "below"), ("max", "above")) if key in rule]
    is_plain = set(rule) <= {"min", "max", "frames", "on_error"} and rule.get("frames", "any") == "any"
    return " or ".join(bounds) if bounds and is_plain else f"(the rule is: {rule_words(rule)})"


def rule_words(rule: dict[str, Any], ranked: int | None = None) -> str:
    """A rule as a person says it: 'drop lowest 25%', 'at most 0.07 in every frame'.

    `ranked`: the number of clips that its percentages are of, unless these are all clips.
    """
    of = "" if ranked is None else f" of {clip_count(ranked)}"
    where = {"any": "", "all": " in at least one frame", "mean": " on average over frames"}[rule.get("frames", "any")]
    parts = []
    if "min" in rule:
        parts.append(f"at least {value(rule['min'])}")
    if "max" in rule:
        parts.append(f"at most {value(rule['max'])}")
    if "drop_lowest" in rule:
        parts.append(f"drop the lowest {rule['drop_lowest'].replace('%', ' %')}{of}")
    if "drop_highest" in rule:
        parts.append(f"drop the highest {rule['drop_highest'].replace('%', ' %')}{of}")
    if "in" in rule:
        parts.append("only " + ", ".join(rule["in"]))
    if "not_in" in rule:
        parts.append("not " + ", ".join(rule["not_in"]))
    if "matches" in rule:
        parts.append("matches " + " or ".join(rule["matches"]))
    if "not_matches" in rule:
        parts.append("does not match " + " or ".join(rule["not_matches"]))
    words = {"budget": "budget {}", "per_source": "at most {} per source", "content": "content balanced"}
    words |= {"clusters": "{} clusters", "best": "best by {}", "fraction": "{} of the videos", "videos": "{} videos"}
    words |= {"mask": "mask at most {} of the image", "by": "balanced by {}", "duplicates": "{} duplicates"}
    words |= {"split_by": "by {}"}
    parts += [text.format(rule[key]) for key, text in words.items() if key in rule]
    parts += [f"{label} {part}" for label, part in rule.get("fractions", {}).items()]
    if rule.get("keep") == "best":
        parts.append("keep the best")
    elif "keep" in rule:
        parts.append(f"{clip_count(len(rule['keep']))} kept")
    if "drop" in rule:
        parts.append(f"{clip_count(len(rule['drop']))} dropped")
    return (", ".join(parts) or "no bound") + where


def counted(number: int, noun: str) -> str:
    """'1 video', '2 videos'."""
    return f"{count(number)} {noun}{'s' if number != 1 else ''}"


def clip_count(number: int) -> str:
    """'1 clip', '2 clips'."""
    return counted(number, "clip")


def by_hand_words(decision: dict[str, Any]) -> str:
    """What a decision does by hand: '3 clips kept by hand, 1 clip dropped by hand'; nothing, if it does nothing so."""
    clips = decision["rules"].get(BY_HAND.name, {}).get("clips", {})
    told = {"kept": "kept by hand", "dropped_alone": "dropped by hand", "missing": "chosen but not in the dataset"}
    return ", ".join(f"{clip_count(clips[key])} {words}" for key, words in told.items() if clips.get(key))


def repair_words(decision: dict[str, Any]) -> str:
    """What `crop: auto` does to the kept clips; nothing for a decision without it."""
    if not (done := decision.get("repaired")):
        return ""
    lost = f" by {clock(decision['trimmed_s'])} in all" if "trimmed_s" in decision else ""
    trimmed = f"{clip_count(done['trimmed'])} trimmed{lost}, " if done.get("trimmed") else ""
    masked = f"{clip_count(done['masked'])} masked, " if "masked" in done else ""
    retimed = f"{clip_count(done['retimed'])} with repeated frames removed"
    return f"{clip_count(done['cropped'])} cropped, {trimmed}{masked}{retimed}"
