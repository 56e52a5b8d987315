"""What is wrong with a caption, seen from its text alone: what vision-language models do that no trainer wants.

    refusal     the model says that it cannot or will not
    cut_off     the text ends where the model was stopped, in the middle
    repeats     the same words again and again
    too_short   one or two words, as small models answer: "Person."
    preamble    it speaks of the video before it speaks of what is in it

`caption_flaw` of a clip is the worst of its captions', in this order, or `none`.
"""

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

NONE = "none"
FLAWS = ("refusal", "cut_off", "repeats", "too_short", "preamble")
LABELS = (NONE, *FLAWS)
NAME = "caption_text"
"""Recorded as what found them."""

_REFUSAL = re.compile(
    r"^\W*((i'?m|i am) (very )?sorry|sorry\b|unfortunately,? i|(i|we) (can'?t|can ?not|could not|couldn'?t|won'?t)\b"
    r"|(i'?m|i am) (unable|not able)|as an ai\b)",
    re.IGNORECASE,
)
_PREAMBLE = re.compile(
    r"^\W*((sure|certainly|of course|okay)\b|here('s| is| are)\b|(short |long )?(caption|description)\s*:"
    r"|in (the|this|these) (\w+ ){0,2}?(video|clip|footage|image|picture|photo|scene|frame)s?( clip)?,"
    r"|(in )?(the|this|these) (\w+ ){0,2}?(video|clip|footage|image|picture|photo|photograph|frame|scene|sequence)s?"
    r"( clip| sequence)?,?( \w+)? "
    r"(shows?|showing|depicts?|features?|captures?|displays?|presents?|portrays?|illustrates?|opens|begins|starts|is of"
    r"|we see|you see|there (is|are))\b)",
    re.IGNORECASE,
)
_WORDS = 3  # of the shortest sentence that says what somebody does
_ROW = 5  # words in a row that no good caption holds three times


@dataclass(frozen=True)
class Written:
    """A caption by a model that can say more of it than the text.

    Attributes:
        cut_off: the model was stopped before it was done.
        date: when it was written (UTC, ISO 8601): behind one name a server may have another model tomorrow.
    """

    text: str
    cut_off: bool
    date: str


def flaw(text: str, *, cut_off: bool = False) -> str | None:
    """One of `FLAWS`, the worst that this caption has; None for a good one."""
    text = text.replace("’", "'")
    if _REFUSAL.search(text):
        return "refusal"
    if cut_off:
        return "cut_off"
    words = re.findall(r"[\w'-]+", text.lower())
    if _repeats(words):
        return "repeats"
    if len(words) < _WORDS and text.isascii():  # Chinese and Japanese have no spaces between words
        return "too_short"
    return "preamble" if _PREAMBLE.search(text) else None


def worst(flaws: Iterable[str | None]) -> str:
    """What `caption_flaw` says of a clip with these flaws of its captions."""
    found = set(flaws)
    return next((each for each in FLAWS if each in found), NONE)


def _repeats(words: list[str]) -> bool:
    """A word four times running, or a row of words three times in all."""
    if any(len(set(words[at : at + 4])) == 1 for at in range(len(words) - 3)):
        return True
    rows = Counter(zip(*(words[at:] for at in range(_ROW)), strict=False))
    return max(rows.values(), default=0) >= 3
