"""Nouns and verbs that agree with a number, for messages."""

import re

_SINGULAR = {"are": "is", "were": "was", "have": "has", "do": "does", "hold": "holds", "take": "takes"}


def plural(number: float, one: str, several: str = "") -> str:
    """Return "1 clip" or "2 clips". Give both forms where a verb follows: plural(2, "clip is", "clips are")."""
    digits = f"{number:g}" if isinstance(number, float) and not number.is_integer() else str(int(number))
    return f"{digits} {one if number == 1 else several or one + 's'}"


def agreeing(number: int, predicate: str) -> str:
    """Return words that begin with a plural verb, such as 'are too short', as they follow this number."""
    verb, space, rest = predicate.partition(" ")
    return _SINGULAR.get(verb, verb) + space + rest if number == 1 else predicate


def in_agreement(stored: str) -> str:
    """Correct '1 samples' in a text that a release has stored and compares, and that therefore cannot change."""
    return re.sub(r"(?<![\w.])1 ([a-z]+)s\b", r"1 \1", stored)
