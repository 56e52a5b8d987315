"""Nouns and verbs that agree with a number, for messages."""

import re

_SINGULAR = {"are": "is", "were": "was", "have": "has", "do": "does", "hold": "holds", "take": "takes"}


def counted(number: int, noun: str) -> str:
    """'1 video', '2 videos'. Thousands are set apart by thin spaces."""
    digits = f"{number:,.0f}".replace(",", "\u202f")
    return f"{digits} {noun}{'s' if number != 1 else ''}"


def agreeing(number: int, predicate: str) -> str:
    """Return words that begin with a plural verb, such as 'are too short', as they follow this number."""
    verb, space, rest = predicate.partition(" ")
    return _SINGULAR.get(verb, verb) + space + rest if number == 1 else predicate


def in_agreement(stored: str) -> str:
    """Correct '1 samples' in a text that a release has stored and compares, and that therefore cannot change."""
    return re.sub(r"(?<![\w.])1 ([a-z]+)s\b", r"1 \1", stored)
